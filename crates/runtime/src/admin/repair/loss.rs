//! `repair accept-loss`: the operator accepts that unrecoverable data is lost.

use std::sync::Arc;

use meridian_node::layouts::MovesEvent;
use meridian_service::{AcceptLoss, Effect, Outcome, RequestError};
use meridian_store::StoreError;
use meridian_types::{KeyspaceId, VnodeId};

use super::RepairAdmin;
use crate::env::{Spawner, invalid};

impl RepairAdmin {
    /// Serves reads of these vnodes from their current data from now on. The decision is durable on
    /// return.
    pub(crate) async fn accept_loss(
        self: &Arc<Self>,
        accept: AcceptLoss,
    ) -> Result<Outcome, RequestError> {
        let (keyspace, own) = self.vnodes_meant(&accept)?;
        let (joining, held): (Vec<_>, Vec<_>) =
            own.into_iter().partition(|vnode| self.replica.is_joining(keyspace, *vnode));
        let taken = self.accept_partial_vnodes(keyspace, joining).await;
        let vnodes = self.store.unsound(keyspace, &held);
        let unsound = vnodes.len() as u64 + taken;
        let accepted = self.try_off_thread(move |this| {
            // Backups must learn of the loss before they can read what is left.
            let is_unproven =
                |it: &VnodeId| this.store.standing(keyspace, *it).kind().is_unproven();
            if taken > 0 || vnodes.iter().any(is_unproven) {
                this.store.record_accepted_loss(keyspace, this.env.wall())?;
            }
            this.store.accept_loss(keyspace, &vnodes)?;
            this.rebuild_state.judge_some(keyspace, &vnodes)?;
            this.rebuild_state.report_missing(keyspace, &vnodes);
            Ok::<_, StoreError>(())
        });
        accepted.await.map_err(|why| RequestError::Storage { why, effect: Effect::Unknown })?;
        tracing::warn!(keyspace = accept.keyspace, vnodes = unsound, "accepted possible data loss");
        Ok(Outcome::LossAccepted { vnodes: unsound })
    }

    /// Takes over vnodes although too few previous owners remain. Pulls from the remaining owners
    /// continue. Returns the number of such vnodes.
    async fn accept_partial_vnodes(&self, keyspace: KeyspaceId, joining: Vec<VnodeId>) -> u64 {
        let lost =
            async || self.migration.own_report(keyspace).await.map_or(0, |report| report.lost);
        let before = if joining.is_empty() { 0 } else { lost().await };
        if before == 0 {
            return 0;
        }
        let accepted = |vnode| MovesEvent::LossAccepted { place: (keyspace, vnode) };
        self.env.control().tell_moves(joining.into_iter().map(accepted));
        before.saturating_sub(lost().await) as u64
    }

    /// The requested vnodes, among those that this node owns or is receiving.
    fn vnodes_meant(
        &self,
        accept: &AcceptLoss,
    ) -> Result<(KeyspaceId, Vec<VnodeId>), RequestError> {
        let AcceptLoss { node, keyspace, vnodes } = accept;
        let me = self.cluster.own_name();
        if node != me {
            let why = format!("this node is {me}; send the request directly to {node}");
            return Err(invalid("node", why));
        }
        let view = self.cluster.catalog();
        let Some(known) = view.keyspaces().find(|known| known.def.name == *keyspace) else {
            let why = format!("keyspace `{keyspace}` does not exist");
            return Err(invalid("keyspace", why));
        };
        let id = known.def.id;
        let mut own: Vec<VnodeId> = known.vnodes_of_owner(self.env.id()).collect();
        if let Some(foreign) = vnodes.iter().find(|vnode| !own.contains(vnode)) {
            let why = format!("{me} is not a replica of vnode {foreign} of {keyspace}");
            return Err(invalid("vnodes", why));
        }
        own.retain(|vnode| vnodes.is_empty() || vnodes.contains(vnode));
        Ok((id, own))
    }
}
