//! With one safeguard disabled, a history that otherwise passes must violate the invariant that
//! depends on it (`docs/internals/simulator.md`, *Mutations*).

use std::collections::{BTreeMap, BTreeSet};
use std::iter::once;

use meridian_chaos::run::Verdict;
use meridian_chaos::scenario::{InvariantName, Mode, Scenario, named};
use meridian_types::{Mutation, leave_out, leave_out_unguarded};

use crate::hurt;
use crate::scenarios::{Row, case, run};

/// Whether this verdict is what the invariant says of a broken rule.
fn is_by(verdict: &Verdict, by: InvariantName) -> bool {
    match verdict {
        // It never fails a run: it says that nothing is known.
        Verdict::Unknown(_) => by == InvariantName::Vacuous,
        Verdict::Fail(violation) => violation.invariant == by,
        Verdict::Pass => false,
    }
}

/// Finds the seeds of one scenario that catch its mutations.
struct Search {
    scenario: Scenario,
    /// The known verdicts without a mutation, by seed.
    intact: BTreeMap<u64, Verdict>,
}

impl Search {
    /// For a small scenario that is written for its mutations.
    fn aimed(name: &str) -> Self {
        let path = format!("{}/tests/mutations/{name}.toml", env!("CARGO_MANIFEST_DIR"));
        let text = std::fs::read_to_string(&path).unwrap();
        let scenario = Scenario::parse_file(&text, path.as_ref(), &Mode::Simulated, None).unwrap();
        Self { scenario, intact: BTreeMap::new() }
    }

    /// For a shipped scenario, whose own test requires some seeds to pass.
    fn shipped(name: &str) -> Self {
        let row = Row::of(name);
        let scenario = row.scenario();
        assert_eq!(scenario.expect.violation, None);
        let intact = row.seeds().into_iter().map(|seed| (seed, Verdict::Pass)).collect();
        Self { scenario, intact }
    }

    /// Requires a seed that violates `by` without the rule, and passes every check with it.
    #[allow(clippy::print_stdout, reason = "prints the row to record")]
    fn catch(&mut self, rule: Mutation, by: InvariantName, within: u64, first: u64) {
        let Self { scenario, intact } = self;
        let one = Scenario { invariants: BTreeSet::from([by]), ..scenario.clone() };
        for seed in once(first).chain((1..=within).filter(|seed| *seed != first)) {
            leave_out_unguarded(rule);
            let broken = run(&case(&one, seed)).verdict;
            leave_out(None);
            if !is_by(&broken, by) {
                continue;
            }
            let verdict = intact.entry(seed).or_insert_with(|| run(&case(scenario, seed)).verdict);
            if !matches!(verdict, Verdict::Unknown(_)) {
                assert_eq!(*verdict, Verdict::Pass, "{} {seed} without a mutation", scenario.name);
                println!("{rule:?} by {by:?} within {within}, first {seed};");
                return;
            }
        }
        panic!("{within} seeds without {rule:?}, and {by} holds");
    }
}

/// A retry at ONE can reach a replica that lacks the first attempt. Which seeds have that case
/// depends on timing, so this searches for one.
#[test]
fn an_increment_that_a_retry_applied_twice_is_counted_twice() {
    const APPLIED_TWICE: &str = "the increment was retried on a replica that had not seen it";
    let scenario = Search::aimed("additions").scenario;
    let counts_twice = |seed| {
        let outcome = run(&case(&scenario, seed));
        assert!(!matches!(outcome.verdict, Verdict::Fail(_)), "seed {seed}: {:?}", outcome.verdict);
        let numbers = &outcome.checked[&InvariantName::Numbers];
        // Otherwise the counter in question might not have been compared with its expected sum.
        let judged_all = numbers.coverage.judged > 0 && numbers.coverage.unjudged() == 0;
        judged_all && numbers.excuses.contains_key(APPLIED_TWICE)
    };
    // On the first seed, both attempts spread only by anti-entropy.
    assert!((37..=100).any(counts_twice), "no seed applied an increment twice and checked its sum");
}

