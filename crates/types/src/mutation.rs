//! Rules that a build for the mutation tests can leave out, to show that a check notices.
//!
//! A check that nothing can break proves nothing. So each invariant of the simulator is shown
//! to fail when the rule that it watches is broken, and the break sits where the rule is:
//! `if broken(Mutation::X) { .. }`. The switch exists only with debug assertions, and only tests
//! set it. In a release build [`broken`] is a constant `false` and the branch is gone.

/// A rule that can be left out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Mutation {
    /// Whoever others rely on no more acknowledges nothing to those who do not know it.
    AcceptStaleEpoch,
    /// An atomic batch is acknowledged, and written, once other nodes keep it.
    AckBatchBeforeLog,
    /// A replica acknowledges what is as durable as its sync policy says, not before.
    AckBeforeSettled,
    /// A request that would wait for longer than it can is refused before it is begun.
    AdmitAll,
    /// What may be void is not taken while lives are being closed (rule 13).
    ApplyDespiteFence,
    /// Above ONE a replica answers a read when what it shows is durable.
    AnswerUnsynced,
    /// A delta's entry that the row's context covers stays away (rules 4 and 6).
    ApplyDespiteRowContext,
    /// Of a datacenter only a minority is hurt at one time (the simulator's own rule).
    BudgetIgnored,
    /// The clear of a key covers all that its replica has, also beyond gaps.
    ClearBase,
    /// Who begins a key's next life leaves what was written after the end of the last one.
    ClearWhatIsYounger,
    /// Lives are closed when all replicas have the same of them (rule 13).
    CloseWhatDiffers,
    /// A marker is forgotten when every replica durably knows its dot (rule 8).
    CollectAtOnce,
    /// On LWW tables a marker is forgotten when all that is older is known, too (rule 12).
    CollectByDot,
    /// A transaction across slots is in the batchlog before any part of it commits.
    CommitPartsUnlogged,
    /// What a crash can take back is no evidence (rules 8 and 12).
    CountUnsyncedClocks,
    /// The deletion of a number says how much of it it has seen.
    DeleteWithoutCounts,
    /// What was synced survives a power cut (the simulated disk's own rule).
    DropTailOnReplay,
    /// After the clear of a key what it has left is counted.
    EmptyAfterClear,
    /// What was said under another layout is no evidence (rules 8 and 12).
    EvidenceOverEpochs,
    /// What a replica said is void when it is gone, and when it pulls in full (rule 10).
    EvidenceOverLives,
    /// Hints that expire are counted.
    ExpireSilently,
    /// A session that forgets a vnode remembers that it has seen something there.
    FoldForgets,
    /// An atomic batch is kept until it is whole.
    ForgetBatchLog,
    /// A row remembers what its replica's clock does not say yet (rule 6).
    ForgetRowContext,
    /// Nothing that a peer had seen comes to a row that a full pull from it has gone by (rule 10).
    ForgetWhatPullPassed,
    /// A retry under the same name gets the dot of the first try (rule 11).
    ForgetWriteIds,
    /// A replica that has nothing and cannot prove that it never had answers no read (rule 10).
    FreshAfterWipe,
    /// A node that was forgotten begins another life when it is taken in again (rule 13).
    GoOnInClosedLife,
    /// A target that refused a hint is tried again after a pause.
    HandoffNeverResumes,
    /// A hint is no replica, but at ANY.
    HintCountsAsAck,
    /// A replica that lacks what a session has seen does not answer it.
    IgnoreSession,
    /// A command waits while a transaction across slots holds one of its slots.
    IgnoreSlotHolds,
    /// A write that was accepted long ago gets no stamp that was promised away (rule 14).
    IntentBelowPromise,
    /// A write at ANY that waits for a replica keeps what its writer had seen (rule 14).
    IntentWithoutContext,
    /// A peer's clock is joined after the last row of a pull (rule 7).
    JoinClockOfHalfPull,
    /// A vnode whose rows are not all there begins with an empty clock (rule 10).
    KeepClockOfLostTables,
    /// A replica on which something had an effect that is void begins anew (rule 13).
    KeepClockWithVoidDots,
    /// Lives that have ended are closed (rule 13).
    KeepEndedLives,
    /// Who rebuilds may bring back what was not reported (rule 13).
    KeepRoundOverFullPull,
    /// A restart after a process kill proves that its WAL has every acknowledged write.
    KillDropsCache,
    /// The clock that a pull joins is that of its first page (rule 7).
    JoinClockOfTheEnd,
    /// A leader pulls the writes of a read quorum before it evaluates a command.
    LeadWithoutCatchUp,
    /// A replica that takes over or rebuilds a vnode copies its receipts.
    LeaveReceiptsBehind,
    /// At a local level the replicas of other datacenters do not count.
    LocalCountsRemote,
    /// What differs is pulled.
    NoPull,
    /// A promise is durable before it is told (rule 12).
    PromiseNotDurable,
    /// Nothing is pulled from a replica on which something had an effect that is void (rule 13).
    PullWhatIsVoid,
    /// Who lacks what was forgotten while it had it pulls in full (rule 8).
    PullOverForgotten,
    /// A quorum is more than half.
    QuorumOfOne,
    /// Any two quorums of a register's acceptors have one in common.
    QuorumsApart,
    /// A replica that lost more than a tail answers no read (rule 10).
    ReadWhileRebuilding,
    /// What was lost is made good by full pulls (rule 10).
    RebuildWithoutFullPull,
    /// A hint is removed after its target has its delta.
    RemoveBeforeDelivered,
    /// A stale replica gets the joined row with everything that its makers covered (rule 6).
    RepairWithoutContext,
    /// A write that is repeated by those who keep it has one dot (rule 14).
    ReplayMintsAnew,
    /// Above ONE a read answers when as many as its level names hold the answer.
    ReplyBeforeRepair,
    /// A life that was not closed in order is followed by another incarnation (rule 3).
    ReuseIncarnation,
    /// A replica that may have lost the tail of its log answers no read above ONE (rule 10).
    ServeAfterUnclean,
    /// A session has seen what it wrote.
    SessionWithoutWrites,
    /// Where a table has a merge function its readers are shown one value.
    ShowSiblings,
    /// A pull brings the rows that have a context, whatever their dots (rule 7).
    SkipContextRows,
    /// What is planned to go wrong does (the simulator's own rule).
    SkipFaults,
    /// An addition to a set is written also where the member is there.
    SkipKnownMember,
    /// A write to an expired key does not inherit the deadline that has passed.
    SkipNewLife,
    /// What replicas store is compared, and what one has lost unseen is given back.
    SkipVerification,
    /// Paxos state, the batchlog and ANY writes are in the durable tier, not in sled.
    SledOnly,
    /// That a vnode begins anew is durable before its clock is gone (rule 10).
    StateAfterReset,
    /// From a row's context goes what the clock's contiguous base covers, no more (rule 5).
    StripToHighest,
    /// A write succeeds when its level has it.
    SuccessWithoutQuorum,
    /// A reader has seen what the row's context covers (rule 9).
    TokenWithoutRowContext,
    /// Of a write that may have been applied it is not said that it was not.
    UnknownAsNotApplied,
    /// What nobody waits for any more is not done.
    WorkPastDeadline,
    /// A datacenter's acknowledged writes are known only from a majority of its replicas.
    CompleteFromOneReplica,
    /// A report counts once all its writes have arrived.
    CompleteOverGaps,
    /// A node that answers pings but finishes no work is excluded.
    TrustPings,
    /// A write is not sent over a link that is already full.
    FloodFullLinks,
    /// A write is repeated if any replica has stored an attempt of it.
    IgnoreStoredAttempt,
    /// A write is not new while another attempt of it may still be stored.
    IgnoreOpenAttempt,
    /// A replica denies knowing a write only if it would remember an attempt of it.
    TrustShortMemory,
    /// A write is new only if the replicas that have not denied it are too few to hold it.
    TrustOneDenial,
    /// An attempt is refused once it has been withdrawn, or its retry has fenced it.
    IgnoreRetryFence,
    /// A majority stores the receipt of a write that changed nothing.
    ForgetEmptyWrites,
    /// An offer whose minter and witness are no majority waits for the pledges of one.
    IgnorePledges,
    /// All attempts of a client's write at QUORUM run in the datacenter that a majority has chosen.
    IgnoreHomes,
    /// No blind put is stored below the fence of a command that has read its key.
    IgnoreKeyFences,
    /// A witness refuses a blind put that is older than its value of the key.
    IgnoreLaterValues,
    /// An offer is void only once its witnesses have withdrawn it.
    VoidUnansweredOffer,
    /// A peer's replica states do not replace those that it read later.
    TakeLateStates,
    /// A folded value is the merge of all the values that it replaces.
    FoldDropsInput,
    /// Values are folded together only if their deadlines are close.
    FoldAcrossDeadlines,
    /// A background fold takes only settled writes.
    FoldUnsettled,
    /// A write that has seen all sources of a folded value supersedes it.
    KeepSupersededFold,
    /// An addition to a row is appended to its summary.
    SummarySkipsAddition,
    /// Any other change of a row deletes its summary.
    KeepStaleSummary,
    /// The merged value of a summary is used only until its first input expires.
    SummaryOutlivesDeadline,
    /// A row with a deadline is filed in the due index.
    DueIndexSkipsDeadlines,
    /// A row with a tombstone is filed in the due index.
    DueIndexSkipsTombstones,
    /// No row makes its reader panic, not even one that contains the word "panic".
    PanicOnRow,
}

