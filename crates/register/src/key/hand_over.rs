//! How a register passes to the acceptors of the next epoch.

use std::collections::BTreeSet;

use meridian_types::{Epoch, Incarnation, NodeId};

use super::{Founding, Membership, Seat};
use crate::group::Group;
use crate::mutation::{Rule, broken};

/// One new acceptor of a vnode's registers, while it pulls what the old ones remember.
///
/// The old ones have decided who comes after them ([`Succession`](super::Succession)). The steps, with `e` the
/// old epoch and `e'` the next:
///
/// 1. It asks every acceptor of `e`. Each *leaves* `e` first: [`Seat::leave_for`], durable. From
///    then on it refuses every ballot and every read of `e`.
/// 2. Then each gives the votes of *every* key of the vnode that it has any of: the highest promise
///    and the last vote. The new acceptor joins them to its own,
///    [`Votes::join`](crate::Votes::join), durable.
/// 3. When it has everything of a quorum of `e`, it serves `e'`: the seat from
///    [`HandOver::pulled`], durable.
///
/// Nothing decided is lost: a value decided in `e` has the votes of a quorum, one of which is among
/// those that were pulled from, and its vote came before it left. Since that holds for each new
/// acceptor by itself, they need no agreement among them, and nobody waits for a dead node. A vote
/// that was *not* decided may come to some of them and not to others. That is what votes are like
/// before a hand-over, too, and the next ballot decides about it; ballots of `e'` are above all of
/// `e`, so it cannot come back later.
///
/// The promise is carried because a write that was in flight when the old ones left must count as
/// in flight for the reads of `e'`: else a read could miss it, and a later one show it.
///
/// Markers ("there is no value") are carried like values. One that was dropped on the way could let
/// an older value through that another acceptor had from another quorum.
///
/// Most can be copied *before* step 1, since joining is harmless at any time; then only what
/// changed since is left for the time in which the registers do not answer. That time ends when a
/// quorum of `e'` serves.
///
/// An old acceptor that serves `e'` or later by now still hands over `e`: what it remembers only
/// grew. For the same reason one acceptor that serves `e'` is enough for another one that is late: it has
/// what a quorum of `e` had.
#[derive(Clone, Debug)]
pub struct HandOver {
    sources: Group,
    from: Epoch,
    next: Group,
    to: Epoch,
    pulled: BTreeSet<NodeId>,
}

/// Why a replica does not pull for an epoch. Nothing was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HandOverError {
    /// The epoch does not name the replica with what it remembers. Whoever lost its votes waits for
    /// an epoch that names it with its new life: in this one it may have voted.
    #[error(
        "this replica is not an acceptor in the epoch: it is not a member or has lost its Paxos \
         state"
    )]
    NotNamed,
    /// The epoch is none after the other.
    #[error("Paxos state can only be transferred to a later epoch")]
    NotLater,
}

impl HandOver {
    /// Begins to pull from the old acceptors, `sources`, for the epoch after theirs, `to`, whose
    /// acceptors are `group`.
    ///
    /// INVARIANT: `sources` have decided `group`, and nobody else comes after them. So no epoch is left out:
    /// those whom it names could have a quorum of the epoch before, and serve it behind the back of whoever
    /// did not ask them.
    ///
    /// # Errors
    ///
    /// The epoch is no later one, or does not name the replica.
    pub fn new(
        (from, sources): (Epoch, Group),
        (to, group): (Epoch, &Group),
        node: NodeId,
        life: Incarnation,
    ) -> Result<Self, HandOverError> {
        if to <= from {
            return Err(HandOverError::NotLater);
        }
        if !group.names(node, life) {
            return Err(HandOverError::NotNamed);
        }
        Ok(Self { sources, from, next: group.clone(), to, pulled: BTreeSet::new() })
    }

    /// Begins to pull for an acceptor that is late, from those of its own epoch that serve.
    ///
    /// # Errors
    ///
    /// The epoch does not name the replica.
    pub fn late(
        (epoch, group): (Epoch, &Group),
        node: NodeId,
        life: Incarnation,
    ) -> Result<Self, HandOverError> {
        let before = Epoch(epoch.0.saturating_sub(1));
        Self::new((before, group.clone()), (epoch, group), node, life)
    }

    /// Begins an ordinary, a late or a forced hand-over, whichever `from` calls for.
    ///
    /// # Errors
    ///
    /// As [`Self::new`].
    pub fn between(
        from: Option<&Founding>,
        to: &Founding,
        node: NodeId,
        life: Incarnation,
    ) -> Result<Self, HandOverError> {
        let next = (to.epoch, &to.acceptors);
        match from {
            None => Self::late(next, node, life),
            Some(from) if from.forces(to) => Ok(Self {
                sources: from.acceptors.clone(),
                from: from.epoch,
                ..Self::late(next, node, life)?
            }),
            Some(from) => Self::new((from.epoch, from.acceptors.clone()), next, node, life),
        }
    }

    /// As [`Self::pulled`], but a forced hand-over needs all sources to be bound to its group.
    pub fn pulled_from(&mut self, from: NodeId, source: &Membership) -> Option<Seat> {
        if self.from < self.to {
            return self.pulled(from, source.seat);
        }
        let is_ours = |it: &Founding| it.epoch == self.to && it.acceptors == self.next;
        if source.founding.as_ref().is_some_and(is_ours) {
            self.pulled.insert(from);
        }
        let is_seated = self.pulled.contains(&from) && source.seat.epoch() == Some(self.to);
        (is_seated || self.open().next().is_none()).then_some(Seat::stored(self.to, false))
    }

    /// The old acceptors that it has not pulled from yet.
    pub fn open(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.sources.nodes().filter(|node| !self.pulled.contains(node))
    }

    /// Everything that an old acceptor remembers is durable here; `seat` is what it had *before* it
    /// began to send. The result is the seat to store once a quorum is through.
    pub fn pulled(&mut self, from: NodeId, seat: Seat) -> Option<Seat> {
        if self.sources.contains(from) && seat.hands_over(self.from) {
            self.pulled.insert(from);
        }
        let enough = if broken(Rule::PullFromQuorum) { 1 } else { self.sources.quorum() };
        let is_seated = self.next.contains(from) && seat.epoch() >= Some(self.to);
        (is_seated || self.pulled.len() >= enough).then_some(Seat::stored(self.to, false))
    }
}
