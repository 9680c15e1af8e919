//! Clock reports: how a replica learns which writes it lacks, and up to when it lacks none.
//!
//! 1. Each node keeps a journal of its clocks. A peer asks for the changes since its last report.
//! 2. The asker notes the reported dots that it lacks. Those that stay missing are pulled.
//! 3. Once it has them all, it has whatever the peer had when the request left. That time is the vnode's
//!    **mark** for the peer. It is on the asker's own monotonic clock, so no clocks need to agree.
//! 4. Marks for a majority of a datacenter's replicas amount to a `LOCAL_QUORUM` read there: they cover
//!    every write that it had acknowledged ([`Reports::coverage`]).
//! 5. When a majority of another datacenter has that coverage, its own quorum reads see those writes
//!    ([`majority_time`]).
//!
//! Steps 4 and 5 count only replicas that could serve such a read. Losses and moves then preserve the
//! result by the same rules that preserve an acknowledged write.

mod classes;
mod journal;
mod peer;
mod reached;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use meridian_crdt::{DotSet, VnodeClock};
use meridian_types::{DcId, Millis, Mutation, NodeId, VnodeId, broken};

use classes::{Classes, Traits};
use journal::Journal;
pub use peer::Missing;
use peer::PeerClocks;
pub use reached::{Premise, Reached};

/// The present state of a local vnode.
#[derive(Clone, Debug)]
pub struct OwnVnode {
    /// The vnode.
    pub vnode: VnodeId,
    /// Its clock.
    pub clock: Arc<VnodeClock>,
    /// The size of a local quorum, or 0 if this replica would not count towards one.
    pub quorum: u8,
}

/// The changes of a node's clocks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClockChanges {
    /// The next request starts here.
    pub cursor: u64,
    /// Whether it has all shared vnodes and all their dots.
    pub is_full: bool,
    /// In ascending order: a vnode, its [`OwnVnode::quorum`], and all dots of its changed actors.
    pub vnodes: Vec<(VnodeId, u8, DotSet)>,
}

/// The request to which some [`ClockChanges`] are the answer.
#[derive(Clone, Copy, Debug)]
pub struct Asked {
    /// The result of [`Reports::cursor`].
    pub since: u64,
    /// A time before the request left.
    pub at: Millis,
    /// False if the peer may have writes in keyspaces that this node does not know to be shared.
    pub moves_marks: bool,
}

/// Up to when a node has the writes of a datacenter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Coverage {
    /// The time for all its vnodes but the excluded ones.
    pub until: Millis,
    /// The vnodes without any such time, in ascending order.
    pub excluded: Vec<VnodeId>,
}

impl Coverage {
    /// The time for one of the node's vnodes.
    #[must_use]
    pub fn of(&self, vnode: VnodeId) -> Option<Millis> {
        self.excluded.binary_search(&vnode).is_err().then_some(self.until)
    }
}

/// The replicas of each vnode in one datacenter.
pub type ReplicasOf<'a> = &'a dyn Fn(VnodeId) -> &'a [NodeId];

/// One node's journal and marks for one keyspace.
#[derive(Debug)]
pub struct Reports {
    me: NodeId,
    journal: Journal,
    peers: BTreeMap<NodeId, PeerClocks>,
    /// By source. They are dropped when the layout or the size of any quorum changes.
    classes: BTreeMap<DcId, Classes>,
}

impl Reports {
    /// `seed` keeps the cursors of an earlier process from being valid.
    #[must_use]
    pub fn new(me: NodeId, seed: u64) -> Self {
        Self { me, journal: Journal::new(seed), peers: BTreeMap::new(), classes: BTreeMap::new() }
    }

    /// Takes the state of some local vnodes in ascending order, and returns those that have changed. With
    /// `has_moved`, which the first call and each new layout need, they are all that the node has.
    pub fn update(&mut self, has_moved: bool, vnodes: Vec<OwnVnode>) -> Vec<VnodeId> {
        let update = self.journal.update(has_moved, vnodes);
        if update.restart.is_some() || update.has_new_quorum {
            self.classes.clear();
        }
        for peer in self.peers.values_mut() {
            if let Some(lost) = &update.restart {
                peer.restart(lost);
            }
            peer.prune(&update.changed, &self.journal);
        }
        update.changed
    }

    /// Forgets the peers that no longer share a vnode.
    pub fn retain_peers(&mut self, shares: &dyn Fn(NodeId) -> bool) {
        self.peers.retain(|peer, _| shares(*peer));
        self.classes.clear();
    }

    /// Answers a peer with which these vnodes, in ascending order, are shared.
    #[must_use]
    pub fn changes(&self, since: u64, shared: &[VnodeId]) -> ClockChanges {
        self.journal.changes(since, shared)
    }

    /// Where a peer's next report starts. 0 asks for a full one.
    #[must_use]
    pub fn cursor(&self, peer: NodeId) -> u64 {
        self.peers.get(&peer).map_or(0, PeerClocks::cursor)
    }

