//! Rules that the model's tests leave out, to show that the model notices.
//!
//! `meridian_types::mutation` serves checks of whole nodes, in a build of its own. The checks of
//! these machines are unit tests, so every ordinary test run shows that they can fail.

/// A rule that can be left out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rule {
    /// An acceptor answers when what it answered is durable.
    PersistFirst,
    /// A proposer goes on from the vote of the highest ballot.
    HighestVote,
    /// What a read shows, or a condition refuses by, is decided first.
    RepairBeforeAnswer,
    /// A read without a ballot answers only when nothing is in flight.
    NothingInFlight,
    /// An acceptor refuses ballots of an epoch that it has left.
    RefuseOldEpochs,
    /// Any ballot of a later epoch is above all of the earlier ones.
    EpochFirst,
    /// A new acceptor serves when it has pulled from a quorum of the old ones.
    PullFromQuorum,
    /// A hand-over carries promises, too.
    CarryPromises,
    /// A write that is proposed again is found in what it may have become.
    FindOwnWrite,
    /// An acceptor that knows a version's decision does not vote on it again.
    DecidedIsFinal,
    /// Any two quorums have a member in common.
    QuorumsIntersect,
    /// An acceptor that lost its votes is not the one that was named.
    LivesAreNamed,
    /// The registers of a vnode begin when all replicas have agreed who they are.
    AllAgree,
    /// A replica agrees to one founding.
    AgreeOnce,
    /// A replica promises early only in the group that it has agreed to.
    PromiseWhereAgreed,
    /// An early promise is stored like any other.
    EarlyPromiseBinds,
    /// An early commit waits for a majority of the votes.
    CommitNeedsMajority,
    /// An early commit counts the votes of one ballot.
    CommitCountsOneBallot,
    /// A guest that has proposed no longer gives way.
    GuestStaysOnceProposed,
    /// A forced decree is the highest vote of the surviving acceptors, if there is one.
    RecoveryAdoptsVote,
    /// A recovery's fence is above ordinary ballots, whatever the clocks say.
    FenceOutbidsClocks,
    /// A recovery asks all nodes for their latest decree again after the fence.
    GatherAfterFence,
    /// Only the first live node of a datacenter forces decrees.
    OneNodeRecovers,
}

#[cfg(test)]
pub(crate) use switch::{broken, without};

/// Whether a rule is left out: never, but in tests of this crate.
#[cfg(not(test))]
#[inline(always)]
pub(crate) const fn broken(_rule: Rule) -> bool {
    false
}

#[cfg(test)]
mod switch {
    use std::cell::Cell;

    use super::Rule;

    thread_local! {
        static BROKEN: Cell<&'static [Rule]> = const { Cell::new(&[]) };
    }

    pub(crate) fn broken(rule: Rule) -> bool {
        BROKEN.get().contains(&rule)
    }

    /// Leaves rules out, on this thread, while `check` runs.
    pub(crate) fn without<T>(rules: &'static [Rule], check: impl FnOnce() -> T) -> T {
        BROKEN.set(rules);
        let result = check();
        BROKEN.set(&[]);
        result
    }
}
