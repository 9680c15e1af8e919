//! Which replicas a backup reads, and which nodes may hold writes that it cannot get.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::join_all;
use meridian_coordinator::ReadPlan;
use meridian_service::{CallContext, Effect, RequestError};
use meridian_types::{ConsistencyLevel, KeyspaceId, Millis, NodeId, ReadClass, RowKey, VnodeId};
use meridian_wire::operations::{AdminOperation, PrepareExportRequest, PrepareExportResponse};
use meridian_wire::records::SALVAGE;

use super::export::Exporter;
use crate::cluster::TableRef;
use crate::env::{Spawner, invalid, millis};
use crate::load::Budget;
use crate::net::operation_failed;

/// The number and size of the pending writes that are examined at a time.
const PAGE: usize = 256;
const PAGE_BYTES: usize = 1 << 20;

/// The interval at which a node checks whether its pending writes are delivered.
const POLL_MS: u64 = 100;

/// A replica must be eligible for reads at this level. Since all the others are read too, it need
/// not have caught up with distant datacenters.
const ELIGIBLE_AT: ConsistencyLevel = ConsistencyLevel::EachQuorum;

/// As `reachable`, but leaves out the vnodes without a reachable replica.
pub(super) const REMAINING: &str = "remaining";

/// The replicas that must answer an export.
#[derive(Clone, PartialEq, Eq)]
pub(in crate::backup) enum Sources {
    /// All but those on these nodes.
    Reachable(BTreeSet<NodeId>),
    All,
    Local,
    LocalQuorum,
}

impl Exporter {
    /// `skipped` names the nodes that `reachable` leaves out.
    pub(super) fn sources(&self, name: &str, skipped: &[String]) -> Result<Sources, RequestError> {
        match name {
            REMAINING if !self.cluster.is_removed() => {
                Err(invalid("replicas", "`remaining` is only for a node that was removed"))
            }
            "reachable" | SALVAGE | REMAINING => {
                let nodes = self.cluster.others().map(|peer| peer.id).chain([self.env.id()]);
                let is_skipped =
                    |node: &NodeId| skipped.iter().any(|it| it == self.cluster.name_of(*node));
                Ok(Sources::Reachable(nodes.filter(is_skipped).collect()))
            }
            "all" => Ok(Sources::All),
            "local" => Ok(Sources::Local),
            "local-quorum" => Ok(Sources::LocalQuorum),
            _ => Err(invalid(
                "replicas",
                "use `reachable`, `all`, `local`, `local-quorum` or `salvage`",
            )),
        }
    }

    /// Plans a read of a vnode. One without local replicas is read from the other datacenters.
    pub(super) fn plan(
        &self,
        table: &TableRef,
        vnode: VnodeId,
        sources: &Sources,
    ) -> Result<ReadPlan, RequestError> {
        let dc = self.env.dc();
        let is_local = !table.keyspace.placement.replicas(vnode).in_dc(dc).is_empty();
        let plan = |level| self.read_coordinator.plan_read(table, vnode, level);
        match (sources, is_local) {
            (Sources::Reachable(skipped), _) => {
                let replicas = self.cluster.readable(table, vnode);
                let (me, topology) = (self.env.id(), self.cluster.topology());
                let is_wanted = |node| !skipped.contains(&node);
                ReadPlan::of_each(ELIGIBLE_AT, (dc, me), replicas, is_wanted, topology)
            }
            (Sources::Local, true) => {
                plan(ConsistencyLevel::LocalQuorum)?.requiring_all_in(dc, self.cluster.topology())
            }
            (Sources::LocalQuorum, true) => plan(ConsistencyLevel::LocalQuorum),
            (Sources::LocalQuorum, false) => plan(ConsistencyLevel::EachQuorum),
            (Sources::Local | Sources::All, _) => plan(ConsistencyLevel::All),
        }
    }

    /// Refuses a keyspace of which some vnode cannot be read.
    pub(super) fn check_replicas(
        &self,
        table: &TableRef,
        sources: &Sources,
    ) -> Result<(), RequestError> {
        let mut segments = table.keyspace.segments().iter();
        match segments.try_for_each(|segment| self.plan(table, segment.vnode, sources).map(drop)) {
            Err(RequestError::Unavailable { .. }) => {
                let advice = match sources {
                    Sources::Reachable(_) => "",
                    _ => ", or pass `--replicas reachable` to save what the others hold",
                };
                let why = format!(
                    "a backup of keyspace {} would be incomplete while {} cannot be reached; start \
                     the missing nodes{advice}",
                    table.def.name.keyspace(),
                    self.names(self.cluster.down()).join(", "),
                );
                Err(invalid("replicas", why))
            }
            result => result,
        }
    }

