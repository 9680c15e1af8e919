//! A layout that becomes another one, without a moment in which an acknowledged write cannot be read.
//!
//! A [`Transition`] says of every vnode who *holds* it and, while it moves, who its *target* is: an
//! [`Ownership`]. Writes need a quorum of both. Reads ask those that hold it, or both. A replica's
//! [`Gate`] refuses what was planned without lists that others rely on by then.
//!
//! ```text
//!         aim                     moved
//! settled ────▶ held │ target ──────────▶ settled, on the target
//!               ▲    │ aim: another target, or none; stop: none. What was on its way is given up
//!               └────┘
//! ```
//!
//! Each of these steps is a new epoch, which one register decides for the datacenter. Who holds a
//! vnode changes in no other way. `docs/internals/topology-changes.md` has the argument.

mod gate;
mod members;
mod transition;
mod turns;

use meridian_types::{Epoch, NodeId};

pub use gate::{Admission, Gate};
pub use members::{DcLayouts, DcLayoutsError, DcNode, KeyspaceNow, SetOffError};
pub use transition::{Transition, TransitionError};
pub use turns::{Stand, Turn, turn};

/// A vnode's list of nodes, and when it was decided.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Owners<'a> {
    /// The nodes, preferred first.
    pub nodes: &'a [NodeId],
    /// The epoch in which the list became the vnode's target.
    pub since: Epoch,
}

impl Owners<'_> {
    /// Whether a node is one of them.
    #[must_use]
    pub fn contains(self, node: NodeId) -> bool {
        self.nodes.contains(&node)
    }
}

/// Who owns a vnode, by one epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ownership<'a> {
    /// Those that hold it: a quorum of them has whatever was acknowledged.
    pub held: Owners<'a>,
    /// Those that it moves to, while it does.
    pub target: Option<Owners<'a>>,
    /// What a request carries that needs a quorum of those that hold it alone: since when nobody
    /// relies on another list that is older than this.
    pub alone: Epoch,
}

/// Whose quorums a request needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Reach {
    /// Of those that hold the vnode. For reads; for writes only while nothing moves.
    Held,
    /// Of the target as well, if there is one.
    Both,
}

/// What to do about [`Admission::StaleEpoch`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retry {
    /// Ask both lists.
    Both,
    /// Learn the datacenter's newest layout first.
    NewerLayout,
}

impl<'a> Ownership<'a> {
    /// Whether a node is in either list.
    #[must_use]
    pub fn contains(self, node: NodeId) -> bool {
        self.held.contains(node) || self.target.is_some_and(|target| target.contains(node))
    }

    /// What a request carries: when the newest list was decided of which it needs a quorum.
    #[inline]
    #[must_use]
    pub fn epoch(self, reach: Reach) -> Epoch {
        match self.target {
            Some(target) if reach == Reach::Both => target.since,
            _ => self.alone,
        }
    }

    /// What a coordinator does that a replica has told to know `needs`.
    #[must_use]
    pub fn retry(self, needs: Epoch) -> Retry {
        match self.target {
            Some(target) if needs <= target.since => Retry::Both,
            _ => Retry::NewerLayout,
        }
    }

    /// Those that hold the vnode and will not when it has moved.
    pub fn leaving(self) -> impl Iterator<Item = NodeId> + 'a {
        let target = self.target;
        let leaves = move |node: &NodeId| target.is_some_and(|target| !target.contains(*node));
        self.held.nodes.iter().copied().filter(leaves)
    }

    /// Those that must have pulled the vnode before it has moved: who joins. Where the number of
    /// replicas changes, a majority is another number, and the places in the lists no longer stand for
    /// each other: then all of the target.
    pub fn arriving(self) -> impl Iterator<Item = NodeId> + 'a {
        let resized = self.is_resized();
        let nodes = self.target.map_or(&[][..], |target| target.nodes);
        nodes.iter().copied().filter(move |node| resized || !self.held.contains(*node))
    }

    /// Whether the vnode moves to another number of replicas.
    #[must_use]
    pub fn is_resized(self) -> bool {
        self.target.is_some_and(|target| target.nodes.len() != self.held.nodes.len())
    }
}
