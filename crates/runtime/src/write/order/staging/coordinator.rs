//! The coordinator of a transaction across slots: stages the parts, logs them and commits them.
//!
//! Parts are sorted, and the coordinator waits for a held key only while it holds no later part, so
//! transactions cannot deadlock.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use futures::stream::{self, StreamExt};
use meridian_coordinator::BatchDone;
use meridian_coordinator::leadership::DotRange;
use meridian_coordinator::message::{Refusal, ReplicaReply, ReplicaRequest};
use meridian_coordinator::stage::{FinishRequest, StageRequest, StagedPart, Ticket};
use meridian_service::{CallContext, Effect, RequestError};
use meridian_store::Store;
use meridian_transport::Class;
use meridian_types::{BatchId, ConsistencyLevel, Mutation, NodeId, broken};
use meridian_wire::replica::PeerBody;
use tokio::sync::{mpsc, oneshot};

use super::merge::{merge, split};
use super::parts::{
    Earlier, Gate, Held, PartPlan, Revision, assert_committable, carry_over, check_replies,
    check_size, is_partly_forgotten, named_writes, share_stamp,
};
use super::{Stager, WAIT_MS, not_applied, unknown};
use crate::cluster::{ClusterView, TableRef};
use crate::coordinate::{ReplicaAttempt, RetryRule, fail_over};
use crate::env::{Env, Spawner, millis, spawner};
use crate::load::{Budget, Load};
use crate::net::{MAX_FORWARDED, Rpc, RpcError, encode};
use crate::replica::{is_ordered, reply_lost};
use crate::write::commit::row_of;
use crate::write::order::batchlog::{BatchCoordinator, BatchRequest};
use crate::write::order::vote::LeaderRouter;
use crate::write::order::{Home, Homes};

/// The number of parts that are staged or committed at once.
const PARTS_AT_ONCE: usize = 256;

/// How often a transaction starts again when no node has logged it. A replica that returns from a
/// partition aborts the transactions of the coordinators that it cannot reach yet.
const MAX_RESTARTS: u8 = 3;

/// The committed parts and the plain writes; `None` if a watched key had changed.
pub(crate) type Committed = Option<(Vec<StagedPart>, BatchDone)>;

/// Runs transactions across slots.
pub(crate) struct StagedBatches {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) rpc: Arc<Rpc>,
    pub(crate) load: Arc<Load>,
    pub(crate) leaders: Arc<LeaderRouter>,
    pub(crate) batches: Arc<BatchCoordinator>,
    pub(crate) stager: Arc<Stager>,
    pub(crate) homes: Arc<Homes>,
}

impl StagedBatches {
    /// Runs a transaction in its own task, so that it releases its keys if the client disconnects.
    ///
    /// `parts` are sorted by table and slot. `batch` logs their deltas with its own plain writes.
    pub(crate) async fn run(
        self: &Arc<Self>,
        parts: Vec<PartPlan>,
        batch: BatchRequest,
        gate: Gate,
    ) -> Result<Committed, RequestError> {
        let (level, (reply, answer)) = (batch.level, oneshot::channel());
        self.spawn(
            move |this| async move { drop(reply.send(this.drive(parts, batch, gate).await)) },
        );
        answer.await.unwrap_or_else(|_ended| Err(unknown(level, "the node stopped")))
    }

