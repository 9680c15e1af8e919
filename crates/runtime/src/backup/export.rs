//! The admin operations that a backup reads with.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use meridian_service::{CallContext, Effect, RequestError};
use meridian_store::Store;
use meridian_types::{ModuleId, NodeId, RingPosition};
use meridian_wire::operations::{
    ExportModuleRequest, ExportModuleResponse, ExportRowsRequest, ExportRowsResponse,
    PrepareExportRequest, PrepareExportResponse,
};
use meridian_wire::records::{IN_SNAPSHOT, SALVAGE, to_base64};

use super::cursor::Cursor;
use super::export_keys::export_keys;
use super::range::RangeReader;
use super::same_table;
use super::sources::{REMAINING, Sources};
use crate::cluster::{ClusterView, TableRef};
use crate::coordinate::ReadCoordinator;
use crate::env::{Env, Spawner, invalid, millis, spawner};
use crate::hints::Hints;
use crate::load::Budget;
use crate::net::{Rpc, operation_failed};
use crate::paxos::{CatalogSync, TableModes};
use crate::replica::Replica;
use crate::watch::Watches;
use crate::write::Batchlog;

/// A response ends with the first page that brings it to this size.
const RESPONSE_BYTES: usize = 1 << 20;

/// The polling interval while a starting node waits for gossip.
const POLL_MS: u64 = 20;

/// Serves the reads of a backup.
pub(crate) struct Exporter {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) rpc: Arc<Rpc>,
    pub(crate) replica: Arc<Replica>,
    pub(crate) hints: Arc<Hints>,
    pub(crate) batchlog: Arc<Batchlog>,
    pub(crate) catalog_sync: Arc<CatalogSync>,
    pub(crate) modes: Arc<TableModes>,
    pub(crate) read_coordinator: Arc<ReadCoordinator>,
    pub(crate) watches: Arc<Watches>,
}

impl Exporter {
    /// Refuses, before anything is copied, a backup that could not be complete, and reports the
    /// nodes that it would have to do without.
    pub(crate) async fn prepare(
        self: Arc<Self>,
        context: CallContext,
        request: PrepareExportRequest,
    ) -> Result<PrepareExportResponse, RequestError> {
        if request.only_pending {
            return self.await_own_pending(&context, &request).await;
        }
        let (mut sources, budget) =
            (self.sources(&request.replicas, &[])?, Budget::new(&context, self.env.now()));
        self.await_serial_marks(&context).await?;
        self.update_catalog().await?;
        let (catalog, keyspace) = (self.store.catalog(), request.keyspace.as_str());
        if !keyspace.is_empty() && catalog.keyspace(keyspace).is_none() {
            return Err(invalid("keyspace", format!("`{keyspace}` does not exist")));
        }
        let (mut tables, mut checked) = (BTreeMap::new(), None);
        let mut refusing = BTreeSet::new();
        for def in catalog.tables() {
            if !keyspace.is_empty() && def.name.keyspace() != keyspace {
                continue;
            }
            let table = self.cluster.table(&def.name)?;
            self.modes.check_converted(&table)?;
            if checked.replace(def.keyspace) != Some(def.keyspace) {
                if let Sources::Reachable(down) = &mut sources {
                    self.survey(&table, (down, &mut refusing));
                }
                if request.replicas != REMAINING {
                    self.check_replicas(&table, &sources)?;
                }
            }
            tables.insert(def.name.to_string(), table.def.id.0);
        }
        let datacenter = self.cluster.dc_name_of(self.env.id()).to_owned();
        let mut response = PrepareExportResponse { datacenter, tables, ..<_>::default() };
        response.residencies = crate::cluster::residencies(&catalog);
        if matches!(sources, Sources::Reachable(_) | Sources::All) {
            response.pending = self.names(self.await_pending_writes(&budget, &request).await);
        }
        if let Sources::Reachable(down) = sources {
            (response.down, response.refusing) = (self.names(down), self.names(refusing));
        } else if !response.pending.is_empty() {
            let nodes = response.pending.join(", ");
            return Err(invalid("replicas", format!("{nodes} may hold undelivered ANY writes")));
        }
        Ok(response)
    }

    /// Waits until gossip has said which tables have separate SERIAL values.
    async fn await_serial_marks(&self, context: &CallContext) -> Result<(), RequestError> {
        let until = self.env.now().plus(millis(context.timeout) / 2);
        let peers: Vec<NodeId> = self.cluster.others().map(|peer| peer.id).collect();
        loop {
            if self.cluster.is_informed() && self.modes.has_heard(&peers) {
                return Ok(());
            }
            if self.env.now() >= until {
                let why = "the node has not heard from its peers yet; retry".to_owned();
                return Err(operation_failed(why, false));
            }
            self.env.pause(POLL_MS).await;
        }
    }

