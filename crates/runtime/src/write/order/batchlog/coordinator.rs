//! Atomic batches, as their coordinator and as a batchlog node.
//!
//! The coordinator drives a [`BatchMachine`] in its own task, which continues if the client
//! disconnects. [`BatchCoordinator::finish`] completes what is left. If the coordinator is silent,
//! the batchlog nodes do so in [`BatchCoordinator::replay`]. All of them send the same deltas, so
//! it does not matter which or how many do.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use meridian_coordinator::batch::{BatchDigest, is_whole};
use meridian_coordinator::dedup::Verdict;
use meridian_coordinator::leadership::Electorate;
use meridian_coordinator::message::{
    LoggedBatch, NamedWrite, Refusal, ReplicaReply, ReplicaRequest, Reserve,
};
use meridian_coordinator::{
    BatchAction, BatchDone, BatchEvent, BatchFailure, BatchMachine, BatchPlan,
};
use meridian_crdt::{Context, Delta, Entry};
use meridian_service::{CallContext, RequestError};
use meridian_store::{BatchError, KeptBatch, MAX_BATCH_BYTES};
use meridian_transport::Class;
use meridian_types::{BatchId, ConsistencyLevel, KeptAs, Millis, NodeId};
use meridian_wire::replica::PeerBody;
use parking_lot::Mutex;
use tokio::sync::{OnceCell, oneshot};

use super::{Batchlog, LANES, logged, stripe_of};
use crate::cluster::ClusterView;
use crate::env::{Env, Health, Spawner, failure, spawner};
use crate::load::Budget;
use crate::net::{Rpc, RpcError, encode};
use crate::repair::{PendingFloor, PendingLog};
use crate::write::group::Deltas;
use crate::write::order::pending::{Delivery, PendingWrites, Rivals};
use crate::write::replicate::WriteCoordinator;

/// How often a coordinator checks whether its batches are complete. It exceeds the sync interval,
/// so the check finds writes that are already durable.
const FINISH_EVERY_MS: u64 = 250;

/// The end of each wait, which a pause of this node does not shorten. It would otherwise resume by
/// asking further batchlog nodes, which do not know that a retry has completed the batch.
const GRACE_MS: u64 = 200;

/// The number of batches checked or replayed at once.
const AT_ONCE: usize = 256;
const PER_LANE: usize = AT_ONCE / LANES as usize;

/// Bytes of batches that are read from the log at a time.
const PAGE_BYTES: usize = 4 << 20;

/// How long a coordinator may be silent before the first batchlog node replays its batch. The
/// others wait twice as long.
const SILENCE_MS: u64 = 10_000;

/// How often the batchlog is scanned.
const REPLAY_EVERY_MS: u64 = 2_000;

/// A batch as its driver needs it.
#[derive(Clone)]
pub(crate) struct BatchRequest {
    pub(crate) call: CallContext,
    pub(crate) level: ConsistencyLevel,
    pub(crate) plan: BatchPlan,
    /// The deltas of staged parts. They are logged with the writes, and the caller commits them.
    pub(crate) staged: Vec<NamedWrite>,
    /// Set if an earlier attempt was logged on nodes that may be out of reach. No write gets a new dot then.
    pub(crate) is_repeat: bool,
}

/// Unregisters a running batch, however its task ends.
struct Run {
    batches: Arc<BatchCoordinator>,
    id: BatchId,
    machine: Arc<Mutex<BatchMachine>>,
}

impl Drop for Run {
    fn drop(&mut self) {
        self.batches.batchlog.running.lock(stripe_of(self.id)).remove(&self.id);
    }
}

/// Runs atomic batches and replays unfinished ones.
pub(crate) struct BatchCoordinator {
    pub(crate) env: Arc<Env>,
    pub(crate) batchlog: Arc<Batchlog>,
    pub(crate) health: Arc<Health>,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) rpc: Arc<Rpc>,
    pub(crate) write_coordinator: Arc<WriteCoordinator>,
    pub(crate) pending: Arc<PendingWrites>,
    pub(crate) floor: Arc<PendingFloor>,
}

impl BatchCoordinator {
    pub(crate) fn batchlog(&self) -> &Batchlog {
        &self.batchlog
    }