    async fn drive(
        &self,
        mut parts: Vec<PartPlan>,
        mut batch: BatchRequest,
        gate: Gate,
    ) -> Result<Committed, RequestError> {
        let (budget, level) = (Budget::new(&batch.call, self.env.now()), batch.level);
        let Gate { mut precondition, revisions, may_merge } = gate;
        let mut counts = Vec::new();
        if may_merge {
            (parts, counts) = merge(parts, &self.store, &self.stager.evaluator);
        }
        let counts = counts.into_iter().chain(std::iter::repeat(1));
        // A precondition is tied to the batch's ID.
        let mut restarts = if precondition.is_some() { 0 } else { MAX_RESTARTS };
        let mut retry = RetryRule::new(budget);
        let (_running, held, logged) = loop {
            // The clients of healthy nodes would wait for the keys that this one holds.
            while self.cluster.impaired().is_slow(self.env.id()) {
                if budget.deadline().since(self.env.now()) <= WAIT_MS {
                    return Err(not_applied(level, "this node is impaired; use another one"));
                }
                self.env.pause(WAIT_MS).await;
            }
            let running = self.batches.batchlog().coordinate(batch.plan.id, self.env.now());
            let held = self.hold_all(&budget, &batch, &mut parts, revisions.clone()).await?;
            let Some(mut held) = held else { return Ok(None) };
            assert_committable(&parts, &held);
            share_stamp(&parts, &mut held);
            // A split of the ring may divide a merged part, so each of its slots counts.
            let written =
                held.iter().zip(counts.clone()).filter(|(it, _)| !it.part.group.is_empty());
            let slots: usize = written.map(|(_, count)| count).sum();
            // One slot is atomic without a log, but a precondition may have others ask the log about it.
            let is_logged = (slots > 1 && !broken(Mutation::CommitPartsUnlogged))
                || !batch.plan.writes.is_empty()
                || precondition.is_some();
            if !is_logged {
                break (running, held, None);
            }
            if let Some(check) = precondition.take() {
                let holds = check(held.iter().map(Held::changes).collect()).await;
                if holds != Ok(true) {
                    self.abort(&budget, level, held.iter().collect()).await;
                    return holds.map(|_| None);
                }
            }
            let staged = parts.iter().zip(&held).flat_map(named_writes).collect();
            let record =
                BatchRequest { call: budget.left(self.env.now()), staged, ..batch.clone() };
            let error = match self.log(&budget, record, &held).await {
                Ok(done) => break (running, held, Some(done)),
                Err(error) => error,
            };
            let is_transient = restarts > 0 && matches!(error, RequestError::Failed { .. });
            retry.after(&self.env, error, (is_transient, false)).await?;
            (restarts, batch.plan.id) = (restarts - 1, BatchId(self.env.fresh_uuid()));
        };
        let (is_logged, done) =
            (logged.is_some(), logged.unwrap_or(BatchDone { writes: Vec::new() }));
        let (writers, readers): (Vec<&Held>, Vec<&Held>) =
            held.iter().partition(|held| !held.part.group.is_empty());
        let commits = writers.into_iter().map(|it| self.commit(&budget, it, level, is_logged));
        let results = all(Vec::from_iter(commits)).await;
        self.abort(&budget, level, readers.into_iter().filter(|it| !it.is_replicated).collect())
            .await;
        if let Some(error) = results.into_iter().find_map(Result::err) {
            return Err(if error.effect() == Effect::NotApplied {
                unknown(level, error)
            } else {
                error
            });
        }
        let staged = held.into_iter().zip(counts).flat_map(|(held, count)| split(held.part, count));
        Ok(Some((staged.collect(), done)))
    }

    /// Stages the parts until all were held at one time. Returns `None` if a watched key has changed.
    ///
    /// A reading part's hold may end without the coordinator. It is therefore released here, where
    /// the transaction can still start again if it no longer stood.
    async fn hold_all(
        &self,
        budget: &Budget,
        batch: &BatchRequest,
        parts: &mut Vec<PartPlan>,
        revisions: Option<mpsc::Sender<Revision>>,
    ) -> Result<Option<Vec<Held>>, RequestError> {
        let mut earlier = Earlier::new();
        loop {
            let mut held = Vec::with_capacity(parts.len());
            let mut ready = self.stage_all(budget, batch, parts, (&mut held, &mut earlier)).await;
            self.abort_earlier(budget, batch.level, &mut earlier).await;
            if let Some(revisions) = revisions.as_ref().filter(|_| ready == Ok(true)) {
                match Revision::ask(revisions, &held).await {
                    Ok(None) => {}
                    Ok(Some(revised)) => {
                        earlier = carry_over(std::mem::replace(parts, revised), held, parts);
                        continue;
                    }
                    Err(error) => ready = Err(error),
                }
            }
            let fits = if is_partly_forgotten(&held) {
                Err(reply_lost(batch.level))
            } else {
                check_size(&held)
            };
            let ready = ready.and_then(|is_unchanged| fits.map(|()| is_unchanged));
            if ready == Ok(true) {
                let readers = held.iter().filter(|it| it.is_replicated && it.part.group.is_empty());
                let releases = readers.map(|it| self.finish(budget, batch.level, it, it.release()));
                if all(Vec::from_iter(releases)).await.iter().all(|stood| *stood == Ok(true)) {
                    return Ok(Some(held));
                }
            }
            self.abort(budget, batch.level, held.iter().collect()).await;
            if !ready? {
                return Ok(None);
            }
        }
    }

