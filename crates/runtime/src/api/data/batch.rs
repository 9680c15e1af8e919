//! Requests with many keys, independent or atomic.

use std::sync::Arc;

use bytes::Bytes;
use futures::stream;
use futures::stream::StreamExt;
use meridian_coordinator::batch::keepers;
use meridian_coordinator::{BatchPlan, BatchWrite, WritePlan};
use meridian_crdt::Context;
use meridian_service::{
    AtomicBatch, Batch, BatchOutcome, CallContext, Effect, Expiry, Get, GetOutcome, MultiGet,
    Outcome, Put, PutItem, PutOutcome, RequestError, TableWrite,
};
use meridian_store::{LocalWrite, Store, WriteContext};
use meridian_types::{BatchId, ConsistencyLevel, TableName, WriteId};

use super::many::{KEYS_AT_ONCE, MAX_ANSWER_BYTES, read_in_order, sent_together};
use super::parts::{TypedParts, put_outcome};
use super::read::Reads;
use super::resolve::{ResolvedWrite, Resolver};
use super::sibling_caps::SiblingCaps;
use super::transact::Transactions;
use super::write::Writes;
use crate::cluster::{ClusterView, TableRef};
use crate::coordinate::{
    BatchCoordinator, BatchRequest, MaybeSession, Need, OpenSession, StagedBatches, batch_deadline,
};
use crate::env::Env;
use crate::load::{Budget, Forwarded};

/// The maximum size of an atomic batch's keys and values. A batch is sent and logged in one piece.
pub(super) const MAX_ATOMIC_BYTES: usize = 4 << 20;

/// Serves multi-gets, batches and atomic batches.
pub(crate) struct MultiKey {
    pub(super) env: Arc<Env>,
    pub(super) store: Store,
    pub(super) cluster: Arc<ClusterView>,
    batches: Arc<BatchCoordinator>,
    pub(super) resolver: Arc<Resolver>,
    sibling_caps: Arc<SiblingCaps>,
    reads: Arc<Reads>,
    writes: Arc<Writes>,
    pub(super) staged: Arc<StagedBatches>,
    pub(super) transactions: Arc<Transactions>,
}

impl MultiKey {
    #[expect(clippy::too_many_arguments, reason = "one argument for each dependency")]
    pub(crate) fn new(
        env: Arc<Env>,
        store: Store,
        cluster: Arc<ClusterView>,
        batches: Arc<BatchCoordinator>,
        resolver: Arc<Resolver>,
        sibling_caps: Arc<SiblingCaps>,
        reads: Arc<Reads>,
        writes: Arc<Writes>,
        staged: Arc<StagedBatches>,
        transactions: Arc<Transactions>,
    ) -> Self {
        Self {
            env,
            store,
            cluster,
            batches,
            resolver,
            sibling_caps,
            reads,
            writes,
            staged,
            transactions,
        }
    }

    pub(crate) async fn multi_get(
        self: &Arc<Self>,
        context: &CallContext,
        request: MultiGet,
        session: MaybeSession<'_>,
    ) -> Result<Outcome, RequestError> {
        let MultiGet { table, keys, consistency, with_context } = request;
        self.resolver.check_count(keys.len())?;
        self.cluster.table(&table)?;
        let budget = &Budget::new(context, self.env.now());
        let asked = keys.len();
        let gets = keys.into_iter().map(|key| {
            let get = Get { table: table.clone(), key, consistency, with_context };
            async move { self.reads.get(&budget.left(self.env.now()), get, session).await }
        });
        let size = |got: &Result<GetOutcome, _>| got.as_ref().map_or(0, GetOutcome::bytes);
        let mut results = sent_together(read_in_order(gets, MAX_ANSWER_BYTES, size)).await;
        results.resize(asked, Err(RequestError::AnswerFull { limit: MAX_ANSWER_BYTES }));
        Ok(Outcome::MultiGot(results))
    }

    pub(crate) async fn batch(
        self: &Arc<Self>,
        context: &CallContext,
        request: Batch,
        session: MaybeSession<'_>,
    ) -> Result<Outcome, RequestError> {
        let Batch { table, items, consistency } = request;
        self.resolver.check_count(items.len())?;
        self.cluster.table(&table)?;
        let budget = &Budget::new(context, self.env.now());
        let puts = items.into_iter().map(|item| {
            let table = table.clone();
            let put = Put { table, item, condition: None, consistency, with_context: false };
            async move {
                let left = budget.left(self.env.now());
                match self.writes.put(&left, put, Forwarded::No, session).await? {
                    Outcome::Put(done) => Ok(done),
                    _ => Err(RequestError::Stopping),
                }
            }
        });
        let results = sent_together(stream::iter(puts).buffered(KEYS_AT_ONCE).collect()).await;
        Ok(Outcome::Batch(BatchOutcome { results }))
    }

