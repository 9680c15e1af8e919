//! The checks have teeth: with one rule left out, a run that passes whole fails, by the invariant
//! that watches the rule.
//!
//! Only a build in which rules can be left out has these tests; in any other this file is empty and
//! says nothing (`docs/chaos.md`, *Mutations*). The scenarios are aimed: small, and cheap enough to
//! run them all at every commit. A row says within how many seeds its rule must show, a few times
//! what it takes; which seed it is changes with every change of anybody's timing.
#![cfg(debug_assertions)]

#[path = "all/hurt.rs"]
mod hurt;
#[path = "all/load.rs"]
mod load;

use std::collections::BTreeSet;
use std::sync::Arc;

use meridian_chaos::run::{Case, Verdict};
use meridian_chaos::scenario::{InvariantName, Scenario, named};
use meridian_chaos::sim::{Order, Trace};
use meridian_chaos::simulate::simulate;
use meridian_types::{Mutation, leave_out};

/// Histories allocate all the time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// A scenario that is aimed at some rules.
macro_rules! aimed {
    ($name:literal) => {
        include_str!(concat!("mutations/", $name, ".toml"))
    };
}

const ADDITIONS: &str = aimed!("additions");
const CLEARS: &str = aimed!("clears");
const ENDS: &str = aimed!("ends");
const FOLDS: &str = aimed!("folds");
const HALVES: &str = aimed!("halves");
const HOPS: &str = aimed!("hops");
const EXPIRED: &str = aimed!("expired");
const FULL: &str = aimed!("full");
const INTENTS: &str = aimed!("intents");
const LIVES: &str = aimed!("lives");
const LOCAL: &str = aimed!("local");
const LOST: &str = aimed!("lost");
const OLDER: &str = aimed!("older");
const ORDER: &str = aimed!("order");
const OWNERS: &str = aimed!("owners");
const PAGES: &str = aimed!("pages");
const PULLS: &str = aimed!("pulls");
const REBUILDING: &str = aimed!("rebuilding");
const REGISTERS: &str = aimed!("registers");
const RETRIES: &str = aimed!("retries");
const SYNCED: &str = aimed!("synced");
const TAIL: &str = aimed!("tail");
const TYPES: &str = aimed!("types");
const VOTES: &str = aimed!("votes");

/// Scenarios that the program ships are aimed too.
macro_rules! shipped {
    ($name:literal) => {
        include_str!(concat!("../scenarios/", $name, ".toml"))
    };
}

const LOST_ROWS: &str = shipped!("lost-rows");
const AFTER_CRASH: &str = shipped!("read-after-crash");
const AFTER_WIPE: &str = shipped!("read-after-wipe");
const BEFORE_SYNC: &str = shipped!("read-before-sync");
const GLOBAL: &str = shipped!("read-after-crash-global");
const KILL_ALL: &str = shipped!("kill-all");
const ONE_DOWN: &str = shipped!("kill-one-down");
const PENDING: &str = shipped!("power-cut-pending");

fn judged(scenario: &Scenario, seed: u64) -> Verdict {
    let case = Case::whole(Arc::new(scenario.clone()), &scenario.name, seed);
    simulate(&case, Order::Seeded, Trace::default()).verdict
}

/// Whether this verdict is what the invariant says of a broken rule.
fn is_by(verdict: &Verdict, by: InvariantName) -> bool {
    match verdict {
        // It never fails a run: it says that nothing is known.
        Verdict::Unknown(_) => by == InvariantName::Vacuous,
        Verdict::Fail(violation) => violation.invariant == by,
        Verdict::Pass => false,
    }
}

/// One of the first seeds fails by this invariant with the rule left out, and passes every check
/// with it.
fn is_caught(rule: Mutation, scenario: &str, within: u64, by: InvariantName) {
    let scenario = Scenario::parse(scenario).expect("a scenario");
    let one = Scenario { invariants: BTreeSet::from([by]), ..scenario.clone() };
    let caught = (1..=within).filter(|seed| {
        leave_out(Some(rule));
        let broken = judged(&one, *seed);
        leave_out(None);
        is_by(&broken, by)
    });
    // Of some seeds nothing can be said.
    let mut whole = caught.map(|seed| (seed, judged(&scenario, seed)));
    let decided = whole.find(|(_, verdict)| !matches!(verdict, Verdict::Unknown(_)));
    let Some((seed, verdict)) = decided else {
        panic!("{within} seeds without {rule:?}, and {by} holds")
    };
    assert_eq!(verdict, Verdict::Pass, "{} {seed}, whole", scenario.name);
}

/// A test for each rule.
macro_rules! caught {
    ($($test:ident: $rule:ident in $scenario:ident within $seeds:literal by $by:ident;)*) => {
        $(#[test]
        fn $test() {
            is_caught(Mutation::$rule, $scenario, $seeds, InvariantName::$by);
        })*
    };
}

