//! Determines which local vnodes need a rebuild, and what each one is missing.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::{ArcSwap, Guard};
use meridian_crdt::VnodeClock;
use meridian_node::layouts::MovesEvent;
use meridian_node::{Lack, Outlook, RebuildEvent};
use meridian_repair::message::{ReplicaStates, StatesVersion};
use meridian_store::{EndedPull, OtherReplicas, Progress, Store, StoreError};
use meridian_types::{KeyspaceId, Millis, NodeId, PeerStanding, VnodeId, VnodeKind};

use super::in_order::InOrder;
use crate::cluster::{ClusterView, KeyspaceView};
use crate::env::{Env, Health};
use crate::replica::Replica;

/// What vnodes of one keyspace lack.
pub(crate) type Lacks = Vec<(VnodeId, Option<Lack>)>;

/// Tracks which local vnodes may have lost data, and reports them to the control plane.
pub(crate) struct RebuildState {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) health: Arc<Health>,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) replica: Arc<Replica>,
    /// Orders the reports, so that the control plane receives the latest state last.
    pub(crate) reports: InOrder,
    /// The rebuild status that the control plane published last.
    pub(crate) status: ArcSwap<Outlook>,
    /// When the data directory was first used, if that could be recorded.
    pub(crate) disk_began: Option<Millis>,
    /// A random number for this run of the node.
    pub(crate) process: u64,
    /// How often the replica states have been read for a peer.
    pub(crate) readings: AtomicU64,
}

impl RebuildState {
    /// Assesses every local vnode, finishes the rebuilds of those without other replicas, and
    /// publishes how many remain.
    ///
    /// # Errors
    /// The store failed. The node must not serve requests.
    pub(crate) fn judge_all(&self) -> Result<BTreeMap<KeyspaceId, Lacks>, StoreError> {
        let view = self.cluster.catalog();
        let keyspaces = view.keyspaces().map(|keyspace| keyspace.def.id);
        let lacks = keyspaces.map(|keyspace| Ok((keyspace, self.judge(keyspace)?)));
        let lacks: BTreeMap<KeyspaceId, Lacks> = lacks.collect::<Result<_, StoreError>>()?;
        let vnodes = lacks.values().map(Vec::len).sum();
        self.set_status(Outlook { vnodes, ..Outlook::default() });
        Ok(lacks)
    }

    /// Assesses the local vnodes of a keyspace, and returns those that need recovery.
    fn judge(&self, keyspace: KeyspaceId) -> Result<Lacks, StoreError> {
        let mut lacks = self.judge_some(keyspace, &self.cluster.own_vnodes(keyspace))?;
        lacks.retain(|(_, lack)| lack.is_some());
        Ok(lacks)
    }

    /// Assesses some vnodes, and returns what each needs.
    pub(crate) fn judge_some(
        &self,
        keyspace: KeyspaceId,
        vnodes: &[VnodeId],
    ) -> Result<Lacks, StoreError> {
        let judge = |vnode: VnodeId| {
            let others = self.other_replicas(keyspace, vnode);
            let mut progress = self.store.judge(keyspace, vnode, &others)?;
            if progress.through && others.all.is_empty() {
                progress = self.store.end_rebuild(keyspace, vnode, &others)?;
            }
            Ok((vnode, self.lack(keyspace, vnode, progress)))
        };
        vnodes.iter().map(|vnode| judge(*vnode)).collect()
    }

    /// Assesses the vnodes that this node has acquired since startup, and stops recovering those
    /// that it no longer owns.
    ///
    /// # Errors
    /// The store failed. Some vnodes may have been assessed.
    pub(crate) fn judge_taken_over(&self, keyspace: KeyspaceId) -> Result<(), StoreError> {
        let view = self.cluster.catalog();
        let vnodes = view.keyspace(keyspace).map(|it| it.placement.vnode_count().vnodes());
        let vnodes: Vec<VnodeId> = vnodes.into_iter().flatten().collect();
        let unsound = self.store.unsound(keyspace, &vnodes);
        let own = unsound.iter().copied().filter(|vnode| self.rebuilds(keyspace, *vnode));
        self.judge_some(keyspace, &own.collect::<Vec<_>>())?;
        self.report_missing(keyspace, &unsound);
        Ok(())
    }

