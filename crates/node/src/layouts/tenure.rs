//! What one replica has of one vnode, and when others may rely on it: the rules of a change of owners
//! that are the replica's own. The control plane ([`super::Moves`]) and the model run the same.
//!
//! A quorum is a number of places in a list. Where a node leaves and another joins, the place stays, and
//! the one who joins has everything that the other one had when it was sealed. So whatever was
//! acknowledged by some places is still had by as many, in every datacenter, at every level; and nothing
//! more is acknowledged by the one who left.

use meridian_topology::{Gate, Ownership};
use meridian_types::{Epoch, NodeId};

/// What a replica knows of a vnode's owners.
#[derive(Clone, Copy, Debug)]
pub struct Scene<'a> {
    /// Itself.
    pub me: NodeId,
    /// Who owns the vnode, by the newest epoch that it knows.
    pub ownership: Ownership<'a>,
    /// Nodes that never come back.
    pub gone: &'a [NodeId],
}

/// What a replica says of itself with the first page of a pull: of one instant with its clock there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Source {
    /// What it has promised.
    pub gate: Gate,
    /// Whether it has everything that it ever acknowledged, or has made good what it lost (rule 10).
    pub sound: bool,
}

/// One replica's part in one vnode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Tenure {
    /// What it has promised. Durable.
    pub(super) gate: Gate,
    /// It lost what it may have acknowledged. Over when rule 10 says so, or once it has joined anew.
    pub(super) lost: bool,
    /// For which target it pulls.
    pub(super) pulls_for: Epoch,
    /// From which of those that hold the vnode it has pulled since they were sealed: a bit for each.
    pub(super) pulled: u16,
}

impl Tenure {
    /// As the replica's storage has it.
    #[must_use]
    pub fn new(gate: Gate, lost: bool) -> Self {
        Self { gate, lost, ..Self::default() }
    }

    /// What it has promised.
    #[must_use]
    pub fn gate(&self) -> Gate {
        self.gate
    }

    /// What it says to whoever pulls from it.
    #[must_use]
    pub fn source(&self) -> Source {
        Source { gate: self.gate, sound: !self.lost }
    }

    /// Takes note of who owns the vnode by now: what was pulled for another target counts no more.
    pub fn learn(&mut self, scene: Scene<'_>) {
        let arrives = scene.ownership.arriving().any(|node| node == scene.me);
        let target = scene.ownership.target.filter(|_| arrives);
        let target = target.map_or(Epoch(0), |target| target.since);
        if self.pulls_for != target {
            (self.pulls_for, self.pulled) = (target, 0);
        }
        if arrives && scene.ownership.held.nodes.is_empty() && self.gate.complete < target {
            // The first replica of its datacenter has nobody to take over from. It begins as one whose disk
            // was replaced, and rule 10 brings it what other datacenters have.
            (self.gate.complete, self.lost) = (target, true);
        }
    }

    /// Refuses from now on what needs no quorum of the target. Durable before anybody hears of it.
    pub fn seal(&mut self, scene: Scene<'_>) {
        if let Some(target) = scene.ownership.target {
            self.gate.fence = self.gate.fence.max(target.since);
        }
    }

    /// Refuses everything: the vnode has moved away, and what comes here would not be pulled.
    pub fn close(&mut self) {
        self.gate.fence = Gate::CLOSED.fence;
    }

    /// Begins as an owner that has nothing yet that others may rely on, perhaps after it had left.
    pub fn join(&mut self, scene: Scene<'_>) {
        let newest = scene.ownership.target.unwrap_or(scene.ownership.held);
        self.gate = Gate { fence: newest.since, complete: Epoch(0) };
    }

    /// It may have lost something that it had acknowledged. Who joins begins again; what others rely on
    /// already is for rule 10 to make good.
    pub fn shake(&mut self, scene: Scene<'_>) {
        self.lost = true;
        if !scene.ownership.held.contains(scene.me) {
            (self.gate.complete, self.pulls_for, self.pulled) = (Epoch(0), Epoch(0), 0);
        }
    }

    /// An operator accepts what those had alone that are gone. Nothing where there is still somebody to pull from.
    pub fn accept_loss(&mut self, scene: Scene<'_>) {
        if let Some(target) = self.lacks(scene)
            && self.must_pull_from(scene).next().is_none()
        {
            self.gate.complete = target;
        }
    }

    /// Rule 10 has made good what was lost, or may have been. Who joins must have pulled before that.
    pub fn made_good(&mut self, scene: Scene<'_>) {
        if scene.ownership.held.contains(scene.me) {
            self.gate.complete = self.gate.complete.max(scene.ownership.held.since);
        }
        self.lost &= self.lacks(scene).is_some();
    }

