//! Shows what each replica stores for a key.

use std::sync::Arc;

use futures::future::join_all;
use meridian_coordinator::message::{ReadKind, ReplicaReply, ReplicaRequest};
use meridian_crdt::RowVersion;
use meridian_service::{CallContext, Get, Outcome, ReplicaRow, RequestError};
use meridian_topology::Reach;
use meridian_transport::Class;
use meridian_types::{Epoch, NodeId, ReadClass, RowKey};
use meridian_wire::replica::PeerBody;

use super::RepairAdmin;
use crate::env::millis;

impl RepairAdmin {
    /// Asks every replica of a key for its row, reachable or not.
    pub(crate) async fn replicas(
        self: &Arc<Self>,
        context: &CallContext,
        get: Get,
    ) -> Result<Outcome, RequestError> {
        self.env.options().limits.check_key(&get.key)?;
        let table = self.cluster.table(&get.table)?;
        if table.is_typed() {
            let why = "typed tables are not supported; read the key at ONE from each node instead"
                .to_owned();
            return Err(RequestError::InvalidArgument { what: "table", why });
        }
        let row = self.store.row_key(&table.def, get.key);
        let replicas = table.keyspace.placement.replicas(row.vnode);
        let (epochs, nodes) = (replicas.epochs(Reach::Both), replicas.all());
        let asked = nodes.iter().map(|&node| {
            let dc = self.cluster.topology().dc_of(node).unwrap_or(self.env.dc());
            self.replica_row(context, node, row.clone(), epochs.of(dc))
        });
        Ok(Outcome::Replicas(join_all(asked).await))
    }

    async fn replica_row(
        self: &Arc<Self>,
        context: &CallContext,
        node: NodeId,
        row: RowKey,
        epoch: Epoch,
    ) -> ReplicaRow {
        let version = self.version_at(context, node, row, epoch).await;
        let clock_digest = version.as_ref().ok().map(|version| version.clock.digest());
        ReplicaRow {
            node: self.cluster.name_of(node).to_owned(),
            datacenter: self.cluster.dc_name_of(node).to_owned(),
            values: version.map(|version| self.resolver.visible_values(&version.row)),
            clock_digest,
        }
    }

    async fn version_at(
        self: &Arc<Self>,
        context: &CallContext,
        node: NodeId,
        row: RowKey,
        epoch: Epoch,
    ) -> Result<RowVersion, String> {
        if node == self.env.id() {
            let read = self.replica.read_as(&row, ReadClass::One, epoch, false);
            return read.map(|read| read.version).map_err(|refusal| refusal.to_string());
        }
        let request = ReplicaRequest::Read {
            row,
            kind: ReadKind::Data,
            class: ReadClass::One,
            epoch,
            seen: None,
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
