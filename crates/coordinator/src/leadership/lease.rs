//! Keeps two replicas from evaluating transactions on one vnode at the same time.

use meridian_types::{Millis, NodeId};

/// How long a replica refuses other candidates after it has heard from a leader.
pub const LEASE_MS: u64 = 400;

/// Whom one replica regards as the leader of a vnode.
///
/// Safety does not depend on this or on time; [`super::History`] provides it. Without the lease, the
/// loser of two concurrent leaders would answer `unknown` and leave its write behind.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lease {
    holder: Option<NodeId>,
    until: Millis,
    /// A candidate that was refused. The lease is not renewed while it waits, so it cannot starve.
    successor: Option<NodeId>,
    /// The node from which this replica took its own lease, and when that node's lease would have
    /// ended. Until it answers, it may still be evaluating.
    predecessor: Option<(NodeId, Millis)>,
    /// Counts the changes of the holder.
    term: u64,
}

impl Lease {
    /// Grants or renews the lease, unless another node holds it. The replica `me` gives up its own
    /// lease at once, because its clock covers everything that it has evaluated. It also takes it at
    /// once, but must then hear from its [`Self::predecessor`].
    pub fn request(&mut self, candidate: NodeId, me: NodeId, now: Millis) -> bool {
        self.expire(now);
        match self.holder {
            Some(holder) if holder == candidate => self.renew(now),
            Some(holder) if holder != me && candidate != me => {
                self.successor.get_or_insert(candidate);
                return false;
            }
            holder => {
                let predecessor = holder.filter(|_| candidate == me).map(|it| (it, self.until));
                self.pass_to(Some(candidate), now);
                self.predecessor = predecessor;
            }
        }
        true
    }

    /// The previous leader, if it has not handed over yet and its lease has not ended.
    #[must_use]
    pub fn predecessor(&self, now: Millis) -> Option<NodeId> {
        self.predecessor.filter(|(_, until)| now < *until).map(|(node, _)| node)
    }

    /// Notes that the predecessor has answered a probe that was sent in this term.
    pub fn handed_over(&mut self, term: u64) {
        self.predecessor.take_if(|_| self.term == term);
    }

    /// Notes a group from a leader that did not ask this replica first.
    pub fn heard_from(&mut self, leader: NodeId, me: NodeId, now: Millis) {
        self.expire(now);
        match self.holder {
            Some(holder) if holder == leader => self.renew(now),
            None if leader != me => self.pass_to(Some(leader), now),
            _ => {}
        }
    }

    /// Ends the lease and the candidacy of a node that has become unreachable.
    pub fn release(&mut self, node: NodeId, now: Millis) {
        self.successor.take_if(|successor| *successor == node);
        self.predecessor.take_if(|(predecessor, _)| *predecessor == node);
        if self.holder == Some(node) {
            self.pass_to(self.successor, now);
        }
    }

    /// Whether `node` holds the lease now.
    #[must_use]
    pub fn is_held_by(&self, node: NodeId, now: Millis) -> bool {
        self.holder == Some(node) && now < self.until
    }

    /// A number that changes whenever the lease passes to another node.
    #[must_use]
    pub const fn term(&self) -> u64 {
        self.term
    }

    fn renew(&mut self, now: Millis) {
        if self.successor.is_none() {
            self.until = now.plus(LEASE_MS);
        }
    }

    fn expire(&mut self, now: Millis) {
        if now >= self.until && self.successor.is_some() {
            self.pass_to(self.successor, self.until);
        }
        if now >= self.until {
            self.holder = None;
        }
    }

    fn pass_to(&mut self, holder: Option<NodeId>, from: Millis) {
        let (until, term) = (from.plus(LEASE_MS), self.term + 1);
        *self = Self { holder, until, successor: None, predecessor: None, term };
    }
}
