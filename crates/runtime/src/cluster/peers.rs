//! The state and counters of each peer.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use meridian_coordinator::PeerSilence;
use meridian_repair::message::{ReplicaStates, StatesVersion};
use meridian_telemetry::{Metrics, PeerMetrics};
use meridian_topology::Topology;
use meridian_types::{
    Goods, KeyspaceId, Millis, Mutation, NodeId, NodeState, ReadClass, VnodeId, VnodeKind, broken,
};
use parking_lot::Mutex;

use super::ClusterView;
use crate::env::AppendOnly;

/// The minimum time between two repair warnings about one peer.
const WARN_EVERY_MS: u64 = 60_000;

/// The liveness of a peer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PeerStatus {
    /// Whether its link is up.
    pub(crate) linked: bool,
    /// Its state according to gossip, or to the link until gossip has heard of it.
    pub(crate) state: NodeState,
    /// When it entered that state.
    pub(crate) since: Millis,
    /// The failure detector's suspicion level.
    pub(crate) phi: f64,
}

/// One other node.
pub(crate) struct Peer {
    pub(crate) id: NodeId,
    /// The names of the node and its datacenter, which outlast its removal.
    pub(crate) labels: (String, String),
    pub(crate) metrics: PeerMetrics,
    pub(crate) repair_warnings: WarningLimit,
    pub(crate) silence: PeerSilence,
    /// How often it was fenced since it last confirmed the replication factors.
    pub(crate) fences: AtomicU64,
    /// The mark of the peer's catalog when this node last fetched it for a reply.
    pub(crate) fetched_mark: AtomicU32,
    /// Held during such a fetch, so that the other replies share it.
    pub(crate) fetching_catalog: tokio::sync::Mutex<()>,
    differing_vnodes: AtomicU64,
    /// The read eligibility that the peer reported for its vnodes that are not intact.
    unsound: ArcSwapOption<Unsound>,
    /// The latest version of those states for each keyspace. Held while `unsound` changes.
    states_versions: Mutex<BTreeMap<KeyspaceId, StatesVersion>>,
    half_round_trip_ms: AtomicU64,
    stopping: AtomicBool,
    /// Whether the last comparison of clocks with it timed out while its link was up.
    pub(crate) fails_comparisons: AtomicBool,
    status: Mutex<PeerStatus>,
}

type Unsound = BTreeMap<KeyspaceId, BTreeMap<VnodeId, Goods>>;

impl Peer {
    pub(crate) fn set_differing(&self, vnodes: usize) {
        self.differing_vnodes.store(vnodes as u64, Ordering::Relaxed);
    }

    pub(crate) fn set_round_trip(&self, time: Duration) {
        let half = u64::try_from(time.as_millis() / 2).unwrap_or(u64::MAX);
        self.half_round_trip_ms.store(half, Ordering::Relaxed);
    }

    pub(crate) fn set_status(&self, status: PeerStatus) {
        *self.status.lock() = status;
    }

    /// The peer's liveness.
    pub(crate) fn status(&self) -> PeerStatus {
        *self.status.lock()
    }

    pub(crate) fn set_stopping(&self, stopping: bool) {
        self.stopping.store(stopping, Ordering::Relaxed);
    }

    /// Whether the peer has refused a request on its current link because it is shutting down.
    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Relaxed)
    }

    /// The estimated one-way latency.
    pub(crate) fn half_round_trip_ms(&self) -> u64 {
        self.half_round_trip_ms.load(Ordering::Relaxed)
    }

    /// The number of vnodes that the peer reported as not intact.
    pub(crate) fn unsound(&self) -> u64 {
        let unsound = self.unsound.load();
        unsound.as_ref().map_or(0, |known| known.values().map(|of| of.len() as u64).sum())
    }

    pub(crate) fn differing(&self) -> u64 {
        self.differing_vnodes.load(Ordering::Relaxed)
    }
}

/// All peers, in the groups in which they became known, each sorted by ID.
pub(crate) struct Peers(AppendOnly<Vec<Peer>>);

impl Peers {
    pub(crate) fn new(me: NodeId, topology: &Topology, metrics: &Metrics, now: Millis) -> Self {
        Self(AppendOnly::new(Self::found(me, topology, metrics, now, |_| false)))
    }

    /// Adds the nodes of `topology` that are not known yet.
    pub(crate) fn add(&self, me: NodeId, topology: &Topology, metrics: &Metrics, now: Millis) {
        let new = Self::found(me, topology, metrics, now, |node| self.get(node).is_some());
        if !new.is_empty() {
            self.0.push(new);
        }
    }

