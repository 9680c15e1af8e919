//! A handful of seeds of shipped scenarios, whole: they end, and a replay does the same.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use meridian_chaos::run::{Case, Outcome, Verdict};
use meridian_chaos::scenario;
use meridian_chaos::sim::{Micros, Order, Trace};
use meridian_chaos::simulate::simulate;

use crate::hurt::most_hurt;

fn case(name: &str, seed: u64) -> Case {
    Case::whole(Arc::new(scenario::named(name).expect("it is shipped")), name, seed)
}

fn run(case: &Case) -> Outcome {
    simulate(case, Order::Seeded, Trace::default())
}

#[test]
fn calm_seeds_pass_without_an_excuse() {
    for seed in 1..=2 {
        let outcome = run(&case("calm", seed));
        assert_eq!(outcome.verdict, Verdict::Pass, "seed {seed}: {:#?}", outcome.last_lines);
        let excused = outcome.checked.iter().find(|(_, checked)| checked.excused() > 0);
        assert_eq!(excused, None, "seed {seed}: nothing went wrong");
    }
}

#[test]
fn sessions_hold_over_hops() {
    for seed in 1..=2 {
        let outcome = run(&case("sessions", seed));
        assert_eq!(outcome.verdict, Verdict::Pass, "seed {seed}: {:#?}", outcome.last_lines);
    }
}

#[test]
fn sort_keys_indexes_and_bounded_counters_pass_a_partition_and_a_kill() {
    // The collector takes several rounds to remove a range tombstone.
    for (name, heal) in [("sort-keys", 50), ("indexes", 12), ("bounded-counters", 12)] {
        let mut scenario = scenario::named(name).unwrap();
        scenario.heal = Micros::from_secs(heal);
        let until = Some(Micros::from_secs(8));
        let case = Case { until, ..Case::whole(Arc::new(scenario), name, 1) };
        assert_eq!(run(&case).verdict, Verdict::Pass, "{name}");
    }
}

#[test]
fn a_replay_does_the_same_also_of_a_part() {
    let whole = case("mixed", 1);
    let part = Case {
        kept: Some("1,3,5:200ms".parse().unwrap()),
        clients: Some(2),
        until: Some(Micros::from_secs(6)),
        ..case("mixed", 1)
    };
    let hashes = [&whole, &part].map(|case| {
        let (first, again) = (run(case), run(case));
        assert_eq!(first.trace_hash, again.trace_hash, "{}", case.replay());
        assert_eq!(first.verdict, again.verdict);
        first.trace_hash
    });
    assert_ne!(hashes[0], hashes[1]);
    assert_ne!(hashes[0], run(&case("mixed", 2)).trace_hash);
}

#[test]
fn the_nemesis_impairs_only_a_minority_unless_its_budget_allows_more() {
    let mut mixed = scenario::named("mixed").unwrap();
    assert_eq!(most_hurt(&mixed), 1);
    mixed.nemesis.as_mut().unwrap().hurt_per_dc = Some(3);
    assert!(most_hurt(&mixed) > 1);
}

/// What seeds found once stays mended.
#[test]
fn pinned_seeds_end_as_their_scenario_expects() {
    let check = |case: &Case| match (run(case).verdict, case.scenario.expect.violation) {
        (Verdict::Pass, None) => {}
        (Verdict::Fail(violation), Some(expected)) if violation.invariant == expected => {}
        (verdict, _) => panic!("{}: {verdict:?}", case.replay()),
    };
    let pinned = scenario::shipped().flat_map(|scenario| {
        let scenario = Arc::new(scenario.unwrap());
        let seeds = scenario.pinned.clone().into_iter();
        seeds.map(move |seed| Case::whole(Arc::clone(&scenario), &scenario.name, seed))
    });
    let cases = Vec::from_iter(pinned);
    let next = AtomicUsize::new(0);
    thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                while let Some(case) = cases.get(next.fetch_add(1, Ordering::Relaxed)) {
                    check(case);
                }
            });
        }
    });
}
