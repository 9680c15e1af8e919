//! A vnode that has left this node.

use meridian_types::NodeId;

use super::Hands;
use crate::layouts::tenure::{Scene, may_drop_without};

/// How far it is. What was said is forgotten with a restart, and asked again.
#[derive(Clone, Debug)]
pub(super) struct Leaving {
    /// Whether others may have relied on this copy.
    counted: bool,
    /// The owners that have pulled what was left.
    taken: Vec<NodeId>,
    offers: bool,
    drops: bool,
    /// Whether it is dropped without an owner, for which its Paxos state may still wait.
    is_early: bool,
}

/// What is to be begun for it.
pub(super) enum End {
    Offer(NodeId),
    Drop,
}

impl Leaving {
    /// `counted`: others may have relied on the copy. If not, nobody needs what is in it.
    pub(super) fn new(counted: bool) -> Self {
        Self { counted, taken: Vec::new(), offers: false, drops: false, is_early: false }
    }

    pub(super) fn takes_room(&self) -> bool {
        self.offers || self.drops && !self.is_early
    }

    /// Whether it is too late to come back to it.
    pub(super) fn is_dropping(&self) -> bool {
        self.drops
    }

    pub(super) fn taken(&mut self, by: NodeId, done: bool) {
        self.offers = false;
        if done && !self.taken.contains(&by) {
            self.taken.push(by);
        }
    }

    /// The owners that have not pulled it yet. Where the keyspace has left the datacenter these are elsewhere,
    /// and the node itself stands for them.
    pub(super) fn waits_for(&self, scene: Scene<'_>) -> Vec<NodeId> {
        let elsewhere = scene.ownership.held.nodes.is_empty().then_some(scene.me);
        let owners = scene.ownership.held.nodes.iter().copied().chain(elsewhere);
        let waits = |node: &NodeId| !scene.gone.contains(node) && !self.taken.contains(node);
        owners.filter(|_| self.counted).filter(waits).collect()
    }

    /// Whether the owners that are up suffice. A drop that has begun may still wait for the others
    /// to take over its Paxos state.
    pub(super) fn can_drop(&self, scene: Scene<'_>, is_up: &dyn Fn(NodeId) -> bool) -> bool {
        let down = self.waits_for(scene).into_iter().filter(|node| !is_up(*node)).count();
        let gone = scene.ownership.held.nodes.iter().filter(|node| scene.gone.contains(node));
        !self.drops && may_drop_without(scene.ownership, down + gone.count())
    }

    /// What to do next, if anything can be done.
    pub(super) fn begin(&mut self, scene: Scene<'_>, hands: &Hands<'_>) -> Option<End> {
        if self.offers || self.drops {
            return None;
        }
        let waits_for = self.waits_for(scene);
        let are_down = !waits_for.iter().any(|node| hands.peers.is_up(*node));
        if waits_for.is_empty() || are_down && self.can_drop(scene, &|node| hands.peers.is_up(node))
        {
            (self.drops, self.is_early) = (true, !waits_for.is_empty());
            return Some(End::Drop);
        }
        let to = waits_for.into_iter().find(|node| hands.peers.is_ready(*node, hands.now))?;
        self.offers = true;
        Some(End::Offer(to))
    }
}
