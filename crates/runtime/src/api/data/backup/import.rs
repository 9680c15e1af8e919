//! Writes backup records through the replicated write path, so that this cluster mints their dots.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::stream::{self, StreamExt, TryStreamExt};
use meridian_service::{CallContext, Effect, Expiry, Get, Put, PutItem, RequestError};
use meridian_store::{LocalWrite, Store};
use meridian_types::{ConflictPolicy, ConsistencyLevel, NodeId, RowName};
use meridian_wire::operations::{AdminOperation, ImportRowsRequest, ImportRowsResponse};
use meridian_wire::records::{MAX_IMPORTED, Record, Records, from_base64, to_base64};

use super::import_typed::{check_typed, is_version};
use super::{check_converted, invalid, same_table};
use crate::api::data::many::{KEYS_AT_ONCE, sent_together};
use crate::api::data::read::Reads;
use crate::api::data::transact::Transactions;
use crate::api::data::write::Writes;
use crate::cluster::{ClusterView, TableRef};
use crate::coordinate::WriteCoordinator;
use crate::env::Env;
use crate::load::{Budget, Forwarded, Load};
use crate::net::{Rpc, operation_failed};
use crate::paxos::TableModes;

/// Serves the writes of a restore.
pub(crate) struct Importer {
    pub(super) env: Arc<Env>,
    pub(super) store: Store,
    cluster: Arc<ClusterView>,
    rpc: Arc<Rpc>,
    load: Arc<Load>,
    modes: Arc<TableModes>,
    write_coordinator: Arc<WriteCoordinator>,
    reads: Arc<Reads>,
    writes: Arc<Writes>,
    pub(super) transactions: Arc<Transactions>,
}

/// The writes of one `ImportRows` request.
pub(super) struct Import<'a> {
    pub(super) importer: &'a Importer,
    pub(super) table: Arc<TableRef>,
    pub(super) level: ConsistencyLevel,
    pub(super) is_repeat: bool,
    budget: Budget,
}

impl Importer {
    #[expect(clippy::too_many_arguments, reason = "one argument for each dependency")]
    pub(crate) const fn new(
        env: Arc<Env>,
        store: Store,
        cluster: Arc<ClusterView>,
        rpc: Arc<Rpc>,
        load: Arc<Load>,
        modes: Arc<TableModes>,
        write_coordinator: Arc<WriteCoordinator>,
        reads: Arc<Reads>,
        writes: Arc<Writes>,
        transactions: Arc<Transactions>,
    ) -> Self {
        Self {
            env,
            store,
            cluster,
            rpc,
            load,
            modes,
            write_coordinator,
            reads,
            writes,
            transactions,
        }
    }

