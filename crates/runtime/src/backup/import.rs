//! Writes backup records through the replicated write path, so that this cluster mints their dots.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::stream::{self, StreamExt};
use meridian_service::{CallContext, Effect, Mistyped, RequestError};
use meridian_store::Store;
use meridian_types::{ConsistencyLevel, NodeId, VnodeId};
use meridian_wire::operations::{AdminOperation, ImportRowsRequest, ImportRowsResponse};
use meridian_wire::records::{MAX_IMPORTED, Record, Records, from_base64, to_base64};

use super::import_items::sort_key_of;
use super::import_local::{has_timeline, timeline_of};
use super::import_typed::{check_name, check_typed, is_version};
use super::receipts::{Receipt, Receipts};
use super::same_table;
use crate::cluster::{ClusterView, TableRef};
use crate::env::{Env, invalid};
use crate::load::{Budget, Forwarded, Load};
use crate::net::{Rpc, operation_failed};
use crate::paxos::TableModes;
use crate::replica::{Evaluator, Replica};
use crate::write::{Leadership, RequestPath, WriteCoordinator};

/// The number of writes of one request that run at once.
const AT_ONCE: usize = 32;

/// Serves the writes of a restore.
pub(crate) struct Importer {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) rpc: Arc<Rpc>,
    pub(crate) load: Arc<Load>,
    pub(crate) replica: Arc<Replica>,
    pub(crate) modes: Arc<TableModes>,
    pub(crate) write_coordinator: Arc<WriteCoordinator>,
    pub(crate) path: Arc<RequestPath>,
    pub(crate) evaluator: Arc<Evaluator>,
    pub(crate) leadership: Arc<Leadership>,
    pub(crate) receipts: Receipts,
}

/// The writes of one `ImportRows` request.
pub(super) struct Import<'a> {
    pub(super) importer: &'a Arc<Importer>,
    pub(super) table: Arc<TableRef>,
    pub(super) level: ConsistencyLevel,
    pub(super) is_repeat: bool,
    pub(super) budget: Budget,
    pub(super) receipt: &'a Receipt,
    batch_id: &'a str,
    at_most_once: bool,
}

impl Importer {
    pub(crate) async fn rows(
        self: Arc<Self>,
        mut context: CallContext,
        request: ImportRowsRequest,
    ) -> Result<ImportRowsResponse, RequestError> {
        let level = parse_level(&request.consistency)?;
        let table = same_table(&self.cluster, &request.table, request.table_id)?;
        self.modes.check_converted(&table)?;
        let bytes =
            from_base64(&request.records).ok_or_else(|| invalid("records", "not base64"))?;
        let mut records = self.decode(&table, &bytes, request.as_siblings)?;
        // The receipt is opened before any refusal that the client may retry.
        let ImportRowsRequest { ref batch_id, as_siblings: is_forwarded, at_most_once, .. } =
            request;
        let seed = (!at_most_once).then(|| self.env.random());
        let receipt = self.receipts.open((request.table_id, is_forwarded), batch_id, seed);
        let receipt = &receipt.ok_or_else(receipt_lost)?;
        let _permit = self.load.admit(&context, (records.len(), bytes.len()), self.env.now())?;
        if !self.env.clock().is_confirmed() {
            context = Box::pin(self.load.await_clock(&context, Forwarded::No)).await?;
        }
        let (count, now) = (records.len(), self.env.wall());
        records.retain(|record| record.expires.is_none_or(|at| at > now));
        let expired = (count - records.len()) as u64;
        let (budget, is_repeat) = (Budget::new(&context, self.env.now()), request.is_repeat);
        let _turn = receipt.turn.lock().await;
        receipt.remove_written(&mut records);
        let import = Import {
            importer: &self,
            table,
            level,
            is_repeat,
            budget,
            receipt,
            batch_id,
            at_most_once,
        };
        let result =
            Box::pin(import.write(records, is_forwarded)).await.map(|()| receipt.succeeded());
        // Other records may have been written, whatever the failed one reports.
        result.map(|()| ImportRowsResponse { expired }).map_err(|error| match error.effect() {
            Effect::Unknown => error,
            // The client needs this error to find the record and skip it.
            _ if matches!(error, RequestError::Key(_)) => error,
            _ if matches!(&error, RequestError::InvalidArgument { why, .. } if why == RECEIPT_LOST) => error,
            // The client's next attempt reads the types again, and leaves that key out.
            _ if error == Mistyped::OtherKind.into() => {
                let why = "a key or map field has another type in the table and was kept";
                operation_failed(why.to_owned(), true)
            }
            _ if error.is_retryable() => operation_failed(error.to_string(), true),
            _ => RequestError::Storage { why: error.to_string(), effect: Effect::Unknown },
        })
    }

    /// Decodes and checks all records before any is written.
    fn decode(
        &self,
        table: &TableRef,
        bytes: &Bytes,
        as_siblings: bool,
    ) -> Result<Vec<Record>, RequestError> {
        let (limits, mut records) = (&self.env.options().limits, Vec::new());
        for record in Records::new(bytes) {
            let (record, _) = record.map_err(|why| invalid("records", why))?;
            if records.len() == MAX_IMPORTED {
                return Err(invalid("records", format!("at most {MAX_IMPORTED} are allowed")));
            }
            limits.check_key(&record.key)?;
            let timeline = timeline_of(&record).map(|(_, timeline)| timeline);
            match &timeline {
                Some(it) => it.stages.iter().try_for_each(|it| limits.check_value(it.value.len())),
                None => limits.check_value(record.value.len()),
            }?;
            let is_valid = match table.is_typed() {
                true if table.item_policy.is_some() => {
                    !as_siblings && sort_key_of(&record).is_some()
                }
                true if timeline.is_some() => true,
                true => check_typed(&record) && (!as_siblings || is_version(&record)),
                false => record.subkey.is_empty(),
            };
            if !is_valid {
                let (key, name) = (&record.key, &table.def.name);
                return Err(invalid("records", format!("a record of {key:?} does not fit {name}")));
            }
            check_name(&record)?;
            records.push(record);
        }
        Ok(records)
    }
}