    /// Logs the batch and applies its plain writes. If the batch may be logged although this fails,
    /// the leaders and the batchlog nodes complete it.
    async fn log(
        &self,
        budget: &Budget,
        batch: BatchRequest,
        held: &[Held],
    ) -> Result<BatchDone, RequestError> {
        let dots: Vec<_> = batch.staged.iter().map(|write| write.delta.entry.dot).collect();
        let (level, logged) = (batch.level, self.batches.run_batch(batch).await);
        if logged.as_ref().is_err_and(|error| error.effect() == Effect::NotApplied) {
            self.abort(budget, level, held.iter().collect()).await;
        }
        let mut done = logged?;
        let plain = done.writes.split_off(dots.len().min(done.writes.len()));
        if !done.writes.iter().map(|(dot, _)| dot).eq(&dots) {
            return Err(unknown(level, "the batchlog has an earlier attempt with these write IDs"));
        }
        Ok(BatchDone { writes: plain })
    }

    /// Stages the parts into `held`. Returns false if a watched key has changed.
    async fn stage_all(
        &self,
        budget: &Budget,
        batch: &BatchRequest,
        parts: &[PartPlan],
        (held, earlier): (&mut Vec<Held>, &mut Earlier),
    ) -> Result<bool, RequestError> {
        let mut may_wait = false;
        while held.len() < parts.len() {
            self.load.check_time(&budget.left(self.env.now()), batch.level)?;
            let next = (held.len()..parts.len()).take(if may_wait { 1 } else { PARTS_AT_ONCE });
            let replied = &AtomicUsize::new(held.iter().map(Held::reply_bytes).sum());
            let stage = |part, earlier| async move {
                let staged = match earlier {
                    Some((held, true)) => Some(held),
                    Some((held, false)) => {
                        Box::pin(self.replace(budget, batch, part, held)).await?
                    }
                    None => {
                        check_replies(replied, 0)?;
                        self.stage(budget, batch, part, may_wait).await?
                    }
                };
                let bytes = staged.as_ref().map_or(0, Held::reply_bytes);
                let fits = check_replies(replied, bytes);
                if fits.is_err() {
                    Box::pin(self.abort(budget, batch.level, staged.iter().collect())).await;
                }
                fits.map(|()| staged)
            };
            let next: Vec<_> = next.map(|at| stage(&parts[at], earlier.remove(&at))).collect();
            let (mut later, mut failure, start) = (Vec::new(), None, held.len());
            may_wait = false;
            for result in all(next).await {
                match result {
                    Ok(Some(part)) if may_wait || failure.is_some() => later.push(part),
                    Ok(Some(part)) => held.push(part),
                    Ok(None) => may_wait = true,
                    Err(error) => failure = failure.or(Some(error)),
                }
            }
            self.abort(budget, batch.level, later.iter().collect()).await;
            if may_wait {
                self.abort_earlier(budget, batch.level, earlier).await;
            }
            if let Some(error) = failure {
                return Err(error);
            }
            if held[start..].iter().any(|held| held.part.outcome.results.is_none()) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Stages a part in place of `held`. A replicated hold passes to it without a gap.
    async fn replace(
        &self,
        budget: &Budget,
        batch: &BatchRequest,
        plan: &PartPlan,
        held: Held,
    ) -> Result<Option<Held>, RequestError> {
        if !held.is_replicated {
            self.abort(budget, batch.level, vec![&held]).await;
        }
        let staged = self.stage(budget, batch, plan, false).await;
        if held.is_replicated && !matches!(staged, Ok(Some(_))) {
            self.abort(budget, batch.level, vec![&held]).await;
        }
        staged
    }

    async fn abort_earlier(&self, budget: &Budget, level: ConsistencyLevel, earlier: &mut Earlier) {
        let earlier = std::mem::take(earlier);
        self.abort(budget, level, earlier.values().map(|(held, _)| held).collect()).await;
    }

    /// Stages a part on the first replica that can lead it. Returns `None` if a key is held.
    async fn stage(
        &self,
        budget: &Budget,
        batch: &BatchRequest,
        plan: &PartPlan,
        may_wait: bool,
    ) -> Result<Option<Held>, RequestError> {
        let (transaction, level) = (&plan.transaction, batch.level);
        let vnode = self.store.vnode_of(transaction.keys.first().map_or(&[][..], |key| key));
        let is_replicated = is_ordered(level);
        let mut home = None;
        if let Some((key, id)) = transaction.keys.first().zip(transaction.write_id)
            && level == ConsistencyLevel::Quorum
        {
            let (call, table) =
                (budget.left(self.env.now()), self.cluster.table(&transaction.table)?);
            let row = row_of(&table, vnode, key);
            home = match Box::pin(self.homes.find(&call, &table, (&row, id), true)).await? {
                Some(Home::Datacenter(dc)) => Some(dc),
                Some(Home::Holder(_)) => return Err(reply_lost(level)),
                None => None,
            };
        }
        let attempt = |table, leader, share: Budget| async move {
            let left = budget.left(self.env.now());
            self.load.check_time(&left, level)?;
            let ticket = Ticket(
                u128::from(self.leaders.next_sent().0) << 64 | u128::from(self.env.random()),
            );
            let request = StageRequest {
                ticket,
                batch: batch.plan.id,
                holders: batch.plan.candidates.clone(),
                transaction: transaction.clone(),
                read_at: plan.read_at,
                seen: plan.seen.clone(),
                may_wait,
                hold_ms: millis(left.timeout),
                is_replicated,
            };
            let part = self.stage_at(leader, share.left(self.env.now()), request).await?;
            let write_id = transaction.write_id;
            let held = |part| Held { leader, ticket, table, vnode, write_id, is_replicated, part };
            Ok(part.map(held))
        };
        let mut retry = RetryRule::new(*budget);
        loop {
            let table = self.cluster.table(&transaction.table)?;
            let result = if is_replicated {
                // The next attempt replaces the hold of an unanswered one.
                let send = |table, leader, _| attempt(Cow::into_owned(table), leader, *budget);
                self.leaders.submit(*budget, (&table, vnode, level), home, send).await
            } else {
                // An unanswered attempt is aborted.
                let route = |table: &Arc<TableRef>| self.leaders.candidates((table, vnode, level));
                let send = |it: ReplicaAttempt<'_>| {
                    attempt(Arc::clone(&table), it.node, it.share_of(*budget, &self.env))
                };
                fail_over((&self.env, &self.cluster), (*budget, &table, level), route, send).await
            };
            match result {
                // At most the hold was recorded, and the part is never committed.
                Err(error) if error.effect() == Effect::Unknown && error != reply_lost(level) => {
                    return Err(not_applied(level, "the replicas of a key did not answer"));
                }
                Err(error @ RequestError::OwnersChanged { .. }) => {
                    retry.after(&self.env, error, (true, false)).await?;
                }
                result => return result,
            }
        }
    }

    async fn stage_at(
        &self,
        leader: NodeId,
        call: CallContext,
        request: StageRequest,
    ) -> Result<Option<StagedPart>, RequestError> {
        let (ticket, level) = (request.ticket, request.transaction.consistency);
        if leader == self.env.id() {
            let announced = self.stager.announce(ticket).ok_or(RequestError::Stopping)?;
            return Box::pin(self.stager.stage(call, leader, request, announced)).await;
        }
        self.rpc.check_room()?;
        let why = match self.ask(leader, call, ReplicaRequest::Stage(Box::new(request))).await {
            Ok(ReplicaReply::Staged(result)) => return *result,
            Ok(ReplicaReply::Refused(Refusal::Overloaded)) => {
                let queue = "requests handed on";
                return Err(RequestError::Overloaded { queue, limit: MAX_FORWARDED });
            }
            other => self.describe(leader, other),
        };
        self.send_abort(leader, vec![ticket]);
        Err(not_applied(level, why))
    }

    async fn commit(
        &self,
        budget: &Budget,
        held: &Held,
        level: ConsistencyLevel,
        is_logged: bool,
    ) -> Result<(), RequestError> {
        assert!(!held.part.group.is_empty(), "a part without writes is released, not committed");
        if held.is_replicated {
            let (writes, write_id) = (held.part.group.clone(), held.write_id);
            let request = FinishRequest { level, writes, write_id, is_logged, ..held.release() };
            let stood = self.finish(budget, level, held, request).await?;
            return stood
                .then_some(())
                .ok_or_else(|| unknown(level, "the keys are no longer held"));
        }
        let call = budget.left(self.env.now());
        if held.leader == self.env.id() {
            let claimed = self.stager.claim(held.ticket).ok_or(RequestError::Stopping)?;
            return Box::pin(self.stager.commit(call, claimed)).await;
        }
        match self.ask(held.leader, call, ReplicaRequest::CommitStaged(held.ticket)).await {
            Ok(ReplicaReply::Transacted(result)) => result.map(drop),
            other => Err(unknown(level, self.describe(held.leader, other))),
        }
    }

    /// Why a node did not give the expected reply.
    fn describe(&self, node: NodeId, reply: Result<ReplicaReply, RpcError>) -> String {
        let name = self.cluster.name_of(node);
        match reply {
            Ok(ReplicaReply::Refused(refusal)) => format!("{name}: {refusal}"),
            Ok(_) => format!("{name}: unexpected reply"),
            Err(why) => format!("{name}: {why}"),
        }
    }

    /// Ends a replicated hold at the vnode's present leader, and returns whether it still stood.
    async fn finish(
        &self,
        budget: &Budget,
        level: ConsistencyLevel,
        held: &Held,
        request: FinishRequest,
    ) -> Result<bool, RequestError> {
        let request = &request;
        let send = |_, leader, _| async move {
            let request = request.clone();
            let result = if leader == self.env.id() {
                self.stager.replicated.finish(budget, request, false).await
            } else {
                let (call, name) = (budget.left(self.env.now()), self.cluster.name_of(leader));
                match self.ask(leader, call, ReplicaRequest::Finish(Box::new(request))).await {
                    Ok(ReplicaReply::Transacted(result)) => *result,
                    _ => Err(unknown(level, format!("{name} did not answer"))),
                }
            };
            match result {
                // The request can be repeated, and this error has it sent to the new owners.
                Err(error @ RequestError::OwnersChanged { .. }) => Err(unknown(level, error)),
                result => result.map(|outcome| outcome.results.is_some()),
            }
        };
        let home = self.cluster.topology().dc_of(held.leader);
        Box::pin(self.leaders.submit(*budget, (&held.table, held.vnode, level), home, send)).await
    }

    async fn ask(
        &self,
        node: NodeId,
        call: CallContext,
        request: ReplicaRequest,
    ) -> Result<ReplicaReply, RpcError> {
        self.rpc
            .request((node, Class::Foreground), Some(call.id), request, millis(call.timeout))
            .await
    }

    /// Releases parts that have no deltas in any batchlog.
    async fn abort(&self, budget: &Budget, level: ConsistencyLevel, parts: Vec<&Held>) {
        let (replicated, parts): (Vec<_>, Vec<_>) =
            parts.into_iter().partition(|it| it.is_replicated);
        let mut by_leader: BTreeMap<NodeId, Vec<Ticket>> = BTreeMap::new();
        for held in parts {
            by_leader.entry(held.leader).or_default().push(held.ticket);
        }
        by_leader.into_iter().for_each(|(leader, tickets)| self.send_abort(leader, tickets));
        let releases = replicated.into_iter().map(|held| {
            let request =
                FinishRequest { unused: DotRange::of(&held.part.group), ..held.release() };
            self.finish(budget, level, held, request)
        });
        // A hold that this fails to end is resolved by its replicas.
        all(Vec::from_iter(releases)).await;
    }

    fn send_abort(&self, leader: NodeId, tickets: Vec<Ticket>) {
        if leader == self.env.id() {
            return self.stager.abort(&tickets);
        }
        let body = PeerBody::Request(ReplicaRequest::AbortStaged(tickets));
        // If the message is lost, the holds end by themselves.
        let _ = self.rpc.send(leader, Class::Foreground, encode(self.rpc.next_call(), None, body));
    }
}

spawner!(StagedBatches);

/// Runs steps concurrently.
async fn all<F: Future>(steps: Vec<F>) -> Vec<F::Output> {
    stream::iter(steps).buffered(PARTS_AT_ONCE).collect().await
}