    /// Runs a batch in its own task, and waits for the result.
    pub(crate) async fn run_batch(
        self: &Arc<Self>,
        batching: BatchRequest,
    ) -> Result<BatchDone, RequestError> {
        let level = batching.level;
        let (reply, answer) = oneshot::channel();
        self.spawn(move |this| this.drive(batching, reply));
        answer.await.unwrap_or_else(|_ended| Err(failure(level, "the node stopped", true)))
    }

    /// Reserves a dot, or finds an attempt that the replica has missed.
    async fn reserve(
        &self,
        replica: NodeId,
        request: Reserve,
        &BatchRequest { level, is_repeat, .. }: &BatchRequest,
        may_repeat: &OnceCell<bool>,
    ) -> Result<ReplicaReply, RpcError> {
        let (row, id, value) = (request.row.clone(), request.write_id, request.fingerprint.clone());
        let request = ReplicaRequest::Reserve(request);
        let reply = self.pending.ask_about_pending(replica, Class::Foreground, request).await?;
        let ReplicaReply::Reserved { dot, not_below, .. } = reply else { return Ok(reply) };
        let entry = Entry { dot, stamp: not_below, expires: None, value };
        let write = NamedWrite {
            row,
            delta: Delta { entry, context: Context::default() },
            write_id: Some(id),
        };
        let find = || Box::pin(self.pending.missed_attempt(&write, level));
        // One write tells whether the batch repeats a completed one, because a majority then has each
        // write. The batchlog nodes recognise an incomplete one.
        if !*may_repeat.get_or_init(|| async { is_repeat || find().await != Verdict::New }).await {
            return Ok(reply);
        }
        Ok(match find().await {
            Verdict::New if !is_repeat => reply,
            Verdict::Repeated(rival) => ReplicaReply::Named(rival),
            // The silent replicas may have the write. The next one is asked for a dot.
            Verdict::New | Verdict::Unknown => ReplicaReply::Refused(Refusal::GivenUp),
        })
    }

    async fn batch_event(
        &self,
        action: BatchAction,
        batching: &BatchRequest,
        reasons: &Mutex<FailureReasons>,
        may_repeat: &OnceCell<bool>,
    ) -> BatchEvent {
        match action {
            BatchAction::Reserve { write, at: from, request } => {
                match self.reserve(from, request, batching, may_repeat).await {
                    Ok(ReplicaReply::Reserved { dot, context, not_below }) => {
                        BatchEvent::Reserved { write, from, dot, context, not_below }
                    }
                    Ok(ReplicaReply::Named(delta)) => BatchEvent::Named { write, from, delta },
                    Ok(ReplicaReply::Refused(Refusal::Behind)) => {
                        reasons.lock().behind = true;
                        BatchEvent::NotReserved { write, from }
                    }
                    Ok(ReplicaReply::Refused(Refusal::Stamp(_))) => {
                        reasons.lock().future_row = true;
                        BatchEvent::NotReserved { write, from }
                    }
                    Ok(_) | Err(_) => BatchEvent::NotReserved { write, from },
                }
            }
            BatchAction::Keep { at: by, batch } => {
                let (id, me) = (batch.id, self.env.id());
                // This node may have the only record of another attempt, but is asked last.
                let (digest, now) = (BatchDigest::of(&batch), self.env.wall());
                if let Some(earlier) =
                    self.batchlog.attempts(digest).rival((digest, &batch), me, now)
                {
                    return BatchEvent::KeptBefore { by: me, earlier };
                }
                // A node that has restarted no longer knows which transactions it has aborted.
                let began = self.batchlog.transactions.lock(stripe_of(id)).get(&id).copied();
                if began
                    .zip(self.cluster.peers().get(by))
                    .is_some_and(|(at, it)| it.silence.has_relinked_after(at))
                {
                    return BatchEvent::NotKept { by, id, perhaps: false };
                }
                let request = ReplicaRequest::KeepBatch(batch);
                match self.pending.ask_about_pending(by, Class::Foreground, request).await {
                    Ok(ReplicaReply::BatchKept) => BatchEvent::Kept { by, id },
                    Ok(ReplicaReply::KeptBefore(earlier)) => BatchEvent::KeptBefore { by, earlier },
                    Ok(ReplicaReply::Refused(Refusal::Overloaded)) => {
                        reasons.lock().overloaded = true;
                        BatchEvent::NotKept { by, id, perhaps: false }
                    }
                    Ok(ReplicaReply::Refused(Refusal::GivenUp)) | Err(RpcError::NotSent) => {
                        BatchEvent::NotKept { by, id, perhaps: false }
                    }
                    Ok(_) | Err(_) => BatchEvent::NotKept { by, id, perhaps: true },
                }
            }
            BatchAction::Write { write, named } => {
                let deltas = Deltas::of_row(named);
                let budget = Budget::new(&batching.call, self.env.now());
                match self
                    .write_coordinator
                    .replicate_decided(&budget, deltas, batching.level)
                    .await
                {
                    Ok(()) => BatchEvent::Written { write },
                    Err(_) => BatchEvent::NotWritten { write },
                }
            }
            BatchAction::Reply(_) | BatchAction::Done(_) => BatchEvent::TimePassed,
        }
    }

