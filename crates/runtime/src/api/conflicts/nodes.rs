//! Gathers the counts and the discarded writes, which each node holds for itself.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use meridian_crdt::DotSet;
use meridian_crdt::discards::{Discard, Discards};
use meridian_service::{CallContext, RequestError};
use meridian_store::StoreError;
use meridian_types::{NodeId, RingPosition, TableId};
use meridian_wire::operations::{
    AdminOperation, ListConflictsResponse, NodeConflictsRequest, NodeConflictsResponse,
};
use meridian_wire::records::to_base64;

use super::backup::decode_records;
use super::{Call, Conflicts, decode};
use crate::env::{Spawner, invalid};
use crate::net::operation_failed;
use crate::read::{cursor_of, position_of};

const PEER_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone, Copy)]
pub(super) enum Wanted<'a> {
    Counts,
    After(&'a RingPosition),
    /// One row, of which these writes are resolved.
    Row(&'a Bytes, &'a DotSet),
}

pub(super) struct Gathered {
    /// The counts and the unreachable nodes.
    pub(super) summary: ListConflictsResponse,
    pub(super) rows: Vec<(RingPosition, Discards)>,
    pub(super) next: Option<RingPosition>,
}

impl Conflicts {
    /// Asks all nodes, because records stay behind when their vnode moves.
    pub(super) async fn gather(
        self: &Arc<Self>,
        call: &Call,
        wanted: Wanted<'_>,
    ) -> Result<Gathered, RequestError> {
        let mut context = call.budget.left(self.env.now());
        context.timeout = PEER_TIMEOUT.min(context.timeout / 3);
        self.gather_from(&Vec::from_iter(self.nodes()), context, call.table.def.id, wanted).await
    }

    pub(super) fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.cluster.others().map(|it| it.id).chain([self.env.id()])
    }

    pub(super) async fn gather_from(
        self: &Arc<Self>,
        nodes: &[NodeId],
        context: CallContext,
        table: TableId,
        wanted: Wanted<'_>,
    ) -> Result<Gathered, RequestError> {
        let mut request = NodeConflictsRequest { table_id: table.0, ..Default::default() };
        match wanted {
            Wanted::Counts => {}
            Wanted::After(at) => request.after_base64 = Some(to_base64(&cursor_of(at))),
            Wanted::Row(name, resolved) => {
                request.row_base64 = Some(to_base64(name));
                request.resolved_base64 = Some(to_base64(&resolved.to_bytes()));
            }
        }
        let asks = Vec::from_iter(nodes.iter().map(|node| self.ask(context, *node, &request)));
        let (mut summary, mut next) = (ListConflictsResponse::default(), None);
        let mut rows: BTreeMap<RingPosition, Vec<Discard>> = BTreeMap::new();
        for (answer, node) in join_all(asks).await.into_iter().zip(nodes) {
            let Some(answer) = answer else {
                summary.unreachable.push(self.cluster.name_of(*node).to_owned());
                continue;
            };
            summary.concurrent_writes += answer.concurrent_writes;
            summary.discarded_writes += answer.discarded_writes;
            let mut last = None;
            for (cursor, record) in answer.records {
                let at = position_of(&decode("record", &cursor)?)?;
                let kept = Discards::from_bytes(&decode("record", &record)?);
                let kept = kept.map_err(|why| operation_failed(why.to_string(), false))?;
                rows.entry(at.clone()).or_default().extend_from_slice(kept.all());
                last = last.max(Some(at));
            }
            // Only the rows up to the end of the shortest page are complete.
            next = next.into_iter().chain(last.filter(|_| answer.has_more)).min();
        }
        rows.retain(|at, _| next.as_ref().is_none_or(|end| at <= end));
        let rows = rows.into_iter().map(|(at, all)| (at, Discards::of(&all))).collect();
        Ok(Gathered { summary, rows, next })
    }

    pub(super) async fn ask(
        self: &Arc<Self>,
        context: CallContext,
        node: NodeId,
        request: &NodeConflictsRequest,
    ) -> Option<NodeConflictsResponse> {
        if node == self.env.id() {
            return Arc::clone(self).serve_node(context, request.clone()).await.ok();
        }
        let call = self.cluster.is_alive(node).then(|| request.to_call(None))?;
        let reply = self.rpc.forward_operation(&context, node, &call, false).await;
        NodeConflictsRequest::decode_response(reply.ok()?).ok()
    }

    pub(crate) async fn serve_node(
        self: Arc<Self>,
        _context: CallContext,
        request: NodeConflictsRequest,
    ) -> Result<NodeConflictsResponse, RequestError> {
        let answer = self.off_thread(move |this| this.answer(&request)).await;
        answer.unwrap_or(Err(RequestError::Stopping))
    }

    fn answer(
        &self,
        request: &NodeConflictsRequest,
    ) -> Result<NodeConflictsResponse, RequestError> {
        let (mut response, catalog) = (NodeConflictsResponse::default(), self.store.catalog());
        let (id, now) = (TableId(request.table_id), self.env.wall());
        let failed = |why: StoreError| operation_failed(why.to_string(), true);
        let table = catalog.tables().find(|it| it.id == id);
        if let Some(records) = &request.restored_base64 {
            let table = table.ok_or_else(|| failed(StoreError::UnknownTable(id)))?;
            let rows = decode_records(records)?.into_iter();
            let rows = rows.map(|(name, kept)| (self.store.row_key(table, name), kept));
            self.store.restore_discarded(&Vec::from_iter(rows)).map_err(failed)?;
        }
        let Some(table) = table else { return Ok(response) };
        (response.concurrent_writes, response.discarded_writes) = self.store.conflict_counts(id);
        let mut rows = Vec::new();
        if let Some(name) = &request.row_base64 {
            let row = self.store.row_key(table, decode("row_base64", name)?);
            let dots = decode("resolved_base64", request.resolved_base64())?;
            let dots = DotSet::from_bytes(&dots).map_err(|why| invalid("resolved_base64", why))?;
            rows.push(self.store.discarded_of(&row, &dots, now).map_err(failed)?);
        } else if let Some(after) = &request.after_base64 {
            let after = position_of(&decode("after_base64", after)?)?;
            (rows, response.has_more) =
                self.store.discarded_after(id, &after, now).map_err(failed)?;
        }
        for (at, kept) in rows {
            response.records.insert(to_base64(&cursor_of(&at)), to_base64(&kept.to_bytes()));
        }
        Ok(response)
    }
}
