//! Copies discarded writes into a backup, and from there to the replicas of their rows.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use meridian_coordinator::WritePlan;
use meridian_crdt::discards::Discards;
use meridian_service::{CallContext, RequestError};
use meridian_types::{NodeId, RingPosition, VnodeId};
use meridian_wire::operations::{
    ExportDiscardedRequest, ExportDiscardedResponse, ImportDiscardedRequest, ImportRowsResponse,
    NodeConflictsRequest,
};
use meridian_wire::records::{MAX_IMPORTED, Record, Records, to_base64};

use super::nodes::{Gathered, Wanted};
use super::{Call, Conflicts, decode, decode_cursor};
use crate::backup::same_table;
use crate::env::{invalid, millis};
use crate::net::operation_failed;
use crate::read::cursor_of;

/// A response ends with the record that brings it to this size.
const RESPONSE_BYTES: usize = 1 << 20;

impl Conflicts {
    pub(crate) async fn export(
        self: Arc<Self>,
        mut context: CallContext,
        request: ExportDiscardedRequest,
    ) -> Result<ExportDiscardedResponse, RequestError> {
        let table = same_table(&self.cluster, &request.table, request.table_id)?;
        let after = match request.cursor.as_str() {
            "" => RingPosition::default(),
            cursor => decode_cursor(cursor)?,
        };
        let is_skipped = |node| request.skipped.iter().any(|it| it == self.cluster.name_of(node));
        let nodes = Vec::from_iter(self.nodes().filter(|node| !is_skipped(*node)));
        context.timeout -= context.timeout / 4;
        let Gathered { summary, rows, mut next } =
            self.gather_from(&nodes, context, table.def.id, Wanted::After(&after)).await?;
        let (mut response, mut records) = (ExportDiscardedResponse::default(), Vec::new());
        for (at, kept) in rows.into_iter().filter(|(_, kept)| kept.unresolved().count() > 0) {
            record_of(at.key.clone(), &kept.for_backup(|it| self.origin_of(it)))
                .encode(&mut records);
            if records.len() >= RESPONSE_BYTES {
                next = Some(at);
                break;
            }
        }
        response.records = to_base64(&records);
        response.cursor = next.map(|at| to_base64(&cursor_of(&at))).unwrap_or_default();
        response.unreachable = summary.unreachable;
        Ok(response)
    }

    pub(crate) async fn import(
        self: Arc<Self>,
        context: CallContext,
        request: ImportDiscardedRequest,
    ) -> Result<ImportRowsResponse, RequestError> {
        let call = self.admit(&context, &request.table, &request.consistency)?;
        let table = same_table(&self.cluster, &request.table, request.table_id)?;
        let (keep_ms, mut expired) = (table.settings.keep_discarded().map_or(0, millis), 0);
        let (mut by_node, mut vnodes) = (BTreeMap::<NodeId, Vec<u8>>::new(), BTreeSet::new());
        for (name, mut kept) in decode_records(&request.records)? {
            if !call.is_lww || !call.is_row_name(&name) {
                return Err(invalid(
                    "records",
                    format!("a record does not fit {}", table.def.name),
                ));
            }
            kept.set_restored(self.env.wall());
            kept.expire(keep_ms, self.env.wall());
            if kept.all().is_empty() {
                expired += 1;
                continue;
            }
            let (vnode, record) =
                (self.store.row_key(&table.def, name.clone()).vnode, record_of(name, &kept));
            for node in table.keyspace.placement.replicas(vnode).all() {
                record.encode(by_node.entry(*node).or_default());
            }
            vnodes.insert(vnode);
        }
        let failed = self.store_on(&call, by_node).await;
        let meets_level = |vnode: &VnodeId| {
            let (replicas, has_stored) =
                (table.keyspace.placement.replicas(*vnode), |node| !failed.contains(&node));
            let (dc, me, topology) = (self.env.dc(), self.env.id(), self.cluster.topology());
            has_stored(me)
                && WritePlan::named(call.level, dc, me, replicas, has_stored, topology).is_ok()
        };
        if failed.is_empty() || vnodes.iter().all(meets_level) {
            return Ok(ImportRowsResponse { expired });
        }
        let nodes = Vec::from_iter(failed.iter().map(|it| self.cluster.name_of(*it))).join(", ");
        Err(operation_failed(format!("cannot store the discarded writes on {nodes}"), true))
    }

    /// Sends each node its records. Returns the nodes that did not confirm them.
    async fn store_on(
        self: &Arc<Self>,
        call: &Call,
        records: BTreeMap<NodeId, Vec<u8>>,
    ) -> Vec<NodeId> {
        let mut context = call.budget.left(self.env.now());
        context.timeout -= context.timeout / 4;
        let store = |(node, records): (NodeId, Vec<u8>)| async move {
            let request = NodeConflictsRequest {
                table_id: call.table.def.id.0,
                restored_base64: Some(to_base64(&records)),
                ..Default::default()
            };
            self.ask(context, node, &request).await.is_none().then_some(node)
        };
        join_all(records.into_iter().map(store)).await.into_iter().flatten().collect()
    }
}

fn record_of(name: Bytes, kept: &Discards) -> Record {
    Record { key: name, value: kept.to_bytes().into(), ..Record::default() }
}

/// The names of the rows, with their discarded writes.
pub(super) fn decode_records(base64: &str) -> Result<Vec<(Bytes, Discards)>, RequestError> {
    let (bytes, mut rows) = (decode("records", base64)?, Vec::new());
    for record in Records::new(&bytes) {
        let (Record { key, value, .. }, _) = record.map_err(|why| invalid("records", why))?;
        if rows.len() == MAX_IMPORTED {
            return Err(invalid("records", format!("at most {MAX_IMPORTED} are allowed")));
        }
        rows.push((key, Discards::from_bytes(&value).map_err(|why| invalid("records", why))?));
    }
    Ok(rows)
}
