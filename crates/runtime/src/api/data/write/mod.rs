//! Writes of single keys: puts, deletes, changes of expiry.

mod cached;
mod conditional;
mod delete;
mod evaluate;
mod session;
mod touch;

use std::sync::Arc;

use bytes::Bytes;
use meridian_base::boxed::pin_with;
use meridian_coordinator::{Route, route};
use meridian_service::{
    CallContext, Expiry, Get, GetOutcome, Outcome, Put, PutItem, PutOutcome, Request, RequestError,
};
use meridian_store::Store;
use meridian_types::{ConsistencyLevel, NodeId, TableName, WriteId};

use super::another_replica_may_lead;
use super::read::Reads;
use super::resolve::{ResolvedWrite, Resolver};
use super::rows::RowReader;
use super::serial::scope_of;
use super::sibling_caps::SiblingCaps;
use super::transact::Transactions;
use super::typed::TypedWrites;
use crate::cache::L2;
use crate::cluster::{ClusterView, TableRef};
use crate::coordinate::{Intents, MaybeSession, WriteCoordinator, read_level};
use crate::env::Env;
use crate::load::{Budget, Forwarded};
use crate::net::Rpc;
use crate::replica::Replica;

pub(crate) use evaluate::PlainEvaluator;

/// Serves puts, deletes and expiry changes of single keys.
pub(crate) struct Writes {
    env: Arc<Env>,
    store: Store,
    cluster: Arc<ClusterView>,
    rpc: Arc<Rpc>,
    replica: Arc<Replica>,
    write_coordinator: Arc<WriteCoordinator>,
    intents: Arc<Intents>,
    resolver: Arc<Resolver>,
    row_reader: Arc<RowReader>,
    sibling_caps: Arc<SiblingCaps>,
    reads: Arc<Reads>,
    typed_writes: Arc<TypedWrites>,
    transactions: Arc<Transactions>,
    l2: Arc<L2>,
}

impl Writes {
    #[expect(clippy::too_many_arguments, reason = "one argument for each dependency")]
    pub(crate) fn new(
        env: Arc<Env>,
        store: Store,
        cluster: Arc<ClusterView>,
        rpc: Arc<Rpc>,
        replica: Arc<Replica>,
        write_coordinator: Arc<WriteCoordinator>,
        intents: Arc<Intents>,
        resolver: Arc<Resolver>,
        row_reader: Arc<RowReader>,
        sibling_caps: Arc<SiblingCaps>,
        reads: Arc<Reads>,
        typed_writes: Arc<TypedWrites>,
        transactions: Arc<Transactions>,
        l2: Arc<L2>,
    ) -> Self {
        Self {
            env,
            store,
            cluster,
            rpc,
            replica,
            write_coordinator,
            intents,
            resolver,
            row_reader,
            sibling_caps,
            reads,
            typed_writes,
            transactions,
            l2,
        }
    }

    pub(crate) async fn put(
        self: &Arc<Self>,
        context: &CallContext,
        put: Put,
        forwarded: Forwarded,
        session: MaybeSession<'_>,
    ) -> Result<Outcome, RequestError> {
        if scope_of(put.consistency).is_some() {
            cached::check_level(&*self.cluster.table(&put.table)?, put.consistency)?;
            return self.reads.serve_serial(context, Request::Put(put), forwarded, session).await;
        }
        let table = self.resolver.check_write(&put.table, &put.item)?;
        if let Some(policy) = &table.l2 {
            let written = self.put_cached(context, (&table, policy), put, forwarded, session);
            return Box::pin(written).await;
        }
        self.put_to_replicas(context, &table, put, forwarded, session).await
    }

    async fn put_to_replicas(
        self: &Arc<Self>,
        context: &CallContext,
        table: &Arc<TableRef>,
        mut put: Put,
        forwarded: Forwarded,
        session: MaybeSession<'_>,
    ) -> Result<Outcome, RequestError> {
        if table.is_typed() {
            let written =
                pin_with(|| self.typed_writes.put_value(context, table, put, forwarded, session));
            return written.await.map(Outcome::Put);
        }
        if put.condition.is_some() {
            // A write at ANY may be logged on a node that cannot check its condition.
            put.consistency = read_level(put.consistency);
            if self.cluster.all_upgraded() || self.cluster.is_forming() {
                return Box::pin(self.put_conditionally(context, put, forwarded, session)).await;
            }
        }
        if let Some(session) = session {
            let written = Box::pin(self.put_in_session(context, table, put, forwarded, session));
            return written.await.map(Outcome::Put);
        }
        match self.route_write(table, &put.item.key, put.consistency, forwarded)? {
            Route::Here => self.put_here(context, table, put, None).await.map(Outcome::Put),
            Route::HandTo(node) => Box::pin(self.forward_put(context, table, put, node)).await,
            Route::StoreIntent => self.store_intent(table, put.item).await.map(Outcome::Put),
        }
    }