    /// Applies all of the writes or none.
    pub(crate) async fn atomic_batch(
        self: &Arc<Self>,
        context: &CallContext,
        request: AtomicBatch,
        session: MaybeSession<'_>,
    ) -> Result<Outcome, RequestError> {
        let AtomicBatch { mut writes, consistency: level } = request;
        self.check_atomic(&writes)?;
        let first = writes.first().and_then(|write| write.item.write_id);
        let first = first.unwrap_or_else(|| WriteId(self.env.fresh_uuid()));
        let TypedParts { parts, places: order } = self.take_typed(&mut writes, level)?;
        let (mut tables, mut planned) = (Vec::new(), Vec::new());
        for (table, item) in writes.into_iter().map(|write| (write.table, write.item)) {
            let (table, write) = self.plan_write(&table, item, level)?;
            tables.push(table);
            planned.push(write);
        }
        check_rows(&planned)?;
        let budget = Budget::new(context, self.env.now());
        if let Some(session) = session {
            self.follow_session(&budget, &tables, &mut planned, level, session).await?;
        }
        let left = budget.left(self.env.now());
        let floor = self.writes.cover_deletes(&left, &tables, &mut planned, level).await?;
        self.sibling_caps.cap_batch(&budget.left(self.env.now()), &tables, &mut planned).await?;
        let context = &budget.left(self.env.now());
        let mut batching = self.batch_request(context, level, first, (planned, tables))?;
        batching.plan.stamp = batching.plan.stamp.max(floor);
        let places: Vec<_> = match session {
            Some(_) => batching.plan.writes.iter().map(|w| (w.row.keyspace, w.row.vnode)).collect(),
            None => Vec::new(),
        };
        let (outcomes, done) = match parts.is_empty() {
            true => (Vec::new(), self.batches.run_batch(batching).await?),
            false => self.run_parts(batching, parts, session).await?,
        };
        if let Some(session) = session {
            for ((keyspace, vnode), (dot, _)) in places.into_iter().zip(&done.writes) {
                session.note_written(keyspace, vnode, *dot, level);
            }
        }
        let one = |(_, stamp)| PutOutcome { applied: true, stamp, ..PutOutcome::default() };
        let mut plain = done.writes.into_iter().map(one);
        let results = order.into_iter().filter_map(|place| match place {
            Some((part, position)) => Some(put_outcome(outcomes.get(part)?, position)),
            None => plain.next(),
        });
        Ok(Outcome::Batch(BatchOutcome { results: results.map(Ok).collect() }))
    }

    /// Plans the batchlog record for these plain writes. `first` is the batch's first write ID.
    pub(super) fn batch_request(
        &self,
        context: &CallContext,
        level: ConsistencyLevel,
        first: WriteId,
        (writes, tables): (Vec<BatchWrite>, Vec<Arc<TableRef>>),
    ) -> Result<BatchRequest, RequestError> {
        let stamp = self.store.tick(self.env.wall()).map_err(|error| RequestError::Storage {
            why: error.to_string(),
            effect: Effect::NotApplied,
        })?;
        let alive = |node| self.cluster.is_alive(node);
        // A retry through any node picks the same batchlog nodes.
        let (candidates, copies) =
            keepers(self.cluster.topology(), self.env.dc(), self.env.id(), turn_of(first), alive);
        let (id, deadline) =
            (BatchId(self.env.fresh_uuid()), batch_deadline(self.env.now(), context));
        let plan = BatchPlan { id, stamp, writes, candidates, copies, deadline };
        Ok(BatchRequest { call: *context, level, plan, tables, staged: Vec::new() })
    }

