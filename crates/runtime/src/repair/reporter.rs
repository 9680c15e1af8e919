//! Exchanges clock reports with peers. `crates/repair/src/reports` explains what they prove.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use meridian_crdt::Moment;
use meridian_node::limits::COMPARE_TIMEOUT_MS;
use meridian_node::{AntiEntropyEvent, Differences, NodeEvent};
use meridian_repair::message::{
    AskCoverage, AskReport, ClockReport, NodeCoverage, RepairReply, RepairRequest, ReplicaStates,
};
use meridian_repair::{Asked, Missing, OwnVnode, Reached, Reports};
use meridian_store::Store;
use meridian_topology::{Placement, Reach};
use meridian_types::{DcId, KeyspaceId, Millis, NodeId, ReadClass, VnodeId};
use meridian_wire::replica::{decode_reached, encode_reached};
use parking_lot::Mutex;

use super::moments::Moments;
use super::rebuild_state::RebuildState;
use crate::cluster::{CatalogView, ClusterView, KeyspaceView};
use crate::env::{ControlEvent, Env, Spawner, spawner};
use crate::net::Rpc;
use crate::replica::Replica;

const MIN_SURVEY_INTERVAL_MS: u64 = 2_000;
const SURVEY_MS_PER_NODE: u64 = 300;

/// The overdue writes between this node and a peer, as of their last reports.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Lag {
    /// Those that this node lacks, and for how long it has.
    pub(crate) behind: u64,
    pub(crate) behind_ms: u64,
    /// Those that the peer lacks, and how old they may be.
    pub(crate) ahead: u64,
    pub(crate) ahead_ms: Option<u64>,
}

#[derive(Clone, Copy, Default)]
struct ShareLag {
    behind: u64,
    since: Option<Millis>,
    ahead: u64,
    ahead_since: Option<Millis>,
}

struct Keyspace {
    reports: Reports,
    /// The placement of the last update, and this node's vnodes in it.
    placement: Option<Arc<Placement>>,
    own: Vec<VnodeId>,
    /// The position in the store's change feed up to which the journal has all vnodes.
    updated: Option<u64>,
    /// Those of `own` that are not intact, and the version of the replica states that says so.
    unsound: Option<(u64, Vec<VnodeId>)>,
}

/// The last answer to a periodic survey. Every node of the datacenter asks the same.
struct Answer {
    request: AskCoverage,
    coverage: NodeCoverage,
    /// Weak, because a change of the replication factor waits until no older view is in use.
    catalog: Weak<CatalogView>,
    rebuilding: usize,
}

/// Keeps the journal and the marks of every keyspace.
pub(crate) struct Reporter {
    env: Arc<Env>,
    store: Store,
    cluster: Arc<ClusterView>,
    rpc: Arc<Rpc>,
    replica: Arc<Replica>,
    rebuild_state: Arc<RebuildState>,
    /// Held while vnodes are locked, so only blocking jobs take it.
    keyspaces: Mutex<BTreeMap<KeyspaceId, Keyspace>>,
    answer: Mutex<Option<Answer>>,
    lags: Mutex<BTreeMap<NodeId, BTreeMap<KeyspaceId, ShareLag>>>,
    pub(super) moments: Mutex<Moments>,
    /// At most one for each source. Only [`Self::replace_reached`] changes it.
    pub(super) reached: Mutex<Vec<Reached>>,
}

impl Reporter {
    pub(crate) fn new(
        env: Arc<Env>,
        store: Store,
        cluster: Arc<ClusterView>,
        rpc: Arc<Rpc>,
        replica: Arc<Replica>,
        rebuild_state: Arc<RebuildState>,
    ) -> Self {
        let (keyspaces, answer, lags, moments) = Default::default();
        // Without the record, sessions depend on the other nodes or on the source.
        let reached = store.reached().ok().and_then(|record| decode_reached(&record).ok());
        Self {
            env,
            store,
            cluster,
            rpc,
            replica,
            rebuild_state,
            keyspaces,
            answer,
            lags,
            moments,
            reached: Mutex::new(reached.unwrap_or_default()),
        }
    }

    /// The time of marks: monotonic, and with room for times before this process began.
    pub(super) fn now(&self) -> Millis {
        self.env.now().plus(1 << 40)
    }

