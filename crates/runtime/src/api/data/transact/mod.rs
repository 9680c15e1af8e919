//! Serves transactions: finds the replica that runs one, and forwards it there.

mod executor;

use std::sync::Arc;

use bytes::Bytes;
use meridian_base::boxed::pin_with;
use meridian_coordinator::leadership::ForwardedTransaction;
use meridian_crdt::typed::Operation;
use meridian_service::{
    CallContext, Change, Effect, InSession, Outcome, Program, Put, PutItem, Request, RequestError,
    Results, SessionOutcome, Transaction, TransactionOutcome,
};
use meridian_store::Store;
use meridian_types::{ConsistencyLevel, NodeId, TableName, VnodeId, WriteId};

use super::another_replica_may_lead;
use super::resolve::Resolver;
use super::serial::scope_of;
use crate::cluster::{ClusterView, TableRef};
use crate::coordinate::{Leadership, MaybeSession, read_level};
use crate::env::Env;
use crate::load::{Budget, Forwarded};
use crate::net::Rpc;

pub(crate) use executor::Executor;

/// Coordinates transactions.
pub(crate) struct Transactions {
    env: Arc<Env>,
    store: Store,
    cluster: Arc<ClusterView>,
    rpc: Arc<Rpc>,
    leadership: Arc<Leadership>,
    resolver: Arc<Resolver>,
    executor: Arc<Executor>,
}

impl Transactions {
    pub(crate) fn new(
        env: Arc<Env>,
        store: Store,
        cluster: Arc<ClusterView>,
        rpc: Arc<Rpc>,
        leadership: Arc<Leadership>,
        resolver: Arc<Resolver>,
        executor: Arc<Executor>,
    ) -> Self {
        Self { env, store, cluster, rpc, leadership, resolver, executor }
    }

    /// Runs a transaction on its leading replica. [`Transaction::session`] is ignored in favour of
    /// `session`.
    pub(crate) async fn run(
        &self,
        context: &CallContext,
        transaction: Transaction,
        forwarded: Forwarded,
        session: MaybeSession<'_>,
    ) -> Result<TransactionOutcome, RequestError> {
        let read_at = read_level(transaction.consistency);
        let mut request = ForwardedTransaction { transaction, read_at };
        if forwarded == Forwarded::Yes {
            return self.run_here(context, &request, session).await;
        }
        let (table, vnode) = self.locate(&request.transaction)?;
        let budget = Budget::new(context, self.env.now());
        let Some(session) = session else {
            return self.run_at_any(&budget, (&table, vnode), request, None).await;
        };
        let level = request.transaction.consistency;
        let (part, raised) = session.split_for_write(table.keyspace.def.id, vnode, level);
        request.read_at = raised.unwrap_or(read_at);
        let result = self.run_at_any(&budget, (&table, vnode), request, Some(&part)).await;
        session.merge(part);
        result
    }

    /// Runs a transaction of one request, and returns that request's outcome.
    pub(crate) async fn run_single(
        &self,
        context: &CallContext,
        transaction: Transaction,
        forwarded: Forwarded,
        session: MaybeSession<'_>,
    ) -> Result<Option<Outcome>, RequestError> {
        Ok(match self.run(context, transaction, forwarded, session).await?.results {
            Some(Results::Outcomes(mut outcomes)) => outcomes.pop(),
            _ => None,
        })
    }

    /// Runs a transaction that another node has forwarded.
    pub(crate) async fn run_here(
        &self,
        context: &CallContext,
        request: &ForwardedTransaction,
        session: MaybeSession<'_>,
    ) -> Result<TransactionOutcome, RequestError> {
        let (table, vnode) = self.locate(&request.transaction)?;
        self.executor.accept_forwarded()?;
        self.executor.execute(context, (&table, vnode), request, session).await
    }

    /// Checks a transaction, and returns its table and vnode.
    pub(super) fn locate(
        &self,
        transaction: &Transaction,
    ) -> Result<(Arc<TableRef>, VnodeId), RequestError> {
        let level = transaction.consistency;
        if scope_of(level).is_some() {
            return Err(RequestError::Level { level, why: "is not supported in transactions" });
        }
        let invalid =
            |why: &str| RequestError::InvalidArgument { what: "keys", why: why.to_owned() };
        let watched = transaction.watched.iter().map(|(key, _)| key);
        self.resolver.check_count(transaction.keys.len().max(watched.len()))?;
        let first =
            transaction.keys.first().ok_or_else(|| invalid("at least one key is needed"))?;
        let vnode = self.store.vnode_of(first);
        for key in transaction.keys.iter().chain(watched) {
            self.env.options().limits.check_key(key)?;
            if key != first && self.store.vnode_of(key) != vnode {
                return Err(invalid("the keys of a transaction must share one hash slot"));
            }
        }
        Ok((self.cluster.table(&transaction.table)?, vnode))
    }

