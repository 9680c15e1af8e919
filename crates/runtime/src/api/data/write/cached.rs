//! Writes to tables that use the L2 cache.
//!
//! Write-behind acknowledges from a durable log of the client's datacenter. Where that datacenter
//! has replicas, the log is a replica's WAL, which fixes the order of a key's writes at once.
//! Elsewhere it is the log of pending ANY writes on one node for each key.

use std::sync::Arc;

use bytes::Bytes;
use meridian_cache::{Policy, Strategy};
use meridian_service::{
    CallContext, Effect, Expiry, Get, Outcome, Put, PutOutcome, Request, RequestError,
};
use meridian_types::{ConsistencyLevel, NodeId, TableName, WriteId};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::Writes;
use crate::api::data::resolve::ResolvedWrite;
use crate::cluster::TableRef;
use crate::coordinate::MaybeSession;
use crate::load::{Budget, Forwarded};

pub(super) fn is_write_behind(table: &TableRef) -> bool {
    table.l2.as_ref().is_some_and(|policy| policy.strategy == Strategy::WriteBehind)
}

/// Refuses a level that needs more than the write-behind queue.
pub(super) fn check_level(table: &TableRef, level: ConsistencyLevel) -> Result<(), RequestError> {
    if level == ConsistencyLevel::Any || !is_write_behind(table) {
        return Ok(());
    }
    let why = "cannot be honoured by a write-behind table; write at ANY or change its l2_strategy";
    Err(RequestError::Level { level, why })
}

impl Writes {
    pub(super) async fn put_cached(
        self: &Arc<Self>,
        context: &CallContext,
        (table, policy): (&Arc<TableRef>, &Policy),
        put: Put,
        forwarded: Forwarded,
        session: MaybeSession<'_>,
    ) -> Result<Outcome, RequestError> {
        let (key, is_conditional) = (put.item.key.clone(), put.condition.is_some());
        let replicas = table.keyspace.placement.replicas(self.store.vnode_of(&key));
        let is_replica = replicas.contains(self.env.id());
        let is_remote = replicas.in_dc(self.env.dc()).is_empty();
        if policy.strategy == Strategy::WriteBehind {
            check_level(table, put.consistency)?;
            if is_conditional || put.item.expiry == Expiry::Keep || session.is_some() {
                let why = "on a write-behind table supports no condition, kept TTL or session";
                return Err(RequestError::Level { level: put.consistency, why });
            }
            let are_down = || !replicas.all().iter().any(|node| self.cluster.is_alive(*node));
            if !is_replica && (is_remote || are_down()) {
                return self.put_behind(context, (table, policy), put, forwarded).await;
            }
        }
        let budget = Budget::new(context, self.env.now());
        let outcome = self.put_to_replicas(context, table, put, forwarded, session).await?;
        // A plain put that was forwarded within the datacenter has updated the cache there.
        let is_handled = !is_replica && !is_remote && !is_conditional;
        if !is_handled && matches!(outcome, Outcome::Put(PutOutcome { applied: true, .. })) {
            let left = budget.left(self.env.now());
            self.l2.written(&left, (table, policy), &key, is_replica && !is_conditional).await;
        }
        Ok(outcome)
    }

    async fn put_behind(
        &self,
        context: &CallContext,
        (table, policy): (&TableRef, &Policy),
        mut put: Put,
        forwarded: Forwarded,
    ) -> Result<Outcome, RequestError> {
        let budget = Budget::new(context, self.env.now());
        let holder = self.queue_holder(&put.item.key);
        if forwarded == Forwarded::No && holder != self.env.id() {
            put.item.write_id.get_or_insert_with(|| WriteId(self.env.fresh_uuid()));
            let request = Request::Put(put.clone());
            match self.rpc.forward(context, holder, put.consistency, request).await {
                // A holder whose queue is full still has earlier writes of the key.
                Err(error)
                    if error.effect() == Effect::NotApplied
                        && !matches!(error, RequestError::Overloaded { .. }) => {}
                result => return result,
            }
        }
        let ResolvedWrite { key, write } = self.resolver.resolve(table, put.item, None)?;
        let row = self.store.row_key(&table.def, key.clone());
        let stamp = self.intents.log_intent(row, write.clone()).await?;
        self.l2.queued(&budget.left(self.env.now()), (table, policy), &key, (write, stamp)).await;
        Ok(Outcome::Put(PutOutcome { applied: true, existed: None, context: None, stamp }))
    }

    /// The live node of this datacenter that queues the writes of a key, and so keeps their order.
    fn queue_holder(&self, key: &[u8]) -> NodeId {
        let me = self.env.id();
        let local = self.cluster.topology().nodes_in(self.env.dc());
        let live = local.map(|node| node.id).filter(|it| *it == me || self.cluster.is_alive(*it));
        live.max_by_key(|node| xxh3_64_with_seed(key, node.0.into())).unwrap_or(me)
    }

    /// Whether a key has a value, as far as a read at ONE can tell. A write-behind delete reports
    /// this, and does not depend on it.
    pub(super) async fn seems_to_exist(
        &self,
        context: &CallContext,
        table: &TableName,
        key: &Bytes,
    ) -> bool {
        let (table, key, consistency) = (table.clone(), key.clone(), ConsistencyLevel::One);
        let get = Get { table, key, consistency, with_context: false };
        let context = CallContext { timeout: context.timeout / 2, ..*context };
        self.reads.get(&context, get, None).await.is_ok_and(|found| !found.values.is_empty())
    }
}