    fn found(
        me: NodeId,
        topology: &Topology,
        metrics: &Metrics,
        now: Millis,
        is_known: impl Fn(NodeId) -> bool,
    ) -> Vec<Peer> {
        let unknown = PeerStatus { linked: false, state: NodeState::Down, since: now, phi: 0.0 };
        let others = topology.nodes().iter().filter(|node| node.id != me && !is_known(node.id));
        let peer = |node: &meridian_topology::NodeInfo| {
            let dc = topology.dc_name(node.dc).unwrap_or_default();
            let metrics = metrics.peers().peer(&node.name, dc);
            let (differing_vnodes, unsound) = (AtomicU64::new(0), ArcSwapOption::empty());
            Peer {
                id: node.id,
                labels: (node.name.clone(), dc.to_owned()),
                metrics,
                repair_warnings: WarningLimit::default(),
                silence: PeerSilence::default(),
                fences: AtomicU64::new(0),
                fetched_mark: AtomicU32::new(0),
                fetching_catalog: tokio::sync::Mutex::default(),
                differing_vnodes,
                unsound,
                states_versions: Mutex::default(),
                half_round_trip_ms: AtomicU64::new(0),
                fails_comparisons: AtomicBool::new(false),
                stopping: AtomicBool::new(false),
                status: Mutex::new(unknown),
            }
        };
        let mut peers: Vec<Peer> = others.map(peer).collect();
        peers.sort_by_key(|peer| peer.id);
        peers
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Peer> {
        self.0.iter().flatten()
    }

    pub(crate) fn get(&self, id: NodeId) -> Option<&Peer> {
        self.0.iter().find_map(|peers| {
            let at = peers.binary_search_by_key(&id, |peer| peer.id).ok()?;
            peers.get(at)
        })
    }

    /// Counts hints stored for a peer.
    pub(crate) fn hints_kept(&self, id: NodeId, hints: usize) {
        if let Some(peer) = self.get(id) {
            peer.metrics.hints_stored.inc_by(hints as u64);
        }
    }

    /// Counts hints delivered to a peer.
    pub(crate) fn delivered(&self, id: NodeId, hints: usize) {
        if let Some(peer) = self.get(id) {
            peer.metrics.hints_delivered.inc_by(hints as u64);
        }
    }

    /// Records which vnodes of a keyspace a peer reported as not intact, unless a later report has
    /// overtaken this one.
    pub(crate) fn note_replica_states(
        &self,
        id: NodeId,
        keyspace: KeyspaceId,
        states: &ReplicaStates,
    ) {
        let Some(peer) = self.get(id) else { return };
        let mut versions = peer.states_versions.lock();
        let latest = versions.entry(keyspace).or_default();
        if states.version.precedes(*latest) && !broken(Mutation::TakeLateStates) {
            return;
        }
        *latest = states.version;
        let before = peer.unsound.load();
        let known = before.as_ref().and_then(|known| known.get(&keyspace));
        let now: BTreeMap<VnodeId, Goods> = states
            .vnodes
            .iter()
            .filter(|(_, standing)| standing.kind != VnodeKind::Sound)
            .map(|(vnode, standing)| (*vnode, standing.goods))
            .collect();
        if known.map_or(now.is_empty(), |known| *known == now) {
            return;
        }
        let mut all = before.as_deref().cloned().unwrap_or_default();
        if now.is_empty() {
            all.remove(&keyspace);
        } else {
            all.insert(keyspace, now);
        }
        peer.unsound.store((!all.is_empty()).then(|| Arc::new(all)));
    }

    /// Whether a peer reported that it refuses reads of this class.
    pub(crate) fn is_doubtful(
        &self,
        id: NodeId,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        class: ReadClass,
    ) -> bool {
        !self.served_reads(id, keyspace, vnode).has(class)
    }

    /// The classes of reads that a peer serves, as far as it has reported.
    pub(crate) fn served_reads(&self, id: NodeId, keyspace: KeyspaceId, vnode: VnodeId) -> Goods {
        let Some(peer) = self.get(id) else { return Goods::EVERY };
        let unsound = peer.unsound.load();
        let goods = unsound.as_ref().and_then(|unsound| unsound.get(&keyspace)?.get(&vnode));
        goods.copied().unwrap_or(Goods::EVERY)
    }

    /// Counts a clock comparison with a peer.
    pub(crate) fn compared(&self, id: NodeId) {
        let Some(peer) = self.get(id) else { return };
        peer.metrics.anti_entropy_rounds.inc();
    }

    /// Counts a failed comparison or pull.
    pub(crate) fn exchange_failed(&self, id: NodeId) {
        if let Some(peer) = self.get(id) {
            peer.metrics.anti_entropy_failures.inc();
        }
    }

    /// Counts rows pulled from a peer.
    pub(crate) fn pulled(&self, id: NodeId, rows: u64) {
        if let Some(peer) = self.get(id) {
            peer.metrics.anti_entropy_rows.inc_by(rows);
        }
    }
}

/// When the next warning about one peer is due.
#[derive(Debug, Default)]
pub(crate) struct WarningLimit(AtomicU64);

impl WarningLimit {
    fn allows(&self, now: Millis) -> bool {
        let next = |due| (now.0 >= due).then(|| now.plus(WARN_EVERY_MS).0);
        self.0.try_update(Ordering::Relaxed, Ordering::Relaxed, next).is_ok()
    }
}

impl ClusterView {
    /// The other nodes of the cluster as it is known now.
    pub(crate) fn others(&self) -> impl Iterator<Item = &Peer> {
        self.peers.iter().filter(|peer| self.topology().node(peer.id).is_some())
    }

    /// Whether a peer is impaired, or has been silent since a request waited for it in vain.
    pub(crate) fn is_stalled(&self, node: NodeId) -> bool {
        self.peers.get(node).is_some_and(|peer| peer.silence.is_stalled())
            || self.impaired.is_slow(node)
    }

    /// Logs a warning, or a debug line if there was a recent warning about this peer.
    pub(crate) fn log_repair_failure(&self, peer: NodeId, why: &dyn Display) {
        if self.peers.get(peer).is_some_and(|peer| peer.repair_warnings.allows(self.env.now())) {
            tracing::warn!(peer = self.name_of(peer), "repair failed and will be retried: {why}");
        } else {
            tracing::debug!(peer = self.name_of(peer), "repair failed and will be retried: {why}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_failure_warns_and_then_one_a_minute() {
        let limit = WarningLimit::default();
        let warned: Vec<u64> = (5..150).filter(|at| limit.allows(Millis(at * 1_000))).collect();
        assert_eq!(warned, [5, 65, 125]);
    }
}
