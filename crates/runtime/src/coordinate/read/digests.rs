//! Checks a row that the coordinator already has against the digests of its replicas.

use bytes::Bytes;
use futures::stream::{FuturesUnordered, StreamExt};
use meridian_coordinator::message::{ReadKind, ReplicaReply, ReplicaRequest};
use meridian_service::CallContext;
use meridian_transport::Class;
use meridian_types::{ConsistencyLevel, Epoch, NodeId, ReadClass, RowKey};
use meridian_wire::replica::PeerBody;

use super::ReadCoordinator;
use crate::cluster::TableRef;
use crate::env::millis;
use crate::replica::Reading;

impl ReadCoordinator {
    /// Whether each replica that a read at `level` would ask first holds a row with this digest.
    /// That read would then return the row, and repair nothing.
    pub(crate) async fn all_hold(
        &self,
        call: &CallContext,
        table: &TableRef,
        key: &Bytes,
        level: ConsistencyLevel,
        digest: u128,
    ) -> bool {
        let row = self.store.row_key(&table.def, key.clone());
        let Ok(plan) = self.plan_read(table, row.vnode, level) else { return false };
        if plan.contacts == 0 || self.rpc.check_room().is_err() {
            return false;
        }
        let mut digests = FuturesUnordered::new();
        for replica in plan.contacts() {
            let epoch = plan.epochs.of(plan.tally.dcs()[usize::from(replica.dc)].dc);
            digests.push(self.digest_at(call, replica.node, &row, ReadClass::of(level), epoch));
        }
        while let Some(theirs) = digests.next().await {
            if theirs != Some(digest) {
                return false;
            }
        }
        true
    }

    async fn digest_at(
        &self,
        call: &CallContext,
        node: NodeId,
        row: &RowKey,
        class: ReadClass,
        epoch: Epoch,
    ) -> Option<u128> {
        if node == self.env.id() {
            let Reading { version, unsettled } =
                self.replica.read_as(row, class, epoch, false, None).ok()?;
            if let Some(commit) = unsettled {
                self.replica.committed(&commit).await.ok()?;
            }
            return Some(version.row.digest());
        }
        let (row, kind) = (row.clone(), ReadKind::Digest);
        let body = PeerBody::Request(ReplicaRequest::Read {
            row,
            kind,
            class,
            epoch,
            seen: None,
            is_isolated: false,
            outline: None,
        });
        let timeout = millis(call.timeout);
        let reply = Box::pin(self.rpc.ask(node, Class::Foreground, Some(call.id), body, timeout));
        match self.rpc.unless_silent(node, reply).await? {
            Ok(PeerBody::Reply(ReplicaReply::Digest(digest))) => Some(digest),
            Ok(_) | Err(_) => None,
        }
    }
}