    pub(crate) async fn rows(
        self: Arc<Self>,
        mut context: CallContext,
        request: ImportRowsRequest,
    ) -> Result<ImportRowsResponse, RequestError> {
        let level = parse_level(&request.consistency)?;
        let table = same_table(&self.cluster, &request.table, request.table_id)?;
        check_converted(&self.modes, &table)?;
        let bytes =
            from_base64(&request.records).ok_or_else(|| invalid("records", "not base64"))?;
        let mut records = self.decode(&table, &bytes, request.as_siblings)?;
        let _permit = self.load.admit_sized(&context, records.len(), bytes.len())?;
        if !self.env.clock().is_confirmed() {
            context = Box::pin(self.load.await_clock(&context, Forwarded::No)).await?;
        }
        let (count, now) = (records.len(), self.env.wall());
        records.retain(|record| record.expires.is_none_or(|at| at > now));
        let expired = (count - records.len()) as u64;
        let (budget, is_repeat) = (Budget::new(&context, self.env.now()), request.is_repeat);
        let import = Import { importer: &self, table, level, is_repeat, budget };
        let result = match request.as_siblings {
            true => import.add_here(records).await,
            false => Box::pin(import.write(&records)).await,
        };
        // Other records may have been written, whatever the failed one reports.
        result.map(|()| ImportRowsResponse { expired }).map_err(|error| match error.effect() {
            Effect::Unknown => error,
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
            limits.check_value(record.value.len())?;
            let is_valid = match table.is_typed() {
                true => check_typed(&record) && (!as_siblings || is_version(&record)),
                false => record.subkey.is_empty(),
            };
            if !is_valid {
                let (key, name) = (&record.key, &table.def.name);
                return Err(invalid("records", format!("a record of {key:?} does not fit {name}")));
            }
            records.push(record);
        }
        Ok(records)
    }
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

    async fn write(&self, records: &[Record]) -> Result<(), RequestError> {
        let siblings = match self.table.is_typed() {
            true => Box::pin(self.write_typed(records)).await?,
            false => {
                let keys = records.chunk_by(|one, next| one.key == next.key);
                let puts: Vec<_> = keys.map(|values| self.put_values(values)).collect();
                let puts = stream::iter(puts).buffer_unordered(KEYS_AT_ONCE);
                sent_together(puts.try_concat()).await?
            }
        };
        self.add_on_replicas(siblings).await
    }

    /// Puts the values of one key in order. Returns those that exceed the sibling caps, which the
    /// source can have passed through concurrent writes.
    async fn put_values(&self, values: &[Record]) -> Result<Vec<Record>, RequestError> {
        let Importer { reads, writes, .. } = self.importer;
        let (table, consistency) = (&self.table.def.name, self.level);
        let mut stored = Vec::new();
        if self.is_repeat && self.table.def.options.policy == ConflictPolicy::Siblings {
            let key = values[0].key.clone();
            let get = Get { table: table.clone(), key, consistency, with_context: false };
            stored = Box::pin(reads.get_stored(&self.left(), get, None)).await?.values;
        }
        let mut refused = Vec::new();
        for record in values {
            if stored.iter().any(|it| it.value == record.value && it.expires == record.expires) {
                continue;
            }
            let item = PutItem {
                key: record.key.clone(),
                value: Some(record.value.clone()),
                expiry: record.expires.map_or(Expiry::Never, Expiry::At),
                context: None,
                write_id: None,
            };
            let table = table.clone();
            let put = Put { table, item, condition: None, consistency, with_context: false };
            match writes.put_restored(&self.left(), put).await {
                Ok(_) => {}
                Err(RequestError::Siblings { .. }) => refused.push(record.clone()),
                Err(error) => return Err(error),
            }
        }
        Ok(refused)
    }

    /// Has a replica of each key add these records as siblings, because only replicas mint dots.
    async fn add_on_replicas(&self, records: Vec<Record>) -> Result<(), RequestError> {
        let Importer { env, store, cluster, rpc, .. } = self.importer;
        let mut by_node: BTreeMap<NodeId, Vec<Record>> = BTreeMap::new();
        for record in records {
            let replicas = self.table.keyspace.placement.replicas(store.vnode_of(&record.key));
            let live = replicas.all().iter().copied().filter(|node| cluster.is_alive(*node));
            let nearest = live.min_by_key(|node| (*node != env.id(), !cluster.is_near(*node)));
            let changed = RequestError::OwnersChanged { level: self.level, write: false };
            by_node.entry(nearest.ok_or(changed)?).or_default().push(record);
        }
        for (node, records) in by_node {
            if node == env.id() {
                self.add_here(records).await?;
                continue;
            }
            let mut bytes = Vec::new();
            records.iter().for_each(|record| record.encode(&mut bytes));
            let request = ImportRowsRequest {
                table: self.table.def.name.to_string(),
                table_id: self.table.def.id.0,
                consistency: self.level.to_string(),
                records: to_base64(&bytes),
                is_repeat: self.is_repeat,
                as_siblings: true,
            };
            rpc.forward_operation(&self.left(), node, &request.to_call(None), false).await?;
        }
        Ok(())
    }

    /// Writes each record without a context, so that it replaces nothing.
    async fn add_here(&self, records: Vec<Record>) -> Result<(), RequestError> {
        let coordinator = &self.importer.write_coordinator;
        for batch in records.chunks(KEYS_AT_ONCE) {
            let mut waiting = Vec::new();
            for Record { key, subkey, expires, value } in batch.iter().cloned() {
                let name = if self.table.is_typed() { RowName::join(&key, &subkey) } else { key };
                let write = LocalWrite { value: Some(value), expires, ..LocalWrite::default() };
                let (left, table) = (self.left(), &self.table);
                waiting.push(coordinator.put_row(&left, table, name, write, self.level)?);
            }
            for write in waiting {
                write.written(self.level).await?;
            }
        }
        Ok(())
    }
}