#[test]
fn retried_increments_pass_on_the_pinned_seeds() {
    let scenario = Search::aimed("additions").scenario;
    assert!(!scenario.pinned.is_empty());
    for &seed in &scenario.pinned {
        assert_eq!(run(&case(&scenario, seed)).verdict, Verdict::Pass, "seed {seed}");
    }
}

/// A test for each scenario, so that its mutations share their intact runs.
macro_rules! caught {
    ($($source:ident $name:ident {
        $($rule:ident by $by:ident within $within:literal, first $first:literal;)+
    })*) => {
        $(#[test]
        fn $name() {
            let mut search = Search::$source(stringify!($name));
            $(search.catch(Mutation::$rule, InvariantName::$by, $within, $first);)+
        })*
    };
}

// `within` is a few times the number of seeds that a search takes. `first` is the seed that caught
// the mutation last time. A change of timing outdates it, which only makes the test slower.
caught! {
    aimed additions {
        ForgetWriteIds by Numbers within 30, first 4;
    }
    aimed clears {
        ClearBase by Members within 30, first 3;
    }
    aimed collection {
        DueIndexSkipsDeadlines by Liveness within 3, first 1;
        DueIndexSkipsTombstones by Liveness within 3, first 1;
    }
    aimed ends {
        SkipNewLife by Ends within 10, first 1;
    }
    aimed expired {
        ExpireSilently by Hints within 5, first 1;
    }
    aimed fences {
        IgnoreRetryFence by Visibility within 10, first 1;
    }
    aimed key_fences {
        IgnoreKeyFences by Order within 10, first 1;
    }
    aimed folds {
        FoldForgets by Sessions within 10, first 2;
    }
    aimed full {
        HandoffNeverResumes by Liveness within 20, first 2;
    }
    aimed forgetful {
        IgnoreStoredAttempt by Counters within 5, first 1;
        TrustOneDenial by Counters within 5, first 1;
        TrustShortMemory by Counters within 5, first 1;
    }
    aimed gaps {
        CompleteOverGaps by Completeness within 20, first 5;
    }
    aimed minority {
        CompleteFromOneReplica by Completeness within 15, first 1;
    }
    aimed halves {
        AckBatchBeforeLog by Batches within 5, first 1;
        ForgetBatchLog by Liveness within 5, first 3;
    }
    aimed homes {
        IgnoreHomes by Counters within 10, first 2;
    }
    aimed hops {
        IgnoreSession by Sessions within 5, first 1;
        SessionWithoutWrites by Sessions within 5, first 1;
    }
    aimed intents {
        ReplayMintsAnew by Counters within 100, first 18;
    }
    aimed isolated {
        IntentWithoutContext by Siblings within 5, first 3;
    }
    aimed lives {
        KeepEndedLives by Lives within 2, first 1;
    }
    aimed local {
        LocalCountsRemote by Local within 20, first 2;
        QuorumOfOne by Local within 5, first 1;
        UnknownAsNotApplied by Answers within 10, first 3;
    }
    aimed lost {
        RemoveBeforeDelivered by Hints within 5, first 1;
        ReplyBeforeRepair by Monotonic within 40, first 1;
    }
    aimed older {
        PullOverForgotten by Convergence within 10, first 1;
    }
    aimed order {
        ApplyDespiteRowContext by Convergence within 10, first 1;
        ApplyDespiteRowContext by Deletes within 15, first 2;
        ForgetRowContext by Convergence within 10, first 1;
        RepairWithoutContext by Convergence within 10, first 2;
        RepairWithoutContext by Deletes within 15, first 2;
        StripToHighest by Convergence within 15, first 1;
        TokenWithoutRowContext by Regular within 30, first 3;
    }
    aimed overlap {
        IgnoreOpenAttempt by Counters within 10, first 1;
    }
    aimed owners {
        AcceptStaleEpoch by Regular within 20, first 1;
    }
    aimed pages {
        JoinClockOfHalfPull by Convergence within 10, first 1;
    }
    aimed pledges {
        IgnorePledges by Counters within 15, first 2;
    }
    aimed pulls {
        NoPull by Liveness within 10, first 1;
        NoPull by Siblings within 20, first 1;
    }
    aimed rebuilding {
        ReadWhileRebuilding by Local within 20, first 6;
        RebuildWithoutFullPull by Liveness within 5, first 1;
    }
    aimed registers {
        QuorumsApart by Registers within 10, first 1;
    }
    aimed retries {
        ForgetWriteIds by Counters within 15, first 2;
        HintCountsAsAck by Answers within 5, first 1;
        SuccessWithoutQuorum by Answers within 5, first 1;
    }
    aimed straddles {
        FoldUnsettled by Merges within 15, first 1;
        KeepSupersededFold by Merges within 15, first 1;
    }
    aimed synced {
        AckBeforeSettled by Acknowledged within 5, first 1;
        DropTailOnReplay by Acknowledged within 5, first 1;
    }
    aimed tail {
        QuorumOfOne by Regular within 5, first 1;
        QuorumOfOne by Acknowledged within 5, first 1;
        ReuseIncarnation by Counters within 15, first 2;
        SkipFaults by Vacuous within 1, first 1;
    }
    aimed transfers {
        CommitPartsUnlogged by Atomicity within 20, first 1;
        IgnoreSlotHolds by Order within 5, first 2;
    }
    aimed types {
        DeleteWithoutCounts by Numbers within 10, first 1;
        EmptyAfterClear by Counts within 10, first 1;
        ShowSiblings by Merges within 5, first 1;
        SkipKnownMember by Members within 50, first 8;
    }
    aimed unclean {
        ServeAfterUnclean by Regular within 10, first 1;
    }
    aimed votes {
        SledOnly by Registers within 15, first 6;
    }
    shipped commands_quorum {
        LeadWithoutCatchUp by Visibility within 5, first 1;
    }
    shipped commands_skew {
        IgnoreLaterValues by Order within 10, first 1;
    }
    shipped hot_merged_key {
        FoldAcrossDeadlines by Regular within 5, first 1;
        FoldDropsInput by Regular within 5, first 1;
        KeepStaleSummary by Regular within 5, first 1;
        SummaryOutlivesDeadline by Merges within 5, first 1;
        SummarySkipsAddition by Regular within 3, first 1;
    }
    shipped kill_all {
        AckBeforeSettled by Acknowledged within 20, first 3;
    }
    shipped kill_one_down {
        KillDropsCache by Availability within 3, first 1;
    }
    shipped lost_rows {
        SkipVerification by Convergence within 5, first 1;
    }
    shipped power_cut_pending {
        SledOnly by Acknowledged within 5, first 1;
    }
    shipped read_after_crash {
        ServeAfterUnclean by Local within 10, first 3;
    }
    shipped read_after_wipe {
        FreshAfterWipe by Local within 10, first 3;
    }
    shipped read_before_sync {
        AnswerUnsynced by Monotonic within 60, first 3;
    }
    shipped repeats {
        LeaveReceiptsBehind by Counters within 3, first 1;
    }
    shipped repeats_wiped {
        LeaveReceiptsBehind by Counters within 3, first 1;
        ForgetEmptyWrites by Counters within 3, first 1;
    }
}

#[test]
fn without_its_budget_the_nemesis_impairs_more_than_a_minority() {
    let mixed = named("mixed").expect("it is shipped");
    leave_out(Some(Mutation::BudgetIgnored));
    let most = hurt::most_hurt(&mixed);
    leave_out(None);
    assert!(most > 1, "{most}");
}

#[test]
fn the_checks_of_progress_fail_without_their_safeguards() {
    for (mut scenario, rule, expectation) in [
        (named("half-dead").unwrap(), Mutation::TrustPings, "throughput stays"),
        (Search::aimed("full_line").scenario, Mutation::FloodFullLinks, "WAN traffic stays"),
    ] {
        assert_eq!(run(&case(&scenario, 1)).verdict, Verdict::Pass, "{}", scenario.name);
        scenario.expect.that.retain(|it| it.to_string().starts_with(expectation));
        leave_out(Some(rule));
        let verdict = run(&case(&scenario, 1)).verdict;
        leave_out(None);
        assert!(
            matches!(&verdict, Verdict::Fail(it) if it.what.contains(expectation)),
            "{verdict:?}"
        );
    }
}
