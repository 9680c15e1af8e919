//! What must be so before the number of replicas changes once more, in this order:
//!
//! 1. every node of the cluster knows who holds the keyspace now, and no request of it goes by what was
//!    before: so nobody counts majorities of two steps ago;
//! 2. replicas have compared what they have since: what was acknowledged by a majority of before is with all.
//!
//! A node that is away may know something older, so it is waited for. That is why a datacenter that is cut off
//! changes no number of replicas.

use std::sync::Arc;

use futures::future::join_all;
use meridian_node::layouts::{MovesReply, MovesRequest};
use meridian_node::limits::{COMPARE_TIMEOUT_MS, PULL_BATCH};
use meridian_topology::{DcInfo, Placement};
use meridian_transport::Class;
use meridian_types::{DcId, Epoch, KeyspaceId, NodeId};
use meridian_wire::replica::PeerBody;

use super::ReplicationFactors;
use crate::cluster::KeyspaceView;
use crate::env::Spawner;

/// How long a node may take to say what it knows.
const KNOWS_TIMEOUT_MS: u64 = 2_000;

/// How long one may take to bring what it lacks. It goes on with what is left when it is asked again.
const COMPARED_TIMEOUT_MS: u64 = 600_000;

impl ReplicationFactors {
    /// Whether the number of replicas may change.
    pub(super) async fn is_agreed(self: &Arc<Self>, keyspace: &KeyspaceView) -> bool {
        let lacking = self.who_lacks(keyspace).await;
        if !lacking.is_empty() {
            let nodes: Vec<&str> =
                lacking.into_iter().map(|node| self.cluster.name_of(node)).collect();
            tracing::debug!(
                keyspace = keyspace.def.name,
                ?nodes,
                "the replication factor change is waiting for nodes"
            );
            return false;
        }
        // This node is one of those that know, by now.
        let (id, view) = (keyspace.def.id, self.cluster.catalog_snapshot());
        let Some(keyspace) = view.keyspace(id) else { return false };
        let is_owner = |node: &NodeId| keyspace.placement.vnodes_of(*node).next().is_some();
        let owners = self.cluster.topology().nodes().iter().map(|node| node.id).filter(is_owner);
        let compared = owners.map(|node| async move {
            let request = MovesRequest::Compare { keyspace: id };
            self.is_so(node, request, COMPARED_TIMEOUT_MS).await
        });
        join_all(compared).await.into_iter().all(|compared| compared)
    }

    /// The nodes that do not know yet who holds a keyspace, or do not answer.
    pub(crate) async fn who_lacks(self: &Arc<Self>, keyspace: &KeyspaceView) -> Vec<NodeId> {
        let known = self.cluster.layouts_snapshot();
        let epoch = |dc: &DcInfo| {
            let layout = known.of(dc.id)?.layouts.keyspaces().get(&keyspace.def.id)?;
            Some((dc.id, layout.epoch()))
        };
        let epochs: Vec<(DcId, Epoch)> =
            self.cluster.topology().dcs().iter().filter_map(epoch).collect();
        let asked = self.cluster.topology().nodes().iter().map(|node| {
            let (keyspace, layouts) = (keyspace.def.id, epochs.clone());
            async move {
                let request = MovesRequest::Knows { keyspace, layouts };
                (node.id, self.is_so(node.id, request, KNOWS_TIMEOUT_MS).await)
            }
        });
        let answers = join_all(asked).await.into_iter();
        answers.filter(|(_, knows)| !knows).map(|(node, _)| node).collect()
    }

    async fn is_so(self: &Arc<Self>, node: NodeId, request: MovesRequest, timeout_ms: u64) -> bool {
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
            MovesRequest::Compare { keyspace } => self.has_what_others_have(keyspace).await,
            _ => false,
        }
    }

    fn knows_layouts(&self, keyspace: KeyspaceId, layouts: &[(DcId, Epoch)]) -> bool {
        let view = self.cluster.catalog();
        let Some(keyspace) = view.keyspace(keyspace) else { return false };
        // Its requests are tried again from then on if they meet other owners.
        let is_warned = keyspace.def.wanted.is_some();
        let epoch = |dc| keyspace.decided.get(dc).map_or(Placement::INITIAL_EPOCH, |it| it.epoch());
        is_warned
            && layouts.iter().all(|(dc, wanted)| epoch(dc) >= *wanted)
            && self.cluster.is_only_placement(keyspace)
    }

    /// Brings whatever the other replicas have by now, durably.
    async fn has_what_others_have(self: &Arc<Self>, keyspace: KeyspaceId) -> bool {
        let view = self.cluster.catalog_snapshot();
        let Some(shared) = view.keyspace(keyspace).map(|it| Arc::clone(&it.shared)) else {
            return false;
        };
        for peer in shared.peers() {
            let compared =
                self.anti_entropy.compare(peer, keyspace, (false, false), COMPARE_TIMEOUT_MS).await;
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
        match self.off_thread(|this| this.store.sync()).await {
            Ok(Ok(())) => true,
            Ok(Err(error)) => {
                self.health.note_storage_error(&error);
                false
            }
            Err(_aborted) => false,
        }
    }
}