    pub(super) fn moment(&self) -> Moment {
        Moment { process: self.rebuild_state.process, time: self.now() }
    }

    /// Blocks while it stores a change.
    pub(super) fn replace_reached(&self, reached: &[Reached]) {
        let before = std::mem::replace(&mut *self.reached.lock(), reached.to_vec());
        if before != reached
            && let Err(error) = self.store.record_reached(&encode_reached(reached))
        {
            tracing::warn!(%error, "cannot store which sessions this datacenter can serve");
        }
    }

    pub(crate) fn lag(&self, peer: NodeId) -> Lag {
        let (mut lags, catalog, mut lag) =
            (self.lags.lock(), self.cluster.catalog(), Lag::default());
        let Some(shares) = lags.get_mut(&peer) else { return lag };
        shares
            .retain(|id, _| catalog.keyspace(*id).is_some_and(|it| it.shared.with(peer).is_some()));
        for share in shares.values() {
            lag.behind = lag.behind.saturating_add(share.behind);
            lag.ahead = lag.ahead.saturating_add(share.ahead);
            lag.ahead_ms = lag.ahead_ms.max(share.ahead_since.map(|it| self.now().since(it)));
            lag.behind_ms = lag.behind_ms.max(share.since.map_or(0, |it| self.now().since(it)));
        }
        lag
    }

    /// Gets a peer's report. `gaps` tells the peer that it has missed writes.
    pub(super) async fn compare(
        self: &Arc<Self>,
        peer: NodeId,
        keyspace: KeyspaceId,
        gaps: bool,
    ) -> Option<Differences> {
        let prepare = move |this: &Arc<Self>| {
            let known = this
                .keyspaces
                .lock()
                .get(&keyspace)
                .map(|Keyspace { reports, .. }| (reports.cursor(peer), reports.missing(peer)));
            let (since, missing) = known.unwrap_or_default();
            let (behind, behind_ms) =
                (missing.dots, missing.since.map_or(0, |it| this.now().since(it)));
            AskReport {
                keyspace,
                since,
                gaps,
                behind,
                behind_ms,
                unsound: this.unsound(keyspace, peer),
            }
        };
        let request = self.off_thread(prepare).await.ok()?;
        let (since, at) = (request.since, self.now());
        let reply = self.rpc.ask_repair(peer, RepairRequest::Report(request), COMPARE_TIMEOUT_MS);
        let RepairReply::Report(report) = reply.await? else { return None };
        let ClockReport { changes, unsound, keyspaces, moment } = report;
        self.moments.lock().heard(peer, moment, self.now());
        self.cluster.peers().note_replica_states(peer, keyspace, &unsound);
        let asked =
            Asked { since, at, moves_marks: keyspaces == self.cluster.catalog().keyspaces_digest };
        let is_idle = changes.vnodes.is_empty() && asked.moves_marks;
        let apply = move |this: &Arc<Self>| {
            this.updated(keyspace, Some(peer), |it, _| {
                it.apply(peer, asked, changes).then(|| it.missing(peer))
            })?
        };
        let Missing { vnodes, recent, dots, since } = self.off_thread(apply).await.ok()??;
        self.note_lag(peer, keyspace, |lag| (lag.behind, lag.since) = (dots, since));
        Some(Differences { vnodes, recent, is_idle })
    }

    /// Answers a peer. Blocks.
    pub(super) fn report(&self, peer: NodeId, request: &AskReport) -> RepairReply {
        let AskReport { keyspace, since, behind, behind_ms, .. } = *request;
        let (unsound, keyspaces) =
            (self.unsound(keyspace, peer), self.cluster.catalog().keyspaces_digest);
        let changes = self.updated(keyspace, Some(peer), |reports, view| {
            reports.changes(since, view.shared.with(peer).map_or(&[], |it| it))
        });
        let Some(changes) = changes else {
            return RepairReply::Refused(format!(
                "keyspace {keyspace} is not yet known to this node"
            ));
        };
        let oldest = (behind > 0).then(|| Millis(self.now().0.saturating_sub(behind_ms)));
        self.note_lag(peer, keyspace, |lag| (lag.ahead, lag.ahead_since) = (behind, oldest));
        RepairReply::Report(ClockReport { changes, unsound, keyspaces, moment: self.moment() })
    }

