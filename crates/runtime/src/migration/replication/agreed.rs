//! Asks the cluster whether a replication factor may change by one more replica, and answers such
//! requests. [`Agreement`] holds the conditions.

use std::sync::Arc;

use futures::future::{Either, join_all, select};
use meridian_node::layouts::{Agreement, LayoutKnowledge, MovesReply, MovesRequest};
use meridian_node::limits::{COMPARE_TIMEOUT_MS, PULL_BATCH};
use meridian_topology::DcInfo;
use meridian_transport::Class;
use meridian_types::{DcId, Epoch, KeyspaceId, NodeId};
use meridian_wire::replica::PeerBody;

use super::ReplicationFactors;
use crate::cluster::KeyspaceView;
use crate::env::Spawner;

/// The timeout for a node to confirm that it knows the layouts.
pub(super) const KNOWS_TIMEOUT_MS: u64 = 2_000;

/// The timeout for a replica to sync. A repeated request continues with the remaining differences.
const COMPARED_TIMEOUT_MS: u64 = 600_000;

impl ReplicationFactors {
    /// Whether the replication factor may change by one replica.
    pub(super) async fn is_agreed(self: &Arc<Self>, keyspace: &KeyspaceView) -> bool {
        let mut agreement = self.ask_who_knows(keyspace).await;
        if self.may_do_without(keyspace, agreement.pending()) {
            return true;
        }
        let may_fence = self.may_fence(keyspace, agreement.pending());
        while may_fence && agreement.begin_fence() {
            self.ask_pending(&mut agreement, KNOWS_TIMEOUT_MS).await;
        }
        if !agreement.pending().is_empty() {
            let nodes: Vec<&str> =
                agreement.pending().iter().map(|node| self.cluster.name_of(*node)).collect();
            tracing::debug!(
                keyspace = keyspace.def.name,
                ?nodes,
                "the replication factor change is waiting for nodes"
            );
            return false;
        }
        // This node has confirmed too, so a fresh snapshot has the current replicas.
        let (id, view) = (keyspace.def.id, self.cluster.catalog_snapshot());
        let Some(keyspace) = view.keyspace(id) else { return false };
        let is_owner = |node: &NodeId| keyspace.placement.vnodes_of(*node).next().is_some();
        let owners = self.cluster.node_ids().filter(is_owner);
        if agreement.begin_sync(owners.collect()) {
            self.ask_pending(&mut agreement, COMPARED_TIMEOUT_MS).await;
        }
        agreement.is_reached()
    }

    /// The nodes that do not know the keyspace's current layouts yet, or do not respond.
    pub(crate) async fn who_lacks(self: &Arc<Self>, keyspace: &KeyspaceView) -> Vec<NodeId> {
        let pending = self.ask_who_knows(keyspace).await.pending().to_vec();
        let goes_on = self.may_do_without(keyspace, &pending) || self.may_fence(keyspace, &pending);
        if goes_on { Vec::new() } else { pending }
    }

    /// Whether these nodes are down, all but one with their whole datacenter, and each vnode has a
    /// majority without them.
    fn may_fence(&self, keyspace: &KeyspaceView, nodes: &[NodeId]) -> bool {
        let (placement, with_dc) = (&keyspace.placement, self.cluster.nodes_of_down_dcs());
        let has_majority = |vnode| {
            let absent = nodes.iter().filter(|node| keyspace.is_owner(vnode, **node)).count();
            2 * absent < placement.replicas(vnode).len()
        };
        nodes.iter().all(|node| !self.cluster.is_alive(*node))
            && nodes.iter().filter(|node| !with_dc.contains(node)).count() <= 1
            && placement.vnode_count().vnodes().all(has_majority)
    }

    /// Has the replicas outside the `dead` datacenters pull from each other. Returns whether all did in time.
    pub(crate) async fn sync_survivors(
        self: &Arc<Self>,
        keyspace: &KeyspaceView,
        dead: &[DcId],
        timeout_ms: u64,
    ) -> bool {
        if !keyspace.placement.dcs().any(|dc| dead.contains(&dc)) {
            return true;
        }
        let without = Vec::from_iter(self.cluster.down());
        let request = MovesRequest::Compare { keyspace: keyspace.def.id, without };
        let survivors = self.cluster.topology().nodes().iter().filter(|it| !dead.contains(&it.dc));
        let syncs =
            Vec::from_iter(survivors.map(|node| self.is_so(node.id, request.clone(), timeout_ms)));
        let ended = select(join_all(syncs), self.env.sleep(self.env.now().plus(timeout_ms))).await;
        matches!(ended, Either::Left((synced, _)) if !synced.contains(&false))
    }