    /// Tries the candidates in order. A transaction that may have been applied is never sent to
    /// another one.
    async fn run_at_any(
        &self,
        budget: &Budget,
        (table, vnode): (&TableRef, VnodeId),
        mut request: ForwardedTransaction,
        session: MaybeSession<'_>,
    ) -> Result<TransactionOutcome, RequestError> {
        let (me, transaction) = (self.env.id(), &request.transaction);
        let (level, read_only) = (transaction.consistency, transaction.read_only);
        let mut candidates = self.leadership.candidates(table, vnode, level)?;
        // Key versions are valid only on the replica that issued them.
        if read_only && !transaction.with_versions && transaction.watched.is_empty() {
            candidates.sort_by_key(|node| *node != me);
        }
        let mut last_error = None;
        for (tried, &node) in candidates.iter().enumerate() {
            let mut call = budget.left(self.env.now());
            let result = if node == me {
                self.executor.execute(&call, (table, vnode), &request, session).await
            } else {
                if read_only {
                    // A silent replica must leave time for the others.
                    call.timeout /= if tried + 1 < candidates.len() { 2 } else { 1 };
                } else {
                    // The link may deliver the request twice.
                    let id = || WriteId(self.env.fresh_uuid());
                    request.transaction.write_id.get_or_insert_with(id);
                }
                pin_with(|| self.forward(&call, node, request.clone(), session)).await
            };
            match result {
                Err(RequestError::Stopping) if last_error.is_some() => {}
                Err(error) if another_replica_may_lead(&error) => last_error = Some(error),
                result => return result,
            }
        }
        Err(last_error.unwrap_or(RequestError::Stopping))
    }

    async fn forward(
        &self,
        call: &CallContext,
        node: NodeId,
        mut request: ForwardedTransaction,
        session: MaybeSession<'_>,
    ) -> Result<TransactionOutcome, RequestError> {
        let (key, level) = (self.resolver.token_key(), request.transaction.consistency);
        let read_only = request.transaction.read_only;
        request.transaction.session = session.map(|session| vec![session.seal(key)]);
        let result = match self.cluster.is_upgraded(node) {
            true => self.rpc.forward_transaction(call, node, request).await,
            false => self.forward_to_old_node(call, node, request.transaction).await,
        };
        let mut outcome = result.map_err(|error| match error {
            _ if read_only && error.effect() != Effect::NotApplied => no_effect(level, &error),
            error => error,
        })?;
        if let (Some(session), Some(token)) = (session, outcome.session.take()) {
            session.join(key, &token)?;
        }
        Ok(outcome)
    }

    /// A node with protocol 2 leads single writes, and knows no other transactions.
    async fn forward_to_old_node(
        &self,
        call: &CallContext,
        node: NodeId,
        transaction: Transaction,
    ) -> Result<TransactionOutcome, RequestError> {
        let (level, write_id) = (transaction.consistency, transaction.write_id);
        let is_plain = transaction.watched.is_empty() && !transaction.with_versions;
        let only = match transaction.program {
            Program::Requests(mut requests) if is_plain && requests.len() == 1 => requests.pop(),
            _ => None,
        };
        let mut request = match only {
            Some(Request::Change(change)) if !adds_float(&change) => {
                Request::Change(Change { write_id, ..change })
            }
            Some(Request::Put(put)) => {
                Request::Put(Put { item: PutItem { write_id, ..put.item }, ..put })
            }
            Some(touch @ Request::Touch(_)) => touch,
            _ => return Err(RequestError::not_upgraded(level, &self.cluster.name_of(node))),
        };
        if let Some(tokens) = transaction.session {
            request = Request::InSession(InSession { tokens, request: Box::new(request) });
        }
        let (outcome, session) = match self.rpc.forward(call, node, level, request).await? {
            Outcome::InSession(SessionOutcome { token, outcome }) => (*outcome, Some(token)),
            outcome => (outcome, None),
        };
        let results = Some(Results::Outcomes(vec![outcome]));
        Ok(TransactionOutcome { results, session, ..TransactionOutcome::default() })
    }
}

/// A transaction of one request on one key.
pub(super) fn single(
    (table, key): (TableName, Bytes),
    request: Request,
    level: ConsistencyLevel,
    write_id: Option<WriteId>,
) -> Transaction {
    let mut transaction =
        Transaction::new(table, vec![key], Program::Requests(vec![request]), level);
    transaction.write_id = write_id;
    transaction
}

/// Whether a change has the one operation that protocol 2 cannot decode.
fn adds_float(change: &Change) -> bool {
    change.steps.iter().any(|step| matches!(step.operation, Operation::AddFloat(_)))
}

fn no_effect(level: ConsistencyLevel, cause: &dyn std::fmt::Display) -> RequestError {
    RequestError::Failed { level, acks: Vec::new(), why: cause.to_string(), write: false }
}
