//! Runs a transaction on this replica: catches up, evaluates, and replicates or confirms.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use futures::future::select;
use meridian_coordinator::leadership::ForwardedTransaction;
use meridian_crdt::{Dot, VnodeClock};
use meridian_service::{
    CallContext, Effect, Only, Program, Request, RequestError, Shows, Transaction,
    TransactionOutcome,
};
use meridian_types::VnodeId;

use crate::api::data::PlainEvaluator;
use crate::api::data::rows::raised_read_error;
use crate::cluster::TableRef;
use crate::coordinate::{Group, LeaderPermit, Leadership, MaybeSession, Need, read_level};
use crate::env::{Env, millis};
use crate::load::{Budget, Load};
use crate::net::Rpc;
use crate::replica::{Attempt, Evaluated, Evaluator, Replica};

/// A stopping node keeps its links until no transaction has arrived or run for this long, so that
/// its last replies and refusals are delivered.
const QUIET_MS: u64 = 20;

/// The longest that a stopping node waits for that.
const MAX_DRAIN_MS: u64 = 1_000;

/// Runs the transactions that this replica leads.
pub(crate) struct Executor {
    env: Arc<Env>,
    rpc: Arc<Rpc>,
    load: Arc<Load>,
    replica: Arc<Replica>,
    evaluator: Arc<Evaluator>,
    plain: Arc<PlainEvaluator>,
    leadership: Arc<Leadership>,
    running: AtomicUsize,
    /// The time until which a stopping node keeps its links.
    busy_until: AtomicU64,
}