    /// Tells the batchlog nodes that these batches are complete.
    fn forget_batches(self: &Arc<Self>, whole: &[LoggedBatch]) {
        let mut by_holder: BTreeMap<NodeId, Vec<BatchId>> = BTreeMap::new();
        for batch in whole {
            // A node that logged a superseding attempt may not be named in it.
            let holders: BTreeSet<NodeId> =
                batch.holders.iter().copied().chain([self.env.id()]).collect();
            for holder in holders {
                by_holder.entry(holder).or_default().push(batch.id);
            }
        }
        for (holder, ids) in by_holder {
            if holder == self.env.id() {
                self.block(move |this| this.forget_own_batches(&ids));
                continue;
            }
            let body = PeerBody::Request(ReplicaRequest::ForgetBatches(ids));
            let message = encode(self.rpc.next_call(), None, body);
            // If this is lost, that node finds out when it replays them.
            self.rpc.tell(holder, Class::Background, message, "the removal of batchlog records");
        }
    }

    pub(crate) fn forget_own_batches(&self, ids: &[BatchId]) {
        if let Err(error) = self.batchlog.log.forget(ids) {
            tracing::error!(%error, "cannot remove batchlog records");
            self.health.note_storage_error(&error);
        }
    }

    /// Replays batches. Returns the complete ones and the rest.
    async fn deliver_batches(
        self: &Arc<Self>,
        batches: Vec<LoggedBatch>,
    ) -> (Vec<LoggedBatch>, Vec<LoggedBatch>) {
        let writes: Vec<NamedWrite> =
            batches.iter().flat_map(|batch| batch.writes.iter().cloned()).collect();
        let delivery = self.pending.deliver(&writes, Rivals::Find).await;
        if delivery.iter().any(|it| it.void || it.rival.is_some()) {
            self.replace_deltas(&batches, &delivery).await;
        }
        let view = self.cluster.catalog();
        let mut whole = writes.iter().zip(&delivery).map(|(write, Delivery { holders, .. })| {
            let Some(keyspace) = view.keyspace(write.row.keyspace) else {
                return self.cluster.is_dropped(write.row.keyspace);
            };
            let replicas = keyspace.placement.replicas(write.row.vnode);
            // A hold whose batch is gone ends without its deltas, so its next leader must find them.
            let home = replicas.dc_of(write.delta.entry.dot.actor.node);
            is_whole(write, replicas, holders)
                && home.is_none_or(|dc| {
                    Electorate::of(replicas.held(), dc).is_majority(|it| holders.contains(&it))
                })
        });
        batches.into_iter().partition(|batch| {
            // Counting consumes all results of the batch, even after an incomplete write.
            whole.by_ref().take(batch.writes.len()).filter(|whole| !whole).count() == 0
        })
    }