/// Runs all writes to their end, since the outcome of an abandoned one would be unknown. A key of
/// another type does not stop the request, so that its retry has fewer keys left to conflict.
pub(super) async fn run_all<T>(
    writes: Vec<impl Future<Output = Result<T, RequestError>>>,
) -> Result<Result<Vec<T>, Mistyped>, RequestError> {
    let results: Vec<_> = stream::iter(writes).buffer_unordered(AT_ONCE).collect().await;
    let results = results.into_iter().map(|result| match result {
        Err(RequestError::Mistyped(mistyped)) => Ok(Err(mistyped)),
        result => result.map(Ok),
    });
    Ok(results.collect::<Result<Vec<_>, _>>()?.into_iter().collect())
}

const RECEIPT_LOST: &str = "a node failed during a batch, so a repeated command writes some keys \
    again, and undoes what clients have since done to them";

fn receipt_lost() -> RequestError {
    invalid("request", RECEIPT_LOST)
}

fn parse_level(text: &str) -> Result<ConsistencyLevel, RequestError> {
    use ConsistencyLevel::{All, EachQuorum, LocalQuorum, Quorum};
    match text.parse() {
        Ok(level @ (LocalQuorum | Quorum | EachQuorum | All)) => Ok(level),
        _ => Err(invalid("consistency", "use LOCAL_QUORUM, QUORUM, EACH_QUORUM or ALL")),
    }
}

impl Import<'_> {
    pub(super) fn left(&self) -> CallContext {
        self.budget.left(self.importer.env.now())
    }

    async fn write(
        &self,
        mut records: Vec<Record>,
        is_forwarded: bool,
    ) -> Result<(), RequestError> {
        for key in self.receipt.unreplicated() {
            Box::pin(self.catch_up(key.clone(), self.level)).await?;
            self.receipt.replicated(&key);
        }
        if is_forwarded {
            return self.write_here(self.by_vnode(records)).await;
        }
        if self.table.item_policy.is_some() {
            return Box::pin(self.write_items(&records)).await;
        }
        if self.table.is_typed() {
            // The simple records of a key precede its timelines.
            let siblings = Box::pin(self.write_typed(&records)).await?;
            records.retain(has_timeline);
            records.splice(..0, siblings);
        }
        self.write_on_replicas(records).await
    }

    /// Groups records by vnode, and keeps their order.
    fn by_vnode(&self, records: Vec<Record>) -> Vec<(VnodeId, Vec<Record>)> {
        let mut vnodes: BTreeMap<VnodeId, Vec<Record>> = BTreeMap::new();
        for record in records {
            vnodes.entry(self.importer.store.vnode_of(&record.key)).or_default().push(record);
        }
        vnodes.into_iter().collect()
    }

    /// Has a replica of each vnode write its records, because only replicas mint dots.
    async fn write_on_replicas(&self, records: Vec<Record>) -> Result<(), RequestError> {
        let Importer { env, cluster, rpc, .. } = &**self.importer;
        let mut by_node: BTreeMap<NodeId, Vec<(VnodeId, Vec<Record>)>> = BTreeMap::new();
        for (vnode, records) in self.by_vnode(records) {
            let replicas = self.table.keyspace.placement.replicas(vnode);
            let live = replicas.all().iter().copied().filter(|node| cluster.is_alive(*node));
            // Timelines go where clients' commands run, so that the vnode keeps its leader.
            let leader = replicas.in_dc(env.dc()).iter().copied().find(|it| cluster.is_alive(*it));
            let nearest = leader
                .filter(|_| records.iter().any(has_timeline))
                .or_else(|| live.min_by_key(|node| (*node != env.id(), !cluster.is_near(*node))));
            let changed = RequestError::OwnersChanged { level: self.level, write: false };
            by_node.entry(nearest.ok_or(changed)?).or_default().push((vnode, records));
        }
        let write = |(node, vnodes): (NodeId, Vec<(VnodeId, Vec<Record>)>)| async move {
            let doubts = vnodes.iter().filter_map(|it| self.receipt.in_doubt(it.0));
            let doubts = Vec::from_iter(doubts.filter(|_| self.at_most_once));
            if doubts.iter().any(|earlier| *earlier != node) {
                return Err(receipt_lost());
            }
            if node == env.id() {
                return self.write_here(vnodes).await;
            }
            let mut bytes = Vec::new();
            vnodes.iter().flat_map(|it| &it.1).for_each(|record| record.encode(&mut bytes));
            let request = ImportRowsRequest {
                table: self.table.def.name.to_string(),
                table_id: self.table.def.id.0,
                consistency: self.level.to_string(),
                records: to_base64(&bytes),
                is_repeat: self.is_repeat,
                as_siblings: true,
                batch_id: self.batch_id.to_owned(),
                at_most_once: !doubts.is_empty(),
            };
            let sent =
                rpc.forward_operation(&self.left(), node, &request.to_call(None), false).await;
            if sent.as_ref().is_err_and(|error| error.effect() == Effect::Unknown) {
                self.receipt.note_doubt(node, vnodes.iter().map(|it| it.0));
            }
            sent?;
            self.receipt.note(vnodes.iter().flat_map(|it| &it.1));
            Ok(())
        };
        Ok(run_all(by_node.into_iter().map(write).collect()).await?.map(drop)?)
    }
}