    /// Waits until all that the clocks show is in the WAL. Returns false if the disk has failed.
    pub(super) async fn settle(&self) -> bool {
        self.replica.committed(&self.store.latest()).await.is_ok()
    }

    /// This node's coverage. Like an acknowledgement, it counts only after [`Self::settle`]. Blocks.
    pub(super) fn coverage(&self, request: &AskCoverage) -> NodeCoverage {
        let mut last = self.answer.lock();
        if request.max_age_ms.is_some() {
            *last = None;
            return self.read_coverage(request);
        }
        let (catalog, rebuilding) =
            (Arc::downgrade(&self.cluster.catalog_snapshot()), self.rebuild_state.status().vnodes);
        last.take_if(|it| {
            it.request != *request
                || !it.catalog.ptr_eq(&catalog)
                || it.rebuilding < rebuilding
                || self.now().since(it.coverage.moment.time)
                    >= self.survey_interval_ms() * self.cluster.pacing().stretch() / 2
        });
        let new = || Answer {
            request: request.clone(),
            coverage: self.read_coverage(request),
            catalog,
            rebuilding,
        };
        let coverage = last.get_or_insert_with(new).coverage.clone();
        NodeCoverage { moment: self.moment(), reached: self.reached.lock().clone(), ..coverage }
    }

    /// It grows with the datacenter, so that the cost of surveys does not.
    pub(super) fn survey_interval_ms(&self) -> u64 {
        let nodes = self.cluster.topology().nodes_in(self.env.dc()).count() as u64;
        MIN_SURVEY_INTERVAL_MS.max(nodes * SURVEY_MS_PER_NODE)
    }

    fn read_coverage(&self, request: &AskCoverage) -> NodeCoverage {
        let (moment, catalog, mut parts) =
            (self.moment(), self.cluster.catalog_snapshot(), Vec::new());
        let ids = catalog.keyspaces().map(|it| it.def.id);
        for id in ids.filter(|id| request.keyspace.is_none_or(|only| only == *id)) {
            self.updated(id, None, |reports, view| {
                for source in view.placement.dcs().filter(|dc| request.sources.contains(dc)) {
                    let sources = |vnode| view.placement.replicas(vnode).in_dc(source);
                    let coverage =
                        reports.coverage(source, &sources, request.needs_all, moment.time);
                    parts.push((id, view.layout(), source, coverage));
                    if let Some(age) = request.max_age_ms {
                        self.hurry(
                            reports,
                            view,
                            source,
                            Millis(moment.time.0.saturating_sub(age)),
                        );
                    }
                }
            });
        }
        NodeCoverage { keyspaces: catalog.keyspaces_digest, moment, parts, reached: Vec::new() }
    }

    /// Asks the replicas in a datacenter for new reports, unless their last ones came after `wanted`.
    fn hurry(&self, reports: &Reports, view: &KeyspaceView, source: DcId, wanted: Millis) {
        let is_stale = |peer: &NodeId| {
            self.cluster.topology().dc_of(*peer) == Some(source)
                && reports.reported(*peer) <= Some(wanted)
        };
        self.tell_stale(view.def.id, view.shared.peers().filter(is_stale).collect(), true);
    }

    fn tell_stale(&self, keyspace: KeyspaceId, peers: BTreeSet<NodeId>, is_urgent: bool) {
        if !peers.is_empty() {
            let stale = AntiEntropyEvent::Stale { keyspace, peers, is_urgent };
            self.env.control().tell(ControlEvent::Node(NodeEvent::AntiEntropy(stale)));
        }
    }

    fn note_lag(&self, peer: NodeId, keyspace: KeyspaceId, change: impl FnOnce(&mut ShareLag)) {
        change(self.lags.lock().entry(peer).or_default().entry(keyspace).or_default());
    }

    fn unsound(&self, keyspace: KeyspaceId, peer: NodeId) -> ReplicaStates {
        let candidates = || {
            let shared = self.cluster.shared_vnodes(keyspace, peer);
            let Some(mut unsound) = self.own_unsound(keyspace) else { return shared.to_vec() };
            unsound.retain(|vnode| shared.binary_search(vnode).is_ok());
            unsound
        };
        self.rebuild_state.unsound(keyspace, candidates, false)
    }