    pub(in crate::backup) fn names(&self, nodes: impl IntoIterator<Item = NodeId>) -> Vec<String> {
        nodes.into_iter().map(|node| self.cluster.name_of(node).to_owned()).collect()
    }

    /// Adds the nodes with a replica of the table's keyspace that are down, or refuse reads.
    pub(crate) fn survey(
        &self,
        table: &TableRef,
        (down, refusing): (&mut BTreeSet<NodeId>, &mut BTreeSet<NodeId>),
    ) {
        let (keyspace, class) = (&table.keyspace, ReadClass::of(ELIGIBLE_AT));
        for vnode in (0..self.cluster.topology().vnode_count().get()).map(VnodeId) {
            for &node in self.cluster.readable(table, vnode).all() {
                if node != self.env.id() && !self.cluster.is_alive(node) {
                    down.insert(node);
                } else if self.replica.is_doubtful(node, keyspace.def.id, vnode, class) {
                    refusing.insert(node);
                }
            }
        }
    }

    /// Waits until the nodes of this datacenter have delivered their pending writes, which can
    /// have been acknowledged at `ANY`. Returns the nodes that may still hold some.
    pub(super) async fn await_pending_writes(
        self: &Arc<Self>,
        budget: &Budget,
        request: &PrepareExportRequest,
    ) -> Vec<NodeId> {
        let request = &PrepareExportRequest { only_pending: true, ..request.clone() };
        let left = &budget.left(self.env.now());
        let holder = |node: NodeId| async move {
            let response = if node == self.env.id() {
                self.await_own_pending(left, request).await.ok()
            } else if self.cluster.is_alive(node) {
                let call = request.to_call(None);
                let response = self.rpc.forward_operation(left, node, &call, true).await;
                response.ok().and_then(|bytes| PrepareExportRequest::decode_response(bytes).ok())
            } else {
                None
            };
            response.is_none_or(|response| !response.pending.is_empty()).then_some(node)
        };
        let nodes = self.cluster.topology().nodes_in(self.env.dc());
        let nodes: Vec<NodeId> = nodes.map(|node| node.id).collect();
        join_all(nodes.into_iter().map(holder)).await.into_iter().flatten().collect()
    }

    /// Waits for the intents and logged batches that this node holds now.
    pub(super) async fn await_own_pending(
        self: &Arc<Self>,
        context: &CallContext,
        request: &PrepareExportRequest,
    ) -> Result<PrepareExportResponse, RequestError> {
        let keyspace = self.store.catalog().keyspace(&request.keyspace).map(|def| def.id);
        let (begun, until) = (self.env.wall(), self.env.now().plus(millis(context.timeout) / 2));
        loop {
            let found = self.off_thread(move |this| this.has_pending(keyspace, begun)).await;
            let found = found.map_err(|aborted| operation_failed(aborted.to_string(), false))??;
            if !found || self.env.now() >= until {
                let pending = self.names(found.then_some(self.env.id()));
                return Ok(PrepareExportResponse { pending, ..<_>::default() });
            }
            self.env.pause(POLL_MS).await;
        }
    }

    /// Whether a write to `keyspace` that this node accepted by `begun` is still pending.
    fn has_pending(
        &self,
        keyspace: Option<KeyspaceId>,
        begun: Millis,
    ) -> Result<bool, RequestError> {
        let matters = |row: &RowKey, created: Millis| {
            created <= begun && keyspace.is_none_or(|it| it == row.keyspace)
        };
        let mut after = None;
        loop {
            let page = self.hints.log().intents(after, PAGE, PAGE_BYTES).map_err(unreadable)?;
            let Some((last, _)) = page.last() else { break };
            if page.iter().any(|(_, intent)| matters(&intent.row, intent.created)) {
                return Ok(true);
            }
            after = Some(*last);
        }
        let mut after = None;
        loop {
            let page = self.batchlog.log().page(after, PAGE, PAGE_BYTES).map_err(unreadable)?;
            if page.is_empty() {
                return Ok(false);
            }
            for batch in page {
                let batch = batch.map_err(unreadable)?;
                if batch.writes.iter().any(|write| matters(&write.row, batch.created)) {
                    return Ok(true);
                }
                after = Some(batch.id);
            }
        }
    }
}

fn unreadable(error: impl ToString) -> RequestError {
    RequestError::Storage { why: error.to_string(), effect: Effect::NotApplied }
}
