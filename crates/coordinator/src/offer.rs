//! Lets a coordinator or a client retry a plain write, without a leader.
//!
//! The replica that mints the dot *offers* the delta to its *witnesses*, the other replicas of its
//! datacenter, and stores it only once one of them has. After a failure the attempt is *withdrawn*:
//! each witness refuses it from then on, and says whether it has the write.
//! A witness that knows the write ID answers an offer with that delta, so a late copy gets no second dot.
//!
//! INVARIANT: if every witness has withdrawn an attempt without having its write, no replica ever
//! stores that delta.

use std::collections::BTreeMap;

use meridian_crdt::{Actor, Dot};
use meridian_types::{Epoch, Hlc, Mutation, NodeId, RowKey, WriteId, broken};
use smallvec::SmallVec;

use crate::dedup::{Holders, Lookup, Report};
use crate::key_fence::OrderCheck;

/// The incarnations that may accept an offer.
pub type Witnesses = SmallVec<Actor, 2>;

/// One attempt to have a replica mint a write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WriteAttempt {
    /// The node that the client asked.
    pub coordinator: NodeId,
    /// The replica that mints the dot.
    pub minter: NodeId,
    /// Rises with each attempt of the coordinator.
    pub sent: Hlc,
    /// Only these incarnations may accept the offer, so a fence need not outlive its incarnation.
    pub witnesses: Witnesses,
    /// What they must check first. The minter chooses it.
    pub check: OrderCheck,
}

/// Asks a witness to refuse an attempt, and whether it has the write already.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Withdrawal {
    /// The attempt.
    pub attempt: WriteAttempt,
    /// The row that it writes.
    pub row: RowKey,
    /// What the sender knows the write by.
    pub write: OfferedWrite,
}

/// Identifies the write of an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OfferedWrite {
    /// The coordinator knows only the write ID.
    Id(WriteId),
    /// The minter must tell its own delta from that of a retry.
    Dot(Dot, Epoch),
}

/// A witness's answer to a [`Withdrawal`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Withdrawn {
    /// Whether the witness has the write.
    pub has_write: bool,
    /// The witness would know of a write that arrived within this time.
    pub memory_ms: u64,
}

impl Withdrawn {
    /// The report of `witness`, `age_ms` after the attempt began.
    #[must_use]
    pub fn report(self, witness: NodeId, age_ms: u64) -> Report<NodeId> {
        if self.has_write {
            Report::Stored(witness)
        } else {
            Report::absent(self.memory_ms, age_ms)
        }
    }
}

impl WriteAttempt {
    /// Looks for a witness that has the write. If the write is new, the attempt is void.
    #[must_use]
    pub fn lookup(&self) -> Lookup<NodeId> {
        Lookup::new(Holders::any_of(self.witnesses.iter().map(|it| it.node)))
    }
}

/// The attempts that one incarnation of a witness refuses. It keeps one entry per pair of nodes.
#[derive(Clone, Debug, Default)]
pub struct Fences(BTreeMap<(NodeId, NodeId), Hlc>);

impl Fences {
    /// Refuses an attempt, and with it its coordinator's earlier ones at the same minter.
    pub fn withdraw(&mut self, attempt: &WriteAttempt) {
        let fence = self.0.entry((attempt.coordinator, attempt.minter)).or_default();
        *fence = attempt.sent.max(*fence);
    }

    /// Whether the witness `me` may store the attempt's delta.
    #[must_use]
    pub fn admit(&self, me: Actor, attempt: &WriteAttempt) -> bool {
        let fence = self.0.get(&(attempt.coordinator, attempt.minter));
        let is_open = attempt.witnesses.contains(&me) && fence.is_none_or(|it| attempt.sent > *it);
        is_open || broken(Mutation::IgnoreRetryFence)
    }
}

#[cfg(test)]
mod tests {
    use meridian_types::Incarnation;

    use super::*;
    use crate::dedup::Verdict;

    fn actor(node: u32) -> Actor {
        Actor { node: NodeId(node), incarnation: Incarnation(1) }
    }

    fn attempt(minter: u32, sent: u64) -> WriteAttempt {
        let witnesses = Witnesses::inline([actor(0), actor(1)]);
        let (minter, check) = (NodeId(minter), OrderCheck::None);
        WriteAttempt { coordinator: NodeId(9), minter, sent: Hlc(sent), witnesses, check }
    }

    /// Runs six events, given as digits: a witness gets the offer, answers a withdrawal, or
    /// restarts. Returns the verdict and whether any witness has stored the write.
    fn run(mut events: u32, renews_incarnation: bool) -> (Verdict<NodeId>, bool) {
        let (attempt, mut answers, mut is_stored) =
            (attempt(2, 5), BTreeMap::<NodeId, Withdrawn>::new(), false);
        let memory = Withdrawn { has_write: false, memory_ms: 2 };
        let mut witnesses = [0, 1].map(|node| (actor(node), Fences::default(), memory));
        for _ in 0..6 {
            let (me, fences, memory) = &mut witnesses[events as usize % 2];
            match events % 6 / 2 {
                0 => memory.has_write |= fences.admit(*me, &attempt),
                1 => {
                    fences.withdraw(&attempt);
                    answers.entry(me.node).or_insert(*memory);
                }
                _ => {
                    me.incarnation.0 += u64::from(renews_incarnation || fences.0.is_empty());
                    (*fences, *memory) = Default::default();
                }
            }
            is_stored |= memory.has_write;
            events /= 6;
        }
        let mut lookup = attempt.lookup();
        answers.into_iter().for_each(|(node, it)| lookup.record(node, it.report(node, 1)));
        (lookup.into_verdict(), is_stored)
    }

    #[test]
    fn a_void_attempt_is_stored_in_no_order_of_events() {
        let ends = |renews| Vec::from_iter((0..6_u32.pow(6)).map(|events| run(events, renews)));
        let sound = ends(true);
        assert!(sound.contains(&(Verdict::New, false)) && !sound.contains(&(Verdict::New, true)));
        assert!(sound.contains(&(Verdict::Unknown, true)));
        assert!(ends(false).contains(&(Verdict::New, true)), "a fence must end its incarnation");
    }

    #[test]
    fn a_fence_spares_later_attempts_and_other_minters() {
        let mut fences = Fences::default();
        fences.withdraw(&attempt(2, 5));
        fences.withdraw(&attempt(2, 3));
        let admits = |(minter, sent)| fences.admit(actor(0), &attempt(minter, sent));
        assert_eq!([(2, 4), (2, 5), (2, 6), (3, 4)].map(admits), [false, false, true, true]);
    }
}