    /// Replaces the logged deltas that have a rival or a void dot; a later round delivers them.
    /// Several nodes may reserve different new dots, and readers see the duplicates once.
    async fn replace_deltas(self: &Arc<Self>, batches: &[LoggedBatch], delivery: &[Delivery]) {
        let mut delivery = delivery.iter();
        for batch in batches {
            let mut writes = batch.writes.clone();
            for (write, Delivery { void, rival, .. }) in writes.iter_mut().zip(delivery.by_ref()) {
                let (kept_as, holders) = (KeptAs::Batch(batch.id), batch.holders.clone());
                if let Some(rival) = rival {
                    write.delta = rival.clone();
                } else if *void
                    && let Some(delta) = self.pending.reserve_again(write, kept_as, holders).await
                {
                    write.delta = delta;
                }
            }
            if writes == batch.writes {
                continue;
            }
            let id = batch.id;
            let replaced =
                self.off_thread(move |this| this.batchlog.replace(id, writes, this.env.wall()));
            self.health.check_job(replaced.await);
        }
    }

    /// Drives a batch to its end.
    async fn drive(
        self: Arc<Self>,
        mut batching: BatchRequest,
        reply: oneshot::Sender<Result<BatchDone, RequestError>>,
    ) {
        let staged = std::mem::take(&mut batching.staged);
        let id = batching.plan.id;
        let mut actions = Vec::new();
        let (plan, now) = (batching.plan.clone(), self.env.now());
        let machine = BatchMachine::start_with_staged(plan, staged, now, &mut actions);
        let machine = Arc::new(Mutex::new(machine));
        self.batchlog.running.lock(stripe_of(id)).insert(id, Arc::clone(&machine));
        let run = Run { batches: Arc::clone(&self), id, machine };
        let (reasons, may_repeat) = (Mutex::new(FailureReasons::default()), OnceCell::new());
        let (mut reply, mut works, env) = (Some(reply), FuturesUnordered::new(), &self.env);
        let wake = |at: Millis| -> BoxFuture<'_, BatchEvent> {
            let grace_ms = GRACE_MS.min(at.since(env.now()));
            Box::pin(async move {
                env.sleep(Millis(at.0 - grace_ms)).await;
                env.pause(grace_ms).await;
                BatchEvent::TimePassed
            })
        };
        let first = run.machine.lock().next_wakeup();
        works.extend(first.map(wake));
        loop {
            for action in std::mem::take(&mut actions) {
                match action {
                    BatchAction::Reply(result) => {
                        let error = |failure| error_of(failure, batching.level, *reasons.lock());
                        if let Some(reply) = reply.take() {
                            // The batch succeeds even if its client has gone.
                            drop(reply.send(result.map_err(error)));
                        }
                    }
                    BatchAction::Done(batch) => {
                        if let Some(batch) = batch {
                            self.batchlog.note_sent(&batch, self.env.wall());
                            self.batchlog.finish_later(batch, self.env.now());
                        }
                        return;
                    }
                    action => {
                        let event = self.batch_event(action, &batching, &reasons, &may_repeat);
                        works.push(Box::pin(event));
                    }
                }
            }
            let Some(event) = works.next().await else { return };
            let is_awake = event == BatchEvent::TimePassed;
            let mut machine = run.machine.lock();
            machine.step(event, self.env.now(), &mut actions);
            works.extend(machine.next_wakeup().filter(|_| is_awake).map(wake));
        }
    }

    /// Completes this node's batches and removes them from the batchlog, for the node's lifetime.
    pub(crate) async fn finish(self: Arc<Self>) {
        loop {
            if self.batchlog.finishing.each().all(|it| it.is_empty()) {
                self.batchlog.left.notified().await;
            }
            self.env.pause(FINISH_EVERY_MS).await;
            let waiting = self.batchlog.finishing.each().map(|it| it.len()).max().unwrap_or(0);
            for _ in 0..waiting.div_ceil(PER_LANE) {
                self.finish_some().await;
            }
        }
    }

    async fn finish_some(self: &Arc<Self>) {
        let some =
            Vec::from_iter(self.batchlog.finishing.each().flat_map(|mut it| it.take(PER_LANE)));
        let since: BTreeMap<BatchId, Millis> =
            some.iter().map(|(batch, since)| (batch.id, *since)).collect();
        let batches = some.into_iter().map(|(batch, _)| batch).collect();
        let (whole, open) = self.deliver_batches(batches).await;
        self.forget_batches(&whole);
        let now = self.env.now();
        for batch in open {
            let since = since.get(&batch.id).copied().unwrap_or(now);
            if now.since(since) < SILENCE_MS {
                self.batchlog.finish_later(batch, since);
            }
        }
    }

    /// Replays the logged batches of silent coordinators, for the node's lifetime.
    pub(crate) async fn replay(self: Arc<Self>) {
        loop {
            self.env.pause(REPLAY_EVERY_MS).await;
            let began = self.floor.begin_scan();
            let oldest = match self.batchlog.log.counters().batches {
                0 => Ok(began),
                _ => self.replay_all(began).await,
            };
            match oldest {
                Ok(oldest) => self.floor.end_scan(PendingLog::Batches, oldest),
                Err(error) => {
                    tracing::error!(%error, "cannot read the batchlog");
                    self.health.note_storage_error(&error);
                }
            }
        }
    }

    /// Returns the time of the oldest write in the log, if before `oldest`.
    async fn replay_all(self: &Arc<Self>, mut oldest: Millis) -> Result<Millis, BatchError> {
        let mut after = None;
        loop {
            let read =
                self.off_thread(move |this| this.batchlog.log.page(after, AT_ONCE, PAGE_BYTES));
            let Ok(page) = read.await else { return Ok(Millis(0)) };
            let page = page?;
            let mut silent = Vec::new();
            after = None;
            for batch in page {
                match batch {
                    Ok(batch) => {
                        after = Some(batch.id);
                        let written = batch.writes.iter().map(|it| it.delta.entry.stamp.millis());
                        oldest = written.fold(oldest, Millis::min);
                        if self.is_silent(&batch) {
                            silent.push(logged(batch));
                        }
                    }
                    Err(error @ BatchError::Damaged { id, .. }) => {
                        after = Some(id);
                        tracing::error!(%error, "skipping a corrupt batchlog record; replay is left to the other \
                             batchlog nodes");
                    }
                    Err(error) => return Err(error),
                }
            }
            if !silent.is_empty() {
                let (whole, _open) = self.deliver_batches(silent).await;
                self.forget_batches(&whole);
            }
            if after.is_none() {
                return Ok(oldest);
            }
        }
    }

    /// Whether the coordinator and the earlier batchlog nodes have been silent for long enough. A
    /// clock step can make this true early, which is harmless.
    fn is_silent(&self, batch: &KeptBatch) -> bool {
        let turns = if batch.holders.first() == Some(&self.env.id()) { 1 } else { 2 };
        self.env.wall().0.abs_diff(batch.created.0) >= SILENCE_MS * turns
    }
}