    /// Forwards a put to `first`, and then to the other local replicas if it declines.
    async fn forward_put(
        &self,
        context: &CallContext,
        table: &TableRef,
        mut put: Put,
        first: NodeId,
    ) -> Result<Outcome, RequestError> {
        // The ID is assigned here, so that the replica mints one dot however often the write
        // arrives.
        put.item.write_id.get_or_insert_with(|| WriteId(self.env.fresh_uuid()));
        let replicas = table.keyspace.placement.replicas(self.store.vnode_of(&put.item.key));
        let is_other = |node: &NodeId| *node != first && self.cluster.is_alive(*node);
        let mut others = replicas.in_dc(self.env.dc()).iter().copied().filter(is_other);
        let (budget, mut leader) = (Budget::new(context, self.env.now()), first);
        loop {
            let (left, request) = (budget.left(self.env.now()), Request::Put(put.clone()));
            let result = self.rpc.forward(&left, leader, put.consistency, request).await;
            match others.next() {
                Some(next) if result.as_ref().is_err_and(another_replica_may_lead) => leader = next,
                _ => return result,
            }
        }
    }

    fn route_write(
        &self,
        table: &TableRef,
        key: &Bytes,
        level: ConsistencyLevel,
        forwarded: Forwarded,
    ) -> Result<Route, RequestError> {
        if forwarded == Forwarded::Yes {
            return Ok(Route::Here);
        }
        let replicas = table.keyspace.placement.replicas(self.store.vnode_of(key));
        let alive = |node| self.cluster.is_alive(node);
        let suspect = |node| self.cluster.is_suspect(node);
        route(
            level,
            self.env.dc(),
            self.env.id(),
            replicas,
            alive,
            suspect,
            self.cluster.topology(),
        )
    }

    async fn put_here(
        self: &Arc<Self>,
        context: &CallContext,
        table: &TableRef,
        put: Put,
        session: MaybeSession<'_>,
    ) -> Result<PutOutcome, RequestError> {
        let Put { table: name, item, condition, consistency, with_context } = put;
        let mut context = *context;
        let before = if condition.is_some() || item.expiry == Expiry::Keep {
            let budget = Budget::new(&context, self.env.now());
            let before =
                self.value_before(&context, &name, &item.key, consistency, session).await?;
            context = budget.left(self.env.now());
            Some(before)
        } else {
            None
        };
        let existed = before.as_ref().map(|before| !before.values.is_empty());
        if condition.is_some_and(|condition| !condition.holds(existed == Some(true))) {
            return Ok(PutOutcome { applied: false, existed, ..PutOutcome::default() });
        }
        let mut resolved = self.resolver.resolve(table, item, before.as_ref())?;
        if resolved.write.value.is_none() {
            let budget = Budget::new(&context, self.env.now());
            Box::pin(self.cover_delete(&context, table, &mut resolved, consistency)).await?;
            context = budget.left(self.env.now());
        }
        if self.sibling_caps.needs_cap_check(table, &resolved.key, resolved.write.value.as_ref()) {
            Box::pin(self.sibling_caps.cap_put(table, &mut resolved)).await?;
        }
        let ResolvedWrite { key, write } = resolved;
        let waiting =
            self.write_coordinator.put_row(&context, table, key.clone(), write, consistency)?;
        let written = waiting.written(consistency).await?;
        if let Some(session) = session {
            let vnode = self.store.vnode_of(&key);
            session.note_written(table.keyspace.def.id, vnode, written.done.dot, consistency);
        }
        let context = with_context.then(|| self.resolver.seal(table, &key, &written.context));
        Ok(PutOutcome { applied: true, existed, context, stamp: written.done.stamp })
    }

    async fn value_before(
        self: &Arc<Self>,
        context: &CallContext,
        table: &TableName,
        key: &Bytes,
        level: ConsistencyLevel,
        session: MaybeSession<'_>,
    ) -> Result<GetOutcome, RequestError> {
        let get = Get {
            table: table.clone(),
            key: key.clone(),
            consistency: read_level(level),
            with_context: true,
        };
        self.reads.get_stored(context, get, session).await
    }

    /// Logs an ANY write that no replica can take now. It stays durable here, without a dot, until
    /// a replica is reachable.
    async fn store_intent(
        self: &Arc<Self>,
        table: &TableRef,
        item: PutItem,
    ) -> Result<PutOutcome, RequestError> {
        let ResolvedWrite { key, write } = self.resolver.resolve(table, item, None)?;
        self.sibling_caps.cap_pending(table, &key, &write)?;
        let row = self.store.row_key(&table.def, key);
        let stamp = self.intents.log_intent(row, write).await?;
        Ok(PutOutcome { applied: true, existed: None, context: None, stamp })
    }
}