    /// Whether these nodes are one that is down, and the next step is safe without it.
    fn may_do_without(&self, keyspace: &KeyspaceView, nodes: &[NodeId]) -> bool {
        let latest = self.cluster.own_layouts().1;
        let layout = |dc: DcId| self.cluster.layout_by(&latest, keyspace, dc).ok();
        let others =
            self.cluster.topology().dcs().iter().map(|dc| dc.id).filter(|dc| *dc != self.env.dc());
        let layouts = layout(self.env.dc()).zip(others.map(layout).collect::<Option<Vec<_>>>());
        matches!(nodes, [only] if !self.cluster.is_alive(*only))
            && layouts.is_some_and(|(own, others)| {
                !Agreement::is_needed(&own, others.iter().map(|it| &**it))
            })
    }

    async fn ask_who_knows(self: &Arc<Self>, keyspace: &KeyspaceView) -> Agreement {
        let known = self.cluster.layouts_snapshot();
        let epoch = |dc: &DcInfo| {
            let layout = known.of(dc.id)?.layouts.keyspaces().get(&keyspace.def.id)?;
            Some((dc.id, layout.epoch()))
        };
        let epochs: Vec<(DcId, Epoch)> =
            self.cluster.topology().dcs().iter().filter_map(epoch).collect();
        let nodes = self.cluster.node_ids().collect();
        let mut agreement = Agreement::new(keyspace.def.id, epochs, nodes);
        self.ask_pending(&mut agreement, KNOWS_TIMEOUT_MS).await;
        agreement
    }

    async fn ask_pending(self: &Arc<Self>, agreement: &mut Agreement, timeout_ms: u64) {
        let (request, nodes) = (&agreement.request().clone(), agreement.pending().to_vec());
        let asked = nodes.into_iter().map(|node| async move {
            self.is_so(node, request.clone(), timeout_ms).await.then_some(node)
        });
        for node in join_all(asked).await.into_iter().flatten() {
            agreement.confirm(node, request);
        }
    }

    pub(super) async fn is_so(
        self: &Arc<Self>,
        node: NodeId,
        request: MovesRequest,
        timeout_ms: u64,
    ) -> bool {
        if node == self.env.id() {
            return self.answer_about_replicas(request).await;
        }
        let body = PeerBody::Moves(request);
        let answer = self.rpc.ask(node, Class::Background, None, body, timeout_ms).await;
        matches!(answer, Ok(PeerBody::MovesReply(MovesReply::Taken(true))))
    }

    pub(crate) async fn answer_about_replicas(self: &Arc<Self>, request: MovesRequest) -> bool {
        match request {
            MovesRequest::Knows { keyspace, layouts } => self.knows_layouts(keyspace, &layouts),
            MovesRequest::Fence { node, .. } => self.fence(node),
            MovesRequest::Compare { keyspace, without } => {
                self.has_what_others_have(keyspace, without).await
            }
            _ => false,
        }
    }

    fn knows_layouts(&self, keyspace: KeyspaceId, layouts: &[(DcId, Epoch)]) -> bool {
        let view = self.cluster.catalog();
        let Some(keyspace) = view.keyspace(keyspace) else { return false };
        let knowledge = |keyspace: &KeyspaceView, has_older_requests| LayoutKnowledge {
            expects_change: keyspace.def.wanted.is_some(),
            has_older_requests,
            epochs: keyspace.decided.iter().map(|(dc, layout)| (*dc, layout.epoch())).collect(),
        };
        let in_use = self.cluster.views_in_use(keyspace.def.id);
        let has_older_requests = in_use.iter().any(|it| !knowledge(it, false).covers(layouts));
        knowledge(keyspace, has_older_requests).covers(layouts)
    }

    /// Pulls everything that the other replicas hold now, and syncs it to disk.
    async fn has_what_others_have(
        self: &Arc<Self>,
        keyspace: KeyspaceId,
        without: Vec<NodeId>,
    ) -> bool {
        let view = self.cluster.catalog_snapshot();
        let Some(shared) = view.keyspace(keyspace).map(|it| Arc::clone(&it.shared)) else {
            return false;
        };
        for peer in shared.peers().filter(|peer| !without.contains(peer)) {
            let compared =
                self.anti_entropy.compare(peer, keyspace, false, COMPARE_TIMEOUT_MS).await;
            let Some(compared) = compared else { return false };
            for vnodes in compared.differing().chunks(PULL_BATCH) {
                if let Err(error) = self.anti_entropy.pull_many(peer, keyspace, vnodes).await {
                    tracing::debug!(
                        peer = self.cluster.name_of(peer), %error,
                        "cannot sync with a replica before changing the replication factor"
                    );
                    return false;
                }
            }
        }
        self.health.check_job(self.off_thread(|this| this.store.sync()).await).is_some()
    }
}
