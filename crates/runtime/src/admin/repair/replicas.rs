//! Shows what each replica stores for a key.

use bytes::Bytes;
use futures::future::join_all;
use meridian_coordinator::message::{ReadKind, ReplicaReply, ReplicaRequest};
use meridian_crdt::RowVersion;
use meridian_service::{CallContext, Get, Outcome, ReplicaRow, RequestError};
use meridian_topology::Reach;
use meridian_transport::Class;
use meridian_types::{Epoch, NodeId, ReadClass, RowKey, TableName, VnodeId};
use meridian_wire::replica::PeerBody;

use super::RepairAdmin;
use crate::env::{invalid, millis};

/// A replica and its row, or the reason why it did not answer.
pub(super) type ReplicaVersion = (NodeId, Result<RowVersion, String>);

impl RepairAdmin {
    /// Asks every replica of a key for its row, reachable or not.
    pub(crate) async fn replicas(
        &self,
        context: &CallContext,
        get: Get,
    ) -> Result<Outcome, RequestError> {
        let (_, versions) = self.versions(context, &get.table, get.key).await?;
        let row = |(node, version): ReplicaVersion| ReplicaRow {
            node: self.cluster.name_of(node).to_owned(),
            datacenter: self.cluster.dc_name_of(node).to_owned(),
            clock_digest: version.as_ref().ok().map(|version| version.clock.digest()),
            values: version.map(|version| self.resolver.visible_values(&version.row)),
        };
        Ok(Outcome::Replicas(versions.into_iter().map(row).collect()))
    }

    /// A key's vnode, and its row and clock on each replica.
    pub(super) async fn versions(
        &self,
        context: &CallContext,
        table: &TableName,
        key: Bytes,
    ) -> Result<(VnodeId, Vec<ReplicaVersion>), RequestError> {
        self.env.options().limits.check_key(&key)?;
        let table = self.cluster.table(table)?;
        if table.is_typed() {
            let why = "typed tables and tables with sort keys are not supported; read the key at ONE from each node instead";
            return Err(invalid("table", why));
        }
        let row = self.store.row_key(&table.def, key);
        let replicas = table.keyspace.placement.replicas(row.vnode);
        let (epochs, nodes) = (replicas.epochs(Reach::Both), replicas.all());
        let asked = nodes.iter().map(|&node| {
            let dc = self.cluster.topology().dc_of(node).unwrap_or(self.env.dc());
            let version = self.version_at(context, node, row.clone(), epochs.of(dc));
            async move { (node, version.await) }
        });
        Ok((row.vnode, join_all(asked).await))
    }

    async fn version_at(
        &self,
        context: &CallContext,
        node: NodeId,
        row: RowKey,
        epoch: Epoch,
    ) -> Result<RowVersion, String> {
        if node == self.env.id() {
            let read = self.replica.read_as(&row, ReadClass::One, epoch, false, None);
            return read.map(|read| read.version).map_err(|refusal| refusal.to_string());
        }
        let request = ReplicaRequest::Read {
            row,
            kind: ReadKind::Data,
            class: ReadClass::One,
            epoch,
            seen: None,
            is_isolated: false,
            outline: None,
        };
        let body = PeerBody::Request(request);
        let timeout = millis(context.timeout);
        match self.rpc.ask(node, Class::Control, Some(context.id), body, timeout).await {
            Ok(PeerBody::Reply(ReplicaReply::Row(version))) => Ok(version),
            Ok(PeerBody::Reply(ReplicaReply::Refused(refusal))) => Err(refusal.to_string()),
            Ok(_) => Err("unexpected reply".to_owned()),
            Err(lost) => Err(lost.to_string()),
        }
    }
}
