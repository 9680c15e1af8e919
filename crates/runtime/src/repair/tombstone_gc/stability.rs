//! Requests and serves stability reports.

use std::sync::Arc;

use meridian_node::limits::FORGETTING_ROUND;
use meridian_repair::message::{RepairReply, RepairRequest, ToldEvidence};
use meridian_types::{KeyspaceId, NodeId, VnodeId};

use super::{TELL_TIMEOUT_MS, TombstoneGc};
use crate::cluster::ClusterView;
use crate::net::Rpc;

/// A peer's stability report, if it comes from the peer's known incarnation.
pub(crate) async fn ask_stability(
    cluster: &ClusterView,
    rpc: &Arc<Rpc>,
    peer: NodeId,
    keyspace: KeyspaceId,
    vnodes: Vec<VnodeId>,
) -> Option<ToldEvidence> {
    let layout = cluster.layout_of(keyspace)?;
    ask_evidence(rpc, peer, RepairRequest::Evidence { keyspace, layout, vnodes }).await
}

pub(super) async fn ask_evidence(
    rpc: &Rpc,
    peer: NodeId,
    ask: RepairRequest,
) -> Option<ToldEvidence> {
    let reply = rpc.ask_repair(peer, ask, TELL_TIMEOUT_MS).await?;
    let RepairReply::Evidence(told) = reply else { return None };
    (rpc.incarnation_of(peer) == Some(told.incarnation)).then_some(told)
}

impl TombstoneGc {
    /// Reports the time before which this node holds no undelivered write.
    pub(crate) fn report_pending(&self) -> RepairReply {
        match self.env.clock().is_confirmed() {
            true => RepairReply::PendingSince(self.floor.since()),
            false => RepairReply::Refused("the node's clock is not confirmed yet".to_owned()),
        }
    }

    /// Reports on at most as many vnodes as a peer requests at once.
    pub(crate) fn report_stability(&self, keyspace: KeyspaceId, vnodes: &[VnodeId]) -> RepairReply {
        if !self.env.clock().is_confirmed() {
            return RepairReply::Refused("the node's clock is not confirmed yet".to_owned());
        }
        let vnodes = &vnodes[..vnodes.len().min(FORGETTING_ROUND)];
        let Some(layout) = self.cluster.layout_of(keyspace) else {
            return RepairReply::Refused(format!(
                "keyspace {keyspace} is not yet known to this node"
            ));
        };
        let view = self.cluster.catalog();
        let known = view.keyspace(keyspace);
        let holds = |vnode: &VnodeId| known.is_some_and(|it| it.is_owner(*vnode, self.env.id()));
        let (held, parted): (Vec<_>, Vec<_>) = vnodes.iter().copied().partition(holds);
        let now = self.env.wall();
        let said = self.store.evidence(keyspace, &held, now).and_then(|mut said| {
            said.extend(self.store.parting_evidence(keyspace, &parted, now)?);
            Ok(said)
        });
        match said {
            Ok(vnodes) => {
                let incarnation = self.store.actor().incarnation;
                RepairReply::Evidence(ToldEvidence { incarnation, layout, vnodes })
            }
            Err(error) => self.health.refuse_repair(&error),
        }
    }
}
