//! Divides the pulls from other datacenters among the replicas of this one, so that a row crosses once.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::join_all;
use meridian_node::{AntiEntropyEvent, NodeEvent};
use meridian_repair::Claims;
use meridian_repair::message::{RepairReply, RepairRequest};
use meridian_transport::Class;
use meridian_types::{KeyspaceId, NodeId, VnodeId};
use meridian_wire::replica::PeerBody;
use parking_lot::Mutex;

use crate::cluster::ClusterView;
use crate::env::{ControlEvent, Env};
use crate::net::Rpc;

/// A neighbour that takes longer to answer is left out.
const CLAIM_TIMEOUT_MS: u64 = 2_000;

/// This node's claims, and the exchange of them.
pub(crate) struct Neighbours {
    pub(crate) env: Arc<Env>,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) rpc: Arc<Rpc>,
    pub(crate) claims: Mutex<Claims>,
}

/// The vnodes that this node pulls for its datacenter, until it drops this.
pub(crate) struct Turn<'a> {
    owner: &'a Neighbours,
    keyspace: KeyspaceId,
    pub(crate) vnodes: Vec<VnodeId>,
    /// The neighbours that have answered, each with its share of the wanted vnodes.
    pub(crate) neighbours: Vec<(NodeId, Vec<VnodeId>)>,
}

impl Neighbours {
    /// Claims those of some vnodes that no neighbour is pulling.
    pub(crate) async fn claim(&self, keyspace: KeyspaceId, vnodes: &[VnodeId]) -> Turn<'_> {
        let mut turn =
            Turn { owner: self, keyspace, vnodes: vnodes.into(), neighbours: Vec::new() };
        let shares = self.shares(keyspace, vnodes);
        self.claims.lock().claim(keyspace, vnodes);
        let replies = shares.iter().map(|(node, vnodes)| {
            let body = PeerBody::Repair(RepairRequest::Claim { keyspace, vnodes: vnodes.clone() });
            self.rpc.ask_now(*node, Class::Background, None, body, CLAIM_TIMEOUT_MS)
        });
        let replies = join_all(Vec::from_iter(replies)).await;
        let (mut claims, now) = (self.claims.lock(), self.env.now());
        for (share, reply) in shares.into_iter().zip(replies) {
            if let Ok(PeerBody::RepairReply(RepairReply::Claimed(theirs))) = reply {
                claims.release(keyspace, &theirs);
                turn.neighbours.push(share);
            }
        }
        turn.vnodes.retain(|vnode| claims.confirm((keyspace, *vnode), now));
        turn
    }

    fn shares(&self, keyspace: KeyspaceId, vnodes: &[VnodeId]) -> BTreeMap<NodeId, Vec<VnodeId>> {
        let (cluster, catalog) = (&self.cluster, self.cluster.catalog());
        let Some(view) = catalog.keyspace(keyspace) else {
            return BTreeMap::new();
        };
        let share = |node| {
            let shared = vnodes.iter().filter(|it| view.placement.replicas(**it).contains(node));
            Some((node, Vec::from_iter(shared.copied()))).filter(|it| !it.1.is_empty())
        };
        let near = view.shared.peers().filter(|it| cluster.is_near(*it) && cluster.is_alive(*it));
        near.filter_map(share).collect()
    }

    /// Answers a neighbour's claim.
    pub(crate) fn defend(
        &self,
        from: NodeId,
        keyspace: KeyspaceId,
        mut vnodes: Vec<VnodeId>,
    ) -> RepairReply {
        let (mut claims, now) = (self.claims.lock(), self.env.now());
        vnodes.retain(|vnode| claims.defend((keyspace, *vnode), from < self.env.id(), now));
        RepairReply::Claimed(vnodes)
    }

    pub(super) fn page_arrived(&self, from: NodeId) {
        if !self.cluster.is_near(from) {
            self.claims.lock().page_arrived(self.env.now());
        }
    }
}

impl Turn<'_> {
    /// Makes the neighbours pull what this node has fetched.
    pub(super) fn announce(&self) {
        for &(peer, _) in &self.neighbours {
            let gap = AntiEntropyEvent::HintsGivenUp { peer, keyspace: Some(self.keyspace) };
            self.owner.env.control().tell(ControlEvent::Node(NodeEvent::AntiEntropy(gap)));
        }
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.owner.claims.lock().release(self.keyspace, &self.vnodes);
    }
}
