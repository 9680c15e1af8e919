//! Runs every shipped scenario whole on fixed seeds, and requires the verdict that it expects.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use meridian_chaos::run::{Case, Checked, Meetings, Outcome, Verdict};
use meridian_chaos::scenario::{self, InvariantName, Merge, Mode, Scenario};
use meridian_chaos::sim::{Order, Trace};
use meridian_chaos::simulate::simulate;
use meridian_merge::MergeFn;

use crate::hurt::most_hurt;
use meridian_sample::one_in;

pub(crate) fn case(scenario: &Scenario, seed: u64) -> Case {
    Case::whole(Arc::new(scenario.clone()), &scenario.name, seed)
}

pub(crate) fn run(case: &Case) -> Outcome {
    simulate(case, Order::Seeded, Trace::default())
}

/// Judges cases of one scenario like `meridian chaos sim`, except that none may be unknown and each
/// must meet the limit on excuses by itself.
fn judge(cases: &[Case]) -> BTreeMap<InvariantName, Checked> {
    let Scenario { name, expect, .. } = &*cases[0].scenario;
    let (mut total, mut met) = (BTreeMap::<_, Checked>::new(), Meetings::default());
    for case in cases {
        let outcome = run(case);
        match (outcome.verdict, expect.violation) {
            (Verdict::Pass, None) => {}
            (Verdict::Fail(violation), Some(expected)) if violation.invariant == expected => {}
            (verdict, _) => panic!("{}: {verdict:?}\n{:#?}", case.replay(), outcome.last_lines),
        }
        met.join(&outcome.met);
        for (invariant, checked) in outcome.checked {
            let allowed = checked.times * u64::from(expect.excused_max_permille) / 1_000;
            let replay = case.replay();
            assert!(
                checked.excused() <= allowed,
                "{replay}: {invariant} excuses too much: {checked:?}"
            );
            total.entry(invariant).or_default().join(&checked);
        }
    }
    assert_eq!(met.never(), None, "{name}: an operation never succeeded during a fault");
    total
}

/// The test of one scenario.
pub(crate) struct Row {
    /// The scenario's name, with underscores.
    test: &'static str,
    /// Seeds to run besides the pinned ones.
    seeds: &'static [u64],
    /// Invariants that must have something to check.
    exercises: &'static [InvariantName],
}

impl Row {
    pub(crate) fn of(test: &str) -> &'static Self {
        let row = ROWS.iter().find(|row| row.test == test);
        row.unwrap_or_else(|| panic!("add `{test};` to the table in {}", file!()))
    }

    pub(crate) fn scenario(&self) -> Scenario {
        scenario::named(&self.test.replace('_', "-")).unwrap()
    }

    pub(crate) fn seeds(&self) -> BTreeSet<u64> {
        let seeds = BTreeSet::from_iter(self.seeds.iter().copied().chain(self.scenario().pinned));
        if seeds.is_empty() { BTreeSet::from([1]) } else { seeds }
    }

    fn check(&self) {
        let scenario = self.scenario();
        let cases = Vec::from_iter(self.seeds().into_iter().map(|seed| case(&scenario, seed)));
        let checked = judge(&cases);
        for invariant in self.exercises {
            assert!(checked[invariant].times > 0, "{invariant} checked nothing");
        }
    }
}

macro_rules! judged {
    ($($test:ident $(seeds [$($seed:literal),+])? $(exercises [$($invariant:ident),+])?;)*) => {
        const ROWS: &[Row] = &[$(Row {
            test: stringify!($test),
            seeds: &[$($($seed),+)?],
            exercises: &[$($(InvariantName::$invariant),+)?],
        }),*];

        $(#[test]
        fn $test() {
            Row::of(stringify!($test)).check();
        })*
    };
}