    /// Assesses the keyspaces that have waited to learn whether the datacenter is new.
    pub(crate) fn judge_after_founding(&self) {
        if !self.cluster.has_seen_founding() {
            return;
        }
        for keyspace in self.cluster.catalog().keyspaces().filter(|it| self.awaits_founding(it)) {
            self.health.check(self.judge_taken_over(keyspace.def.id));
        }
    }

    /// Whether this node must rebuild a vnode itself: it owns the vnode and is not receiving it by
    /// migration.
    fn rebuilds(&self, keyspace: KeyspaceId, vnode: VnodeId) -> bool {
        let view = self.cluster.catalog();
        view.keyspace(keyspace).is_some_and(|it| it.is_owner(vnode, self.env.id()))
            && !self.replica.is_joining(keyspace, vnode)
    }

    pub(super) fn other_replicas(&self, keyspace: KeyspaceId, vnode: VnodeId) -> OtherReplicas {
        let view = self.cluster.catalog();
        let Some(keyspace) = view.keyspace(keyspace) else { return OtherReplicas::default() };
        let replicas = keyspace.placement.replicas(vnode);
        let is_other = |node: &NodeId| *node != self.env.id() && !keyspace.is_gone(*node);
        OtherReplicas {
            may_have_had_data: self.may_have_had_data(keyspace),
            local: replicas.in_dc(self.env.dc()).iter().copied().filter(is_other).collect(),
            all: replicas.all().iter().copied().filter(is_other).collect(),
        }
    }

    /// Whether the keyspace may be older than this node's disk.
    fn may_have_had_data(&self, keyspace: &KeyspaceView) -> bool {
        match keyspace.def.version.stamp.millis() {
            Millis(0) => self.awaits_founding(keyspace) && !self.cluster.has_seen_founding(),
            created => self.disk_began.is_some_and(|disk| created < disk),
        }
    }

    /// An initial keyspace has no time of creation. Where its replicas are not all the nodes, the
    /// others may know that the cluster is not new.
    fn awaits_founding(&self, keyspace: &KeyspaceView) -> bool {
        let replicas = keyspace.placement.replicas(VnodeId(0)).all().len();
        keyspace.def.version.stamp.millis() == Millis(0)
            && replicas < self.cluster.topology().nodes().len()
    }

    /// The states of the vnodes that are not intact, for a peer. With `losses`, also of those that
    /// have ever lost data. `vnodes` chooses those to look at.
    pub(super) fn unsound(
        &self,
        keyspace: KeyspaceId,
        vnodes: impl FnOnce() -> Vec<VnodeId>,
        losses: bool,
    ) -> ReplicaStates {
        // The version comes first, so a higher one includes every change that preceded a lower one.
        let version = StatesVersion {
            process: self.process,
            sequence: self.readings.fetch_add(1, Ordering::SeqCst),
        };
        let vnodes = &vnodes()[..];
        let unsound = (!losses).then(|| self.store.unsound(keyspace, vnodes));
        let looked_at = unsound.as_deref().unwrap_or(vnodes).iter().copied();
        let told = looked_at.map(|vnode| (vnode, self.store.peer_standing(keyspace, vnode)));
        let vnodes = told.filter(|(_, standing)| *standing != PeerStanding::SOUND).collect();
        ReplicaStates { vnodes, version }
    }

    /// Whether a migration has yet to fill the vnode.
    pub(crate) fn is_arriving(&self, keyspace: KeyspaceId, vnode: VnodeId) -> bool {
        self.store.standing(keyspace, vnode).kind().is_unproven()
            && self.replica.is_joining(keyspace, vnode)
    }