#[cfg(debug_assertions)]
mod switch {
    use std::cell::Cell;

    use super::Mutation;

    thread_local! {
        static BROKEN: Cell<Option<Mutation>> = const { Cell::new(None) };
        static GUARDED: Cell<bool> = const { Cell::new(true) };
    }

    /// Whether this thread runs with a rule left out.
    #[must_use]
    pub fn broken(rule: Mutation) -> bool {
        BROKEN.get() == Some(rule)
    }

    /// Leaves a rule out, on this thread only: a simulated world is one thread, so tests of
    /// several rules run beside each other.
    pub fn leave_out(rule: Option<Mutation>) {
        BROKEN.set(rule);
        GUARDED.set(true);
    }

    /// As [`leave_out`], and also disables the assertions that would stop a node before a checker
    /// can see the consequences.
    pub fn leave_out_unguarded(rule: Mutation) {
        BROKEN.set(Some(rule));
        GUARDED.set(false);
    }

    /// Whether the assertions that a mutation trips are enabled on this thread.
    #[must_use]
    pub fn guarded() -> bool {
        GUARDED.get()
    }
}

#[cfg(debug_assertions)]
pub use switch::{broken, guarded, leave_out, leave_out_unguarded};

/// Whether a rule is left out: never, in this build.
#[cfg(not(debug_assertions))]
#[must_use]
#[inline(always)]
pub const fn broken(_rule: Mutation) -> bool {
    false
}

/// Whether the assertions that a mutation trips are enabled: always, in this build.
#[cfg(not(debug_assertions))]
#[must_use]
#[inline(always)]
pub const fn guarded() -> bool {
    true
}