    /// Takes a peer's answer. Returns false if it is outdated.
    pub fn apply(&mut self, peer: NodeId, asked: Asked, changes: ClockChanges) -> bool {
        let peer = self.peers.entry(peer).or_default();
        let is_new = |(vnode, quorum, _): &(VnodeId, u8, _)| peer.quorum(*vnode) != Some(*quorum);
        if changes.is_full || changes.vnodes.iter().any(is_new) {
            self.classes.clear();
        }
        peer.apply(asked, changes, &self.journal)
    }

    /// What this node lacks of a peer's reports.
    #[must_use]
    pub fn missing(&self, peer: NodeId) -> Missing {
        self.peers.get(&peer).map(PeerClocks::missing).unwrap_or_default()
    }

    /// The time of a peer's last report. No mark for it is later.
    #[must_use]
    pub fn reported(&self, peer: NodeId) -> Option<Millis> {
        self.peers.get(&peer)?.until()
    }

    /// Up to when this node has the writes that were on a majority of a datacenter's replicas, or with
    /// `needs_all` on any one. `now` must precede an [`Self::update`] of all changed vnodes, and
    /// `replicas` must be of the layout of that update.
    #[must_use]
    pub fn coverage(
        &mut self,
        dc: DcId,
        replicas: ReplicasOf<'_>,
        needs_all: bool,
        now: Millis,
    ) -> Coverage {
        let classes = self.classes.remove(&dc).unwrap_or_else(|| self.classify(replicas));
        let gaps = BTreeSet::from_iter(self.peers.values().flat_map(PeerClocks::vnodes_with_gaps));
        let mut coverage = Coverage { until: now, excluded: Vec::new() };
        let mut add = |vnode: VnodeId, members: &mut dyn Iterator<Item = VnodeId>| match self
            .covered_until(vnode, replicas, needs_all, now)
        {
            Some(time) => coverage.until = coverage.until.min(time),
            None => coverage.excluded.extend(members),
        };
        classes.without(&gaps).for_each(|(first, mut members)| add(first, &mut members));
        gaps.iter().for_each(|vnode| add(*vnode, &mut std::iter::once(*vnode)));
        coverage.excluded.sort_unstable();
        self.classes.insert(dc, classes);
        coverage
    }

    fn classify(&self, replicas: ReplicasOf<'_>) -> Classes {
        Classes::of(self.journal.vnodes().map(|&OwnVnode { vnode, quorum, .. }| {
            let reported =
                |node: &NodeId| (*node, self.peers.get(node).and_then(|it| it.quorum(vnode)));
            let mut sources = Vec::from_iter(replicas(vnode).iter().map(reported));
            sources.sort_unstable();
            (vnode, Traits { quorum, sources })
        }))
    }

    fn covered_until(
        &self,
        vnode: VnodeId,
        replicas: ReplicasOf<'_>,
        needs_all: bool,
        now: Millis,
    ) -> Option<Millis> {
        let quorum = self.journal.quorum(vnode).filter(|quorum| *quorum > 0)?;
        let (sources, mut marks) = (replicas(vnode), Vec::new());
        let mark = |node: &NodeId| match *node == self.me {
            true => Some((now, quorum)),
            false => self.peers.get(node)?.mark(vnode),
        };
        // A source may know of a higher replication factor than this node does.
        let mut needed = if needs_all { sources.len() } else { sources.len() / 2 + 1 };
        for (time, quorum) in sources.iter().filter_map(mark) {
            marks.push(time);
            needed = needed.max(quorum.into());
        }
        if broken(Mutation::CompleteFromOneReplica) {
            needed = 1;
        }
        nth_latest(&mut marks, needed.max(1))
    }
}

/// The time that a majority of the replicas has covered, in each of so many vnodes. `samples` has
/// one vnode for each set of replicas; another one can be worse only if a node excludes it.
#[must_use]
pub fn majority_time(
    vnodes: u32,
    samples: &[VnodeId],
    replicas: ReplicasOf<'_>,
    nodes: &BTreeMap<NodeId, Coverage>,
) -> Option<Millis> {
    let mut times = Vec::new();
    let time_of = |vnode| {
        let replicas = replicas(vnode);
        times.clear();
        times.extend(replicas.iter().filter_map(|node| nodes.get(node)?.of(vnode)));
        nth_latest(&mut times, replicas.len() / 2 + 1)
    };
    let excluded = nodes.values().flat_map(|it| &it.excluded).filter(|vnode| vnode.0 < vnodes);
    let examined = samples.iter().chain(excluded).copied();
    examined.map(time_of).try_fold(Millis(u64::MAX), |all, time| Some(all.min(time?)))
}

fn nth_latest(times: &mut [Millis], n: usize) -> Option<Millis> {
    times.sort_unstable();
    times.get(times.len().checked_sub(n)?).copied()
}