    /// Whether the vnode may move. A replica that still rebuilds refuses the reads that it cannot
    /// serve, as after a lost disk, so waiting for its rebuild only keeps the vnode available.
    #[must_use]
    pub fn is_ready(&self, scene: Scene<'_>) -> bool {
        let target = scene.ownership.target;
        (!self.lost || !scene.ownership.held.contains(scene.me))
            && target.is_some_and(|target| self.gate.complete >= target.since)
    }

    /// The target as a member of which it still lacks what was there before; `None` if it lacks nothing,
    /// or if that is for rule 10 to make good.
    #[must_use]
    pub fn lacks(&self, Scene { me, ownership, .. }: Scene<'_>) -> Option<Epoch> {
        let target = ownership.target.filter(|_| ownership.arriving().any(|node| node == me))?;
        let by_rule_10 = self.lost && ownership.held.contains(me);
        (self.gate.complete < target.since && !by_rule_10).then_some(target.since)
    }

    /// From whom it must pull, once they are sealed.
    pub fn must_pull_from<'a>(&self, scene: Scene<'a>) -> impl Iterator<Item = NodeId> + 'a {
        let (pulled, all) = (self.pulled, scene.needs_majority());
        let lacks = self.lacks(scene).is_some();
        let nodes = scene.ownership.held.nodes.iter().copied().enumerate();
        nodes.filter_map(move |(place, node)| {
            let leaves = scene.ownership.leaving().any(|leaving| leaving == node);
            let counts = (leaves || all) && !scene.gone.contains(&node);
            (lacks && counts && pulled & bit(place) == 0).then_some(node)
        })
    }

    /// Whether pulls from the replicas that are up will complete the vnode.
    pub(super) fn can_complete(&self, scene: Scene<'_>, is_up: impl Fn(NodeId) -> bool) -> bool {
        let held = scene.ownership.held.nodes.iter().enumerate();
        let up = held.filter(|(_, node)| is_up(**node) && !scene.gone.contains(node));
        scene.is_enough(up.fold(self.pulled, |pulled, (place, _)| pulled | bit(place)))
    }

    /// A pull is over, and what it brought is durable. Or `from` is the replica itself: what it has, it
    /// need not pull.
    pub fn pulled(&mut self, scene: Scene<'_>, from: NodeId, it: Source) {
        self.learn(scene);
        let Some(target) = self.lacks(scene).filter(|_| it.sound) else { return };
        let place = scene.ownership.held.nodes.iter().position(|&node| node == from);
        if let Some(place) = place.filter(|_| it.gate.fence >= target) {
            self.pulled |= bit(place);
        }
        if scene.is_enough(self.pulled) {
            // A dead node may have acknowledged writes together with other datacenters, so its heir rebuilds.
            (self.gate.complete, self.lost) = (target, scene.inherits_from_the_gone());
        }
    }
}

impl Scene<'_> {
    /// Whether a majority of those that hold the vnode must be sealed and pulled from, and not only those
    /// that leave: one of these is gone, so that nobody can ask what it had, or whether it has really
    /// stopped; or a majority will be another number.
    fn needs_majority(&self) -> bool {
        self.ownership.is_resized() || self.inherits_from_the_gone()
    }

    fn inherits_from_the_gone(&self) -> bool {
        self.ownership.leaving().any(|node| self.gone.contains(&node))
    }

    /// Whether it is enough to have pulled from these places. What was acknowledged without the target is
    /// at one of them, and nothing more will be.
    fn is_enough(&self, pulled: u16) -> bool {
        let held = self.ownership.held.nodes;
        let is_open = |place: usize, node| pulled & bit(place) == 0 && !self.gone.contains(node);
        let leaving = |node: &NodeId| self.ownership.leaving().any(|leaving| leaving == *node);
        // A position that ends needs no handover.
        let is_taken = self.ownership.arriving().any(|node| !self.ownership.held.contains(node));
        let waits =
            is_taken && (0..).zip(held).any(|(place, node)| leaving(node) && is_open(place, node));
        // The others must not be a majority by themselves.
        let others = held.len() - pulled.count_ones() as usize;
        !waits && (!self.needs_majority() || 2 * others <= held.len())
    }
}

/// Whether a vnode may move although these arriving replicas are not ready. When the replication
/// factor changes, a minority of those that stay may be left behind, like any replica that is down.
pub(super) fn may_move_without(ownership: Ownership<'_>, unready: &[NodeId]) -> bool {
    let width = ownership.target.map_or(0, |target| target.nodes.len());
    2 * unready.len() < width && unready.iter().all(|node| ownership.held.contains(*node))
}

/// Whether an old copy may be dropped although this many owners have not pulled it. Repair brings
/// them its last writes from the others.
pub(super) fn may_drop_without(ownership: Ownership<'_>, owners: usize) -> bool {
    owners == 0 || 2 * owners < ownership.held.nodes.len()
}

/// A list has at most 16 nodes (`KeyspaceMap::MAX_REPLICAS`).
fn bit(place: usize) -> u16 {
    u32::try_from(place).ok().and_then(|place| 1_u16.checked_shl(place)).unwrap_or(0)
}
