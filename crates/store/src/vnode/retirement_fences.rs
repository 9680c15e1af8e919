//! What a vnode knows of the closing of ended lives (rule 13): under its lock.
//!
//! A *fence* is recorded: nothing of the lives behind it is taken any more that is not here, so that
//! what the replica reports of them stays true. The *round* that it was reported in is known in
//! memory only: who does not know it does not close by it.

use std::collections::BTreeMap;

use meridian_crdt::Actor;
use meridian_types::{Incarnation, NodeId};

use crate::format::records::Fence;

/// Whether dots of a life may come that the clock does not have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Gate {
    Open,
    /// None of them.
    Fenced,
    /// The lives are closed, and the clock does not know it yet: those that were applied elsewhere.
    Closed,
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Closings {
    /// Empty but for some moments, and where a replica is rebuilt.
    nodes: BTreeMap<NodeId, Known>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Known {
    fence: Option<Fence>,
    round: Option<u64>,
    /// The last life that is known to be closed, where the clock does not say it.
    closed: Option<Incarnation>,
}

impl Closings {
    /// Whether every dot may come.
    pub(crate) fn is_open(&self) -> bool {
        self.nodes.is_empty()
    }

    pub(crate) fn gate(&self, Actor { node, incarnation }: Actor) -> Gate {
        match self.nodes.get(&node) {
            Some(known) if known.closed >= Some(incarnation) => Gate::Closed,
            Some(Known { fence: Some(fence), .. }) if fence.last >= incarnation => Gate::Fenced,
            _ => Gate::Open,
        }
    }

    pub(crate) fn fence(&self, node: NodeId) -> Option<Fence> {
        self.nodes.get(&node)?.fence
    }

    /// The fence up to a life, as it will be recorded. One that stands already is of a round whose end was not heard,
    /// also where it is up to the same life.
    pub(crate) fn next_fence(&self, node: NodeId, last: Incarnation) -> Fence {
        Fence { last, before: self.fence(node).map(|old| old.last) }
    }

    /// The fence is recorded, and reported in a round.
    pub(crate) fn fenced(&mut self, node: NodeId, fence: Fence, round: u64) {
        let known = self.nodes.entry(node).or_default();
        (known.fence, known.round) = (Some(fence), Some(round));
    }

    /// A start found the fence.
    pub(crate) fn found(&mut self, node: NodeId, fence: Fence) {
        self.nodes.entry(node).or_default().fence = Some(fence);
    }

    /// Whether the replica may close by what it reported in this round.
    pub(crate) fn knows(&self, node: NodeId, round: u64) -> bool {
        self.nodes.get(&node).is_some_and(|known| known.round == Some(round))
    }

    /// The round ended without a closing; what is left of the fence is recorded.
    pub(crate) fn lifted(&mut self, node: NodeId, left: Option<Fence>) {
        if let Some(known) = self.nodes.get_mut(&node) {
            (known.fence, known.round) = (left, None);
        }
        self.forget_open();
    }

    /// The clock says that the lives are closed.
    pub(crate) fn closed(&mut self, node: NodeId, last: Incarnation) {
        if let Some(known) = self.nodes.get_mut(&node) {
            known.fence = known.fence.filter(|fence| fence.last > last);
            known.round = known.round.filter(|_| known.fence.is_some());
            known.closed = known.closed.filter(|closed| *closed > last);
        }
        self.forget_open();
    }

    /// It is recorded that the lives are closed, and the clock does not say it yet.
    pub(crate) fn heard(&mut self, node: NodeId, last: Incarnation) {
        let known = self.nodes.entry(node).or_default();
        known.closed = known.closed.max(Some(last));
    }

    /// Those whose lives are fenced.
    pub(crate) fn fenced_nodes(&self) -> impl Iterator<Item = NodeId> {
        self.nodes.iter().filter(|(_, known)| known.fence.is_some()).map(|(node, _)| *node)
    }

    /// What was reported is here no more: there is nothing to keep true, and no round to close by.
    pub(crate) fn forget_fences(&mut self) {
        self.nodes.values_mut().for_each(|known| (known.fence, known.round) = (None, None));
        self.forget_open();
    }

    /// Somebody pulls from this replica in full, who may bring back what was not there when it
    /// reported.
    pub(crate) fn forget_rounds(&mut self) {
        self.nodes.values_mut().for_each(|known| known.round = None);
    }

    fn forget_open(&mut self) {
        self.nodes.retain(|_, known| known.fence.is_some() || known.closed.is_some());
    }
}