    /// An acknowledged schema change has reached a majority of the nodes in every datacenter that was not cut off.
    async fn update_catalog(&self) -> Result<(), RequestError> {
        let nodes = self.cluster.topology().nodes_in(self.env.dc());
        let nodes: Vec<NodeId> = nodes.map(|node| node.id).collect();
        let compare = |node: NodeId| async move {
            node == self.env.id()
                || self.cluster.is_alive(node) && self.catalog_sync.compare_catalog(node).await
        };
        let answers = join_all(nodes.iter().copied().map(compare)).await;
        let answered = answers.into_iter().filter(|has_answered| *has_answered).count();
        if 2 * answered >= nodes.len() || self.cluster.is_removed() {
            return Ok(());
        }
        let why = format!(
            "the schema may be outdated: only {answered} of the datacenter's {} nodes answered",
            nodes.len()
        );
        Err(operation_failed(why, false))
    }

    /// The table and the replicas of a request.
    pub(in crate::backup) fn resolve(
        &self,
        request: &ExportRowsRequest,
    ) -> Result<(Arc<TableRef>, Sources), RequestError> {
        let sources = self.sources(&request.replicas, &request.skipped)?;
        let (here, wanted) = (self.cluster.dc_name_of(self.env.id()), &request.datacenter);
        if here != wanted {
            let why = format!("this node is in {here}; use only addresses of nodes in {wanted}");
            return Err(invalid("datacenter", why));
        }
        let table = same_table(&self.cluster, &request.table, request.table_id)?;
        self.modes.check_converted(&table).map(|()| (table, sources))
    }

    pub(crate) async fn rows(
        self: Arc<Self>,
        context: CallContext,
        request: ExportRowsRequest,
    ) -> Result<ExportRowsResponse, RequestError> {
        let (table, sources) = self.resolve(&request)?;
        let budget = Budget::new(&context, self.env.now());
        let pause_at = self.env.now().plus(millis(context.timeout) / 4);
        let is_full =
            |records: &[u8]| records.len() >= RESPONSE_BYTES || self.env.now() >= pause_at;
        let last_token = request.last_token;
        let reader = RangeReader {
            exporter: &self,
            table,
            sources: &sources,
            last_token,
            budget,
            salvages: request.replicas == SALVAGE,
            is_within_key: request.cursor.contains(IN_SNAPSHOT),
        };
        if !request.keys_base64.is_empty() {
            return Box::pin(export_keys(&reader, &request, &is_full)).await;
        }
        let start = match request.cursor.as_str() {
            "" => Some(Cursor::at(RingPosition { token: request.first_token, key: Bytes::new() })),
            text => Cursor::decode(text),
        };
        let range = request.first_token..=request.last_token;
        let mut cursor = start.filter(|cursor| range.contains(&cursor.after.token));
        if cursor.is_none() {
            return Err(invalid("cursor", "use a valid range and the previous response's cursor"));
        }
        let mut records = Vec::new();
        while let Some(at) = cursor {
            if request.replicas == REMAINING
                && let Some(segment) = reader.table.keyspace.segments().at(at.after.token)
                && self.plan(&reader.table, segment.vnode, &sources).is_err()
            {
                let next = segment.last.checked_add(1).filter(|token| range.contains(token));
                cursor = next.map(|token| Cursor::at(RingPosition { token, key: Bytes::new() }));
                continue;
            }
            let had_snapshots = at.snapshots.is_some();
            cursor = Box::pin(reader.export_page(at, &mut records)).await?;
            // Once they are released, a later failure could not be retried with the request's cursor.
            let is_released =
                had_snapshots && cursor.as_ref().is_none_or(|it| it.snapshots.is_none());
            if is_released || is_full(&records) {
                break;
            }
        }
        let cursor = cursor.as_ref().map(Cursor::encode).unwrap_or_default();
        Ok(ExportRowsResponse { records: to_base64(&records), cursor })
    }

    pub(crate) async fn module(
        self: Arc<Self>,
        _context: CallContext,
        request: ExportModuleRequest,
    ) -> Result<ExportModuleResponse, RequestError> {
        let id = request.id.parse::<ModuleId>().map_err(|why| invalid("id", why))?;
        let stored = self.off_thread(move |this| this.store.module(id)).await;
        match stored.map_err(|_aborted| RequestError::Stopping)? {
            Ok(Some(package)) => Ok(ExportModuleResponse { module: to_base64(&package) }),
            Ok(None) => Err(operation_failed(format!("this node lacks the module {id}"), false)),
            Err(error) => {
                Err(RequestError::Storage { why: error.to_string(), effect: Effect::NotApplied })
            }
        }
    }
}

spawner!(Exporter);