    /// Whether the rebuilds of these vnodes have pulled from a peer before. That brought the receipts
    /// of the writes from before the loss, and this replica has its own for the later ones.
    pub(super) fn has_receipts_of<'a>(
        &self,
        peer: NodeId,
        keyspace: KeyspaceId,
        mut vnodes: impl Iterator<Item = &'a VnodeId>,
    ) -> bool {
        // The previous owners of a moving vnode go on acknowledging writes.
        vnodes.all(|&vnode| {
            !self.replica.is_joining(keyspace, vnode)
                && self.store.state(keyspace, vnode).pulled.contains_key(&peer)
        })
    }

    /// Finishes a pull: joins the peer's clock, and counts the pull towards a rebuild.
    pub(super) fn pull_ended(
        &self,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        pull: &EndedPull,
        clock: &VnodeClock,
    ) -> Result<(), StoreError> {
        let kind = self.store.standing(keyspace, vnode).kind();
        if pull.full || kind.is_unproven() {
            self.store.note_copied(keyspace, vnode, clock)?;
        }
        if kind == VnodeKind::Sound || self.replica.is_joining(keyspace, vnode) {
            return self.store.join_clock(keyspace, vnode, clock);
        }
        let others = self.other_replicas(keyspace, vnode);
        self.store.pull_ended(keyspace, vnode, pull, clock, &others)?;
        self.report_missing(keyspace, &[vnode]);
        Ok(())
    }

    fn lack(&self, keyspace: KeyspaceId, vnode: VnodeId, progress: Progress) -> Option<Lack> {
        let Progress { kind, mut todo, unheard, through, .. } = progress;
        let comparable = match kind {
            VnodeKind::Sound => return None,
            VnodeKind::Suspect => true,
            VnodeKind::Fresh => self.store.clock(keyspace, vnode).is_empty(),
            VnodeKind::Rebuilding => false,
        };
        // Any peer may report a loss, which restarts the pulls from all others, so it pays to hear
        // from all first. A vnode with rows does not wait, because some may have to be removed.
        if comparable && !unheard.is_empty() {
            todo = unheard;
        }
        let is_stuck = todo.is_empty() && !through;
        let others = is_stuck.then(|| self.other_replicas(keyspace, vnode).all);
        let again = others.into_iter().flatten().collect();
        let todo = todo.into_iter().collect();
        Some(Lack { todo, full: kind.is_unproven(), comparable, through, again })
    }

    /// Reports to the control plane what the vnodes still need after a change.
    pub(crate) fn report_missing(&self, keyspace: KeyspaceId, vnodes: &[VnodeId]) {
        // The flag says whether the vnode was assessed. One that has left or is still arriving
        // needs nothing, but is not intact either.
        let lack = |vnode: &VnodeId| {
            if !self.rebuilds(keyspace, *vnode) {
                return Some(((*vnode, None), false));
            }
            let others = self.other_replicas(keyspace, *vnode);
            let progress = self.health.check(self.store.progress(keyspace, *vnode, &others))?;
            Some(((*vnode, self.lack(keyspace, *vnode, progress)), true))
        };
        let has_changed = self.cluster.has_changed(keyspace);
        self.reports.tell(
            || vnodes.iter().filter_map(lack).collect(),
            |vnodes: Vec<_>| {
                // Migrations wait for this event.
                let is_good = |it: &&((VnodeId, Option<Lack>), bool)| it.1 && it.0.1.is_none();
                let good = vnodes.iter().filter(is_good).filter(|_| has_changed);
                let made_good =
                    |it: &((VnodeId, _), _)| MovesEvent::MadeGood { place: (keyspace, it.0.0) };
                self.env.control().tell_moves(good.map(made_good));
                let vnodes = vnodes.into_iter().map(|(lack, _)| lack).collect();
                self.env.control().tell_rebuild(RebuildEvent::Judged { keyspace, vnodes });
            },
        );
    }

    /// The rebuild status as the control plane last published it.
    pub(crate) fn status(&self) -> Guard<Arc<Outlook>> {
        self.status.load()
    }

    pub(crate) fn set_status(&self, status: Outlook) {
        self.status.store(Arc::new(status));
    }
}