spawner!(BatchCoordinator);

/// The reasons that nodes gave for refusing their part of a batch.
#[derive(Clone, Copy, Debug, Default)]
struct FailureReasons {
    /// A batchlog is full.
    overloaded: bool,
    /// A replica lacks what the batch's session has seen.
    behind: bool,
    /// An LWW row has a timestamp that the batch cannot supersede.
    future_row: bool,
}

fn error_of(cause: BatchFailure, level: ConsistencyLevel, reasons: FailureReasons) -> RequestError {
    if reasons.behind && matches!(cause, BatchFailure::NotReserved(_)) {
        return RequestError::SessionBehind { level };
    }
    if let (true, BatchFailure::NotReserved(at)) = (reasons.future_row, cause) {
        let why = format!(
            "a wrong clock gave the key of write {at} a timestamp in the future; nothing was \
             written; write that key outside an atomic batch"
        );
        return RequestError::Failed { level, acks: Vec::new(), why, write: false };
    }
    if reasons.overloaded && !cause.is_unknown() {
        let limit = usize::try_from(MAX_BATCH_BYTES).unwrap_or(usize::MAX);
        return RequestError::Overloaded { queue: "atomic batches", limit };
    }
    if let BatchFailure::Unknown { writes: 0, .. } = cause {
        return failure(level, "too few batchlog nodes answered in time", true);
    }
    let (why, write) = (cause.to_string(), cause.is_unknown());
    RequestError::Failed { level, acks: Vec::new(), why, write }
}