judged! {
    anti_entropy_alone;
    any_intents seeds [1, 2, 3, 4];
    bank;
    bank_cross_slot;
    bounded_counters;
    calm seeds [1, 2] exercises [Convergence, Siblings, Deletes, Regular, Monotonic, Local];
    commands_clients;
    commands_crash exercises [Visibility, Order, Atomicity];
    commands_expiry;
    commands_failover;
    commands_lists;
    commands_mixed;
    commands_quorum;
    commands_serial;
    commands_skew exercises [Order];
    commands_topology;
    crash_always seeds [1, 2] exercises [Acknowledged, Counters, Hints, Answers, Liveness];
    crash_loop;
    crash_unsynced_tail;
    dc_partition;
    dead_node_removed;
    disk_wiped exercises [Vacuous, Availability];
    expiring_rows;
    flapping_link;
    full_disk;
    hot_merged_key exercises [Merges, Regular];
    indexes;
    jepsen_forgotten_counter;
    jepsen_half_batch seeds [1] exercises [Batches];
    jepsen_hints_lost_on_leave;
    jepsen_late_hint;
    jepsen_lww_ties;
    jepsen_retried_write;
    jepsen_skewed_clocks;
    jepsen_wrong_answer;
    kill_all;
    kill_one_down;
    kill_random;
    kill_then_power_cut;
    lagging_datacenter exercises [Completeness];
    long_absence;
    lossy_datagrams;
    lost_rows;
    mixed;
    mixed_forgetting;
    mixed_uneven;
    newcomers;
    old_checkpoint_restored;
    one_way_partition;
    overload;
    owners_change;
    paused_node;
    power_cut_pending;
    power_cut_serial;
    power_cut_synced;
    power_cut_whole_dc;
    read_after_crash;
    read_after_crash_global;
    read_after_wipe;
    read_before_sync seeds [1, 2, 3, 4, 5, 6];
    repeats;
    repeats_wiped;
    restored_joiner;
    rolling_restart;
    rotten_block;
    serial exercises [Registers];
    sessions seeds [1, 2] exercises [Sessions];
    several_damaged;
    slow_disk seeds [1, 2];
    slow_link_jitter;
    sort_keys;
    split;
    split_commands;
    streams;
    typed seeds [3, 6] exercises [Numbers, Members, Counts, Merges, Ends, Lives];
    whole_cluster_restored;
    write_skew;
    year_of_restarts;
}

#[test]
fn every_shipped_scenario_has_a_test() {
    for name in scenario::names() {
        assert_eq!(Row::of(&name.replace('-', "_")).scenario().name, name);
    }
}

#[test]
fn every_invariant_is_exercised() {
    let exercised = BTreeSet::from_iter(ROWS.iter().flat_map(|row| row.exercises).copied());
    assert_eq!(exercised, BTreeSet::from(InvariantName::EVERY));
}

#[test]
fn replicas_are_judged_if_a_node_is_lost_during_bootstrap() {
    let source = scenario::source("jepsen-hints-lost-on-leave").unwrap();
    let early = source.replace(r#"at = "4s""#, r#"at = "100ms""#);
    assert_ne!(early, source);
    let outcome = run(&case(&Scenario::parse(&early).unwrap(), 1));
    // No read succeeds in such a cluster, so the run as a whole is inconclusive.
    assert!(!matches!(outcome.verdict, Verdict::Fail(_)), "{:?}", outcome.verdict);
    assert!(outcome.checked[&InvariantName::Siblings].times > 0);
}

#[test]
fn experiments_end_as_they_expect_in_the_simulator() {
    let (simulated, others): (Vec<_>, Vec<_>) = scenario::experiments().partition(|name| {
        Scenario::parse_for(scenario::source(name).unwrap(), &Mode::Simulated, None).is_ok()
    });
    // `tests/tests/all/chaos_run.rs` runs the first two. The others take half an hour each.
    assert_eq!(others, ["network", "redis-streams", "soak", "upgrade"]);
    for name in one_in(simulated.len() as u64, simulated) {
        let mut scenario = scenario::named(name).unwrap();
        for spec in scenario.tables.iter_mut().filter_map(|table| table.merge.as_mut()) {
            let builtin = meridian_merge::builtin(&spec.function).unwrap();
            let function = Arc::new(move |values: &[bytes::Bytes]| builtin.merge(values));
            spec.loaded =
                Some(Arc::new(Merge { function, module: None, samples: builtin.samples() }));
        }
        judge(&[case(&scenario, 1)]);
    }
}

#[test]
fn the_nemesis_impairs_only_a_minority_unless_its_budget_allows_more() {
    let mut mixed = scenario::named("mixed").unwrap();
    assert_eq!(most_hurt(&mixed), 1);
    mixed.nemesis.as_mut().unwrap().hurt_per_dc = Some(3);
    assert!(most_hurt(&mixed) > 1);
}

#[test]
fn atomic_batches_succeed_while_their_replicas_change() {
    let scenario = Scenario::parse(include_str!("batches-in-moves.toml")).unwrap();
    judge(&Vec::from_iter((1..=4).map(|seed| case(&scenario, seed))));
}

#[test]
fn a_scenario_that_expects_a_fold_does_not_pass_without_one() {
    let verdict = |history: &str| {
        let text = format!(
            r#"topology = "three-node"
            sim = "3s"
            table = [{{ name = "merged", merges = true, history = "{history}" }}]
            workload.mix = {{ put = 1, get = 1 }}
            expect.folds = true"#
        );
        run(&case(&Scenario::parse(&text).unwrap(), 1)).verdict
    };
    assert_eq!(verdict("1s"), Verdict::Pass);
    assert_eq!(verdict("60m"), Verdict::Unknown("no replica folded any writes".to_owned()));
}