/// Counts a running transaction.
struct Running<'a>(&'a AtomicUsize);

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Executor {
    pub(crate) fn new(
        env: Arc<Env>,
        rpc: Arc<Rpc>,
        load: Arc<Load>,
        replica: Arc<Replica>,
        evaluator: Arc<Evaluator>,
        plain: Arc<PlainEvaluator>,
        leadership: Arc<Leadership>,
    ) -> Self {
        let (running, busy_until) = (AtomicUsize::new(0), AtomicU64::new(0));
        Self { env, rpc, load, replica, evaluator, plain, leadership, running, busy_until }
    }

    /// Refuses a forwarded transaction while the node is stopping. Its coordinator then turns to
    /// the next replica.
    pub(super) fn accept_forwarded(&self) -> Result<(), RequestError> {
        self.busy_until.store(self.env.now().plus(QUIET_MS).0, Ordering::Relaxed);
        if self.env.is_stopping() { Err(RequestError::Stopping) } else { Ok(()) }
    }

    /// Waits until a stopping node has answered the transactions that other nodes forwarded.
    pub(crate) async fn drain(&self) {
        let limit = self.env.now().plus(MAX_DRAIN_MS);
        while self.env.now() < limit {
            if self.running.load(Ordering::Relaxed) > 0 {
                self.busy_until.store(self.env.now().plus(2 * QUIET_MS).0, Ordering::Relaxed);
            } else if self.env.now().0 >= self.busy_until.load(Ordering::Relaxed) {
                return;
            }
            self.env.pause(QUIET_MS).await;
        }
    }

    /// Runs a transaction here, and waits for the replicas that its level requires.
    pub(super) async fn execute(
        &self,
        context: &CallContext,
        (table, vnode): (&TableRef, VnodeId),
        request: &ForwardedTransaction,
        session: MaybeSession<'_>,
    ) -> Result<TransactionOutcome, RequestError> {
        self.running.fetch_add(1, Ordering::Relaxed);
        let _running = Running(&self.running);
        let (transaction, budget) = (&request.transaction, Budget::new(context, self.env.now()));
        let (keyspace, level) = (table.keyspace.def.id, transaction.consistency);
        let (permit, evaluated) = self.evaluate(&budget, (table, vnode), request, session).await?;
        let Evaluated { outcome, group, commit, clock, retried } = evaluated;
        if group.is_empty() {
            self.replica.committed(&commit).await.map_err(|refusal| RequestError::Storage {
                why: refusal.to_string(),
                effect: Effect::NotApplied,
            })?;
            self.leadership.confirm(&budget, table, &permit, &clock).await?;
            if let Some(session) = session {
                session.note_clock(keyspace, vnode, &clock, read_level(level));
            }
            if !table.is_typed() {
                let key = transaction.keys.first().map_or(&[][..], |key| key);
                return Box::pin(self.plain.merge_siblings(table, key, outcome?)).await;
            }
            return outcome;
        }
        let basis = match retried {
            false => permit.basis(&clock),
            true => permit.basis_of_retry().filter(|_| depends_on_state(transaction)),
        };
        let group = Group { writes: group, write_id: transaction.write_id, basis };
        self.load.note_stored(table);
        self.leadership.replicate(&budget, permit, &group, commit).await?;
        if let Some(session) = session {
            for (_, delta) in &group.writes {
                session.note_written(keyspace, vnode, delta.entry.dot, level);
            }
        }
        outcome
    }

    /// Catches up and evaluates. An error has written nothing, unless it says otherwise.
    async fn evaluate(
        &self,
        budget: &Budget,
        (table, vnode): (&TableRef, VnodeId),
        ForwardedTransaction { transaction, read_at }: &ForwardedTransaction,
        session: MaybeSession<'_>,
    ) -> Result<(LeaderPermit, Evaluated), RequestError> {
        let (level, leads) = (transaction.consistency, !transaction.read_only);
        let (keyspace, mut preparations) = (table.keyspace.def.id, 0);
        let plain = match table.is_typed() {
            true => None,
            false => Some(Box::pin(self.plain.prepare(table, transaction)).await?),
        };
        loop {
            let (levels, checked) = ((level, *read_at), Some(transaction));
            let permit =
                self.leadership.prepare(budget, table, vnode, levels, leads, checked).await;
            let permit = permit.map_err(|error| match *read_at == read_level(level) {
                true => error,
                false => raised_read_error(level, *read_at, error),
            })?;
            if let Some(Need::Dots(seen)) = session.map(|it| it.need(keyspace, vnode)) {
                Box::pin(self.replica.require_seen((keyspace, vnode), &seen, level)).await?;
            }
            self.load.check_time(&budget.left(self.env.now()), level)?;
            self.rpc.check_room()?;
            let epoch = Some(permit.epoch());
            let evaluate = || match &plain {
                None => self.evaluator.evaluate(table, transaction, epoch),
                Some(plain) => {
                    self.plain.evaluate(table, (transaction, plain), epoch).map(Attempt::Done)
                }
            };
            let mut attempt =
                self.leadership.exclusively(&permit, evaluate, new_group).transpose()?;
            // A new probe would let the next staged part take the keys first.
            while let Some(Attempt::Held(release)) = attempt {
                let left = millis(budget.left(self.env.now()).timeout);
                select(Box::pin(release.wait()), self.env.sleep(self.env.now().plus(left))).await;
                self.load.check_time(&budget.left(self.env.now()), level)?;
                attempt = self.leadership.exclusively(&permit, evaluate, new_group).transpose()?;
            }
            match attempt {
                Some(Attempt::Done(evaluated)) => return Ok((permit, evaluated)),
                Some(Attempt::NeedsIndex(index)) => {
                    Box::pin(self.evaluator.prepare(table, index, preparations)).await?;
                    preparations += 1;
                }
                Some(Attempt::Held(_)) | None => self.leadership.back_off().await,
            }
        }
    }
}

/// The dots that an attempt has minted, and the clock that it saw.
fn new_group(attempt: &Result<Attempt, RequestError>) -> Option<(Vec<Dot>, &VnodeClock)> {
    let Ok(Attempt::Done(Evaluated { group, clock, retried: false, .. })) = attempt else {
        return None;
    };
    Some((group.iter().map(|(_, delta)| delta.entry.dot).collect(), clock))
}

/// Whether a client may rely on the reply being computed from current data: it returns a value or
/// reports a condition. A retry gets such a reply only if no other replica has led since.
fn depends_on_state(transaction: &Transaction) -> bool {
    let is_blind = |request: &Request| match request {
        Request::Change(change) => {
            let is_unconditional = change.steps.iter().all(|step| step.only == Only::Always);
            is_unconditional
                && change.condition.is_none()
                && change.pop.is_none()
                && change.shows == Shows::Nothing
        }
        Request::Put(put) => put.condition.is_none(),
        Request::Delete(_) | Request::Touch(_) | Request::Batch(_) => true,
        _ => false,
    };
    let Program::Requests(requests) = &transaction.program else { return true };
    !transaction.watched.is_empty() || !requests.iter().all(is_blind)
}