    fn check_atomic(&self, writes: &[TableWrite]) -> Result<(), RequestError> {
        self.resolver.check_count(writes.len())?;
        let refuse = |why| Err(RequestError::InvalidArgument { what: "writes", why });
        let Some(first) = writes.first() else {
            return refuse("an atomic batch needs at least one write".to_owned());
        };
        let bytes = |write: &TableWrite| {
            write.item.key.len() + write.item.value.as_ref().map_or(0, Bytes::len)
        };
        let bytes: usize = writes.iter().map(bytes).sum();
        if bytes > MAX_ATOMIC_BYTES {
            return refuse(format!(
                "the atomic batch is {bytes} bytes; the limit is {MAX_ATOMIC_BYTES}"
            ));
        }
        let keyspace = first.table.keyspace();
        match writes.iter().find(|write| write.table.keyspace() != keyspace) {
            Some(other) => refuse(format!(
                "{} is not in {keyspace}; an atomic batch must stay within one keyspace",
                other.table
            )),
            None => Ok(()),
        }
    }

    /// Plans one write of an atomic batch. Refused if its level cannot be met.
    fn plan_write(
        &self,
        table: &TableName,
        item: PutItem,
        level: ConsistencyLevel,
    ) -> Result<(Arc<TableRef>, BatchWrite), RequestError> {
        let table = self.resolver.check_write(table, &item)?;
        check_expiry(&item)?;
        let ResolvedWrite { key, write } = self.resolver.resolve(&table, item, None)?;
        let LocalWrite { value, expires, context, write_id, .. } = write;
        let row = self.store.row_key(&table.def, key);
        let replicas = table.keyspace.placement.replicas(row.vnode);
        let alive = |node| self.cluster.is_alive(node);
        WritePlan::named(
            level,
            self.env.dc(),
            self.env.id(),
            replicas,
            alive,
            self.cluster.topology(),
        )?;
        let (context, over_what_is_here) = match context {
            WriteContext::None => (Context::default(), false),
            WriteContext::Seen(context) => (context, false),
            WriteContext::WhatIsHere => (Context::default(), true),
        };
        let write_id = write_id.unwrap_or_else(|| WriteId(self.env.fresh_uuid()));
        let reservers = self.cluster.live_replicas(&row);
        let write = BatchWrite {
            row,
            value,
            expires,
            context,
            over_what_is_here,
            seen: None,
            write_id,
            reservers,
        };
        Ok((table, write))
    }

    /// Orders an atomic batch after everything that the session has seen: each dot is reserved by a
    /// replica that has all of it.
    async fn follow_session(
        self: &Arc<Self>,
        budget: &Budget,
        tables: &[Arc<TableRef>],
        writes: &mut [BatchWrite],
        level: ConsistencyLevel,
        session: &OpenSession,
    ) -> Result<(), RequestError> {
        let parts = tables.iter().zip(writes.iter()).map(|(table, write)| async move {
            let (left, key) = (budget.left(self.env.now()), write.row.key.clone());
            self.writes.session_for_row(&left, table, key, level, session).await
        });
        let parts: Vec<_> = parts.collect();
        let parts: Vec<_> = stream::iter(parts).buffered(KEYS_AT_ONCE).collect().await;
        for (write, part) in writes.iter_mut().zip(parts) {
            write.seen = Some(match part?.need(write.row.keyspace, write.row.vnode) {
                Need::Dots(seen) => Arc::unwrap_or_clone(seen),
                Need::Nothing | Need::Folded => Context::default(),
            });
        }
        Ok(())
    }
}

fn turn_of(write_id: WriteId) -> u64 {
    let (high, low) = write_id.0.as_u64_pair();
    high ^ low
}

/// Two writes of one row would be concurrent with each other.
fn check_rows(writes: &[BatchWrite]) -> Result<(), RequestError> {
    let mut rows: Vec<_> = writes.iter().map(|write| (&write.row.table, &write.row.key)).collect();
    rows.sort_unstable();
    match rows.windows(2).find(|pair| pair[0] == pair[1]) {
        Some(pair) => Err(written_twice(pair[0].1)),
        None => Ok(()),
    }
}

pub(super) fn written_twice(key: &Bytes) -> RequestError {
    let why = format!("the key {key:?} is written twice in one atomic batch");
    RequestError::InvalidArgument { what: "writes", why }
}

pub(super) fn check_expiry(item: &PutItem) -> Result<(), RequestError> {
    if item.expiry != Expiry::Keep {
        return Ok(());
    }
    let why = "an atomic batch cannot keep an existing expiry, because it does not read the key";
    Err(RequestError::InvalidArgument { what: "expiry", why: why.to_owned() })
}