    /// The local vnodes that are not intact; `None` until the journal has the present placement.
    fn own_unsound(&self, id: KeyspaceId) -> Option<Vec<VnodeId>> {
        let (mut keyspaces, catalog) = (self.keyspaces.lock(), self.cluster.catalog());
        let Keyspace { placement, own, unsound, .. } = keyspaces.get_mut(&id)?;
        if !Arc::ptr_eq(placement.as_ref()?, &catalog.keyspace(id)?.placement) {
            return None;
        }
        let version = self.store.states_version(id)?;
        unsound.take_if(|(known, _)| *known != version);
        Some(unsound.get_or_insert_with(|| (version, self.store.unsound(id, own))).1.clone())
    }

    /// Brings a keyspace's journal up to date, at least for the vnodes shared with `peer`, and uses it.
    fn updated<T>(
        &self,
        id: KeyspaceId,
        peer: Option<NodeId>,
        then: impl FnOnce(&mut Reports, &KeyspaceView) -> T,
    ) -> Option<T> {
        let mut keyspaces = self.keyspaces.lock();
        let (me, is_informed) = (self.env.id(), self.cluster.is_informed());
        let catalog = self.cluster.catalog_snapshot();
        keyspaces.retain(|id, _| catalog.keyspace(*id).is_some());
        let view = catalog.keyspace(id)?;
        let new = || Keyspace {
            reports: Reports::new(me, self.env.random()),
            placement: None,
            own: Vec::new(),
            updated: None,
            unsound: None,
        };
        let Keyspace { reports, placement, own, updated, unsound } =
            keyspaces.entry(id).or_insert_with(new);
        let before = placement.replace(Arc::clone(&view.placement));
        let has_moved = before.is_none_or(|it| !Arc::ptr_eq(&it, &view.placement));
        if has_moved {
            (*own, *updated, *unsound) = (view.placement.vnodes_of(me).collect(), None, None);
            reports.retain_peers(&|peer| view.shared.with(peer).is_some());
        }
        // While vnodes move, whether one counts also depends on what this node knows of the layout.
        let is_steady = is_informed && view.is_settled();
        let changes = is_steady.then(|| self.store.changed_vnodes(id, *updated).ok()).flatten();
        *updated = changes.as_ref().map(|it| it.position);
        let mut listed = changes.and_then(|it| it.vnodes);
        listed.iter_mut().for_each(|listed| listed.retain(|it| own.binary_search(it).is_ok()));
        let shared = peer.filter(|_| !has_moved && !is_steady).and_then(|it| view.shared.with(it));
        let vnodes = listed.as_deref().or(shared.map(|it| &it[..])).unwrap_or(&own[..]);
        if has_moved || !vnodes.is_empty() {
            let vnodes = vnodes.iter().map(|it| self.own_vnode(view, *it, is_informed));
            let changed = reports.update(has_moved, vnodes.collect());
            let has_changes = |peer: &NodeId| {
                changed.iter().any(|it| view.placement.replicas(*it).contains(*peer))
            };
            self.tell_stale(id, view.shared.peers().filter(has_changes).collect(), false);
        }
        Some(then(reports, view))
    }

    /// As in a request, the replica's state is read before the clock, and its fence after it.
    fn own_vnode(&self, view: &KeyspaceView, vnode: VnodeId, is_informed: bool) -> OwnVnode {
        let (id, dc, replicas) = (view.def.id, self.env.dc(), view.placement.replicas(vnode));
        let is_readable = || self.store.standing(id, vnode).answers(ReadClass::Local);
        let (was_readable, clock) = (is_readable(), self.store.clock(id, vnode));
        let is_sealed = self.store.gate(id, vnode).is_some()
            && self.replica.check_epoch(id, vnode, replicas.epochs(Reach::Held).of(dc)).is_err();
        let counts = is_informed && was_readable && is_readable() && !is_sealed;
        let quorum = u8::try_from(replicas.in_dc(dc).len() / 2 + 1).unwrap_or(u8::MAX);
        OwnVnode { vnode, clock, quorum: if counts { quorum } else { 0 } }
    }
}

spawner!(Reporter);