caught! {
    accept_stale_epoch: AcceptStaleEpoch in OWNERS within 20 by Regular;
    ack_batch_before_log: AckBatchBeforeLog in HALVES within 5 by Batches;
    ack_before_settled: AckBeforeSettled in SYNCED within 5 by Acknowledged;
    ack_before_written: AckBeforeSettled in KILL_ALL within 20 by Acknowledged;
    answer_unsynced: AnswerUnsynced in BEFORE_SYNC within 60 by Monotonic;
    apply_despite_row_context: ApplyDespiteRowContext in ORDER within 10 by Convergence;
    apply_despite_row_context_undeletes: ApplyDespiteRowContext in ORDER within 15 by Deletes;
    clear_base: ClearBase in CLEARS within 30 by Members;
    delete_without_counts: DeleteWithoutCounts in TYPES within 10 by Numbers;
    drop_tail_on_replay: DropTailOnReplay in SYNCED within 5 by Acknowledged;
    empty_after_clear: EmptyAfterClear in TYPES within 10 by Counts;
    expire_silently: ExpireSilently in EXPIRED within 5 by Hints;
    fold_forgets: FoldForgets in FOLDS within 10 by Sessions;
    forget_batch_log: ForgetBatchLog in HALVES within 5 by Liveness;
    forget_row_context: ForgetRowContext in ORDER within 10 by Convergence;
    forget_write_ids: ForgetWriteIds in RETRIES within 15 by Counters;
    forget_write_ids_adds_again: ForgetWriteIds in ADDITIONS within 30 by Numbers;
    fresh_after_wipe: FreshAfterWipe in AFTER_WIPE within 10 by Local;
    handoff_never_resumes: HandoffNeverResumes in FULL within 20 by Liveness;
    hint_counts_as_ack: HintCountsAsAck in RETRIES within 5 by Answers;
    ignore_session: IgnoreSession in HOPS within 5 by Sessions;
    join_clock_of_half_pull: JoinClockOfHalfPull in PAGES within 10 by Convergence;
    join_clock_of_half_pull_loses_siblings: JoinClockOfHalfPull in PAGES within 10 by Siblings;
    keep_ended_lives: KeepEndedLives in LIVES within 2 by Lives;
    kill_drops_cache: KillDropsCache in ONE_DOWN within 3 by Availability;
    local_counts_remote: LocalCountsRemote in LOCAL within 20 by Local;
    no_pull: NoPull in PULLS within 10 by Liveness;
    no_pull_loses_siblings: NoPull in PULLS within 20 by Siblings;
    pull_over_forgotten: PullOverForgotten in OLDER within 10 by Convergence;
    quorum_of_one: QuorumOfOne in TAIL within 5 by Regular;
    quorum_of_one_local: QuorumOfOne in LOCAL within 5 by Local;
    quorums_apart: QuorumsApart in REGISTERS within 10 by Registers;
    quorum_of_one_loses: QuorumOfOne in TAIL within 5 by Acknowledged;
    read_while_rebuilding: ReadWhileRebuilding in REBUILDING within 20 by Local;
    rebuild_without_full_pull: RebuildWithoutFullPull in REBUILDING within 5 by Liveness;
    remove_before_delivered: RemoveBeforeDelivered in LOST within 5 by Hints;
    repair_without_context: RepairWithoutContext in ORDER within 10 by Convergence;
    repair_without_context_undeletes: RepairWithoutContext in ORDER within 15 by Deletes;
    replay_mints_anew: ReplayMintsAnew in INTENTS within 100 by Counters;
    reply_before_repair: ReplyBeforeRepair in LOST within 40 by Monotonic;
    reuse_incarnation: ReuseIncarnation in TAIL within 15 by Counters;
    serve_after_unclean: ServeAfterUnclean in AFTER_CRASH within 10 by Local;
    serve_after_unclean_global: ServeAfterUnclean in GLOBAL within 40 by Regular;
    session_without_writes: SessionWithoutWrites in HOPS within 5 by Sessions;
    show_siblings: ShowSiblings in TYPES within 5 by Merges;
    skip_faults: SkipFaults in TAIL within 1 by Vacuous;
    skip_known_member: SkipKnownMember in TYPES within 50 by Members;
    skip_new_life: SkipNewLife in ENDS within 10 by Ends;
    skip_verification: SkipVerification in LOST_ROWS within 5 by Convergence;
    sled_only_loses_any_writes: SledOnly in PENDING within 5 by Acknowledged;
    sled_only_loses_votes: SledOnly in VOTES within 15 by Registers;
    strip_to_highest: StripToHighest in ORDER within 15 by Convergence;
    success_without_quorum: SuccessWithoutQuorum in RETRIES within 5 by Answers;
    token_without_row_context: TokenWithoutRowContext in ORDER within 30 by Regular;
    unknown_as_not_applied: UnknownAsNotApplied in LOCAL within 10 by Answers;
}

/// Without admission control, few requests meet their deadline.
#[test]
fn admitting_everything_is_noticed() {
    let scenario = load::overload(2 * load::SUSTAINABLE);
    let intact = load::load(&scenario, 1);
    leave_out(Some(Mutation::AdmitAll));
    let broken = load::load(&scenario, 1);
    leave_out(None);
    assert!(broken.good * 2 < intact.good, "{} of {} in time", broken.good, intact.good);
}

#[test]
fn without_its_budget_the_nemesis_impairs_more_than_a_minority() {
    let mixed = named("mixed").expect("it is shipped");
    leave_out(Some(Mutation::BudgetIgnored));
    let most = hurt::most_hurt(&mixed);
    leave_out(None);
    assert!(most > 1, "{most}");
}
