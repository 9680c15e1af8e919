//! Atomic batches, as their coordinator and as one of those who keep them.
//!
//! The coordinator drives a [`BatchMachine`] in a task of its own, which a client that goes away does
//! not end. What it leaves is brought about by [`finish`] here, and, when the coordinator has been
//! silent, by [`replay`] at the nodes that keep the batch. All of them send the same deltas, so it
//! does not matter who does, or that several do.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use meridian_coordinator::batch::is_whole;
use meridian_coordinator::message::{
    LoggedBatch, NamedWrite, Refusal, ReplicaReply, ReplicaRequest, VnodeDot,
};
use meridian_coordinator::{
    BatchAction, BatchDone, BatchEvent, BatchFailure, BatchMachine, BatchPlan,
};
use meridian_service::{CallContext, RequestError};
use meridian_store::{BatchError, Batches, KeptBatch, KeptWrite, MAX_BATCH_BYTES};
use meridian_transport::Class;
use meridian_types::{BatchId, ConsistencyLevel, KeptAs, Millis, Mutation, NodeId, broken};
use meridian_wire::replica::PeerBody;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use crate::catalog::TableRef;
use crate::kept::Brought;
use crate::node::Inner;
use crate::put::millis;

/// Batches that are written and not known to be whole yet. Beyond it those who keep them see to
/// them.
const MAX_FINISHING: usize = 4_096;

/// How often a coordinator asks whether its batches are whole: behind the sync of the log, so that
/// it is asked of what is durable anyway.
const FINISH_EVERY_MS: u64 = 250;

/// Batches that are asked about, or brought about, at once.
const AT_ONCE: usize = 256;

/// Bytes of batches that are read from the log at a time.
const PAGE_BYTES: usize = 4 << 20;

/// How long a coordinator is silent before the first of those who keep its batch brings it about;
/// the others wait twice as long.
const SILENCE_MS: u64 = 10_000;

/// How often the log is looked through.
const REPLAY_EVERY_MS: u64 = 2_000;

/// Dots that somebody was told that they are not needed, remembered against a batch with them that
/// is still on its way here. It is on its way for seconds.
const MAX_GIVEN_UP: usize = 16_384;

/// What a node has to do with batches.
#[derive(Debug)]
pub(crate) struct BatchKeeper {
    log: Arc<Batches>,
    /// Those that this node coordinates.
    running: Mutex<BTreeMap<BatchId, Arc<Mutex<BatchMachine>>>>,
    finishing: Mutex<VecDeque<(LoggedBatch, Millis)>>,
    /// Says that there are some.
    left: Notify,
    given_up: Mutex<GivenUp>,
}

#[derive(Debug, Default)]
struct GivenUp {
    dots: BTreeSet<(BatchId, VnodeDot)>,
    oldest: VecDeque<(BatchId, VnodeDot)>,
}

impl GivenUp {
    fn insert(&mut self, one: (BatchId, VnodeDot)) {
        if self.dots.insert(one) {
            self.oldest.push_back(one);
        }
        if self.oldest.len() > MAX_GIVEN_UP
            && let Some(oldest) = self.oldest.pop_front()
        {
            self.dots.remove(&oldest);
        }
    }
}

impl BatchKeeper {
    pub(crate) fn new(log: Arc<Batches>) -> Self {
        let (running, finishing, left) = (Mutex::default(), Mutex::default(), Notify::new());
        Self { log, running, finishing, left, given_up: Mutex::default() }
    }

    /// Keeps a batch, durably; or says which other try of it is kept instead. Waits for the disk.
    pub(crate) fn keep(
        &self,
        batch: &LoggedBatch,
        now: Millis,
    ) -> Result<Option<LoggedBatch>, KeepError> {
        if broken(Mutation::ForgetBatchLog) {
            return Ok(None);
        }
        let earlier = {
            let given_up = self.given_up.lock();
            if batch.writes.iter().any(|write| given_up.dots.contains(&(batch.id, write.dot()))) {
                return Err(KeepError::GivenUp);
            }
            self.log.keep(&stored(batch, now))?
        };
        self.log.flush()?;
        Ok(earlier.map(logged))
    }

    /// Whether a batch has this dot, or may come to have it. If not, it will not be kept here with
    /// it. Waits for the disk.
    pub(crate) fn needs(&self, id: BatchId, dot: VnodeDot) -> Result<bool, BatchError> {
        let machine = self.running.lock().get(&id).cloned();
        if machine.is_some_and(|machine| machine.lock().needs(dot)) {
            return Ok(true);
        }
        if self.finishing.lock().iter().any(|(batch, _)| batch.id == id) {
            return Ok(true);
        }
        let mut given_up = self.given_up.lock();
        let kept = self.log.batch(id)?.map(logged);
        if kept.is_some_and(|batch| batch.writes.iter().any(|write| write.dot() == dot)) {
            return Ok(true);
        }
        given_up.insert((id, dot));
        Ok(false)
    }

    /// Leaves a batch to [`finish`].
    fn finish_later(&self, batch: LoggedBatch, since: Millis) {
        let mut finishing = self.finishing.lock();
        if finishing.len() < MAX_FINISHING {
            finishing.push_back((batch, since));
            self.left.notify_one();
        }
    }

    /// Batches that are not known to be whole: those that this node coordinated and those that it
    /// keeps.
    pub(crate) fn open(&self) -> u64 {
        self.finishing.lock().len() as u64 + self.log.counters().batches
    }
}

/// A batch is not kept here.
#[derive(Debug, thiserror::Error)]
pub(crate) enum KeepError {
    /// Somebody was told that it would not be.
    #[error("a dot reserved for the batch was released")]
    GivenUp,
    /// The log does not take it.
    #[error(transparent)]
    Log(#[from] BatchError),
}

fn stored(batch: &LoggedBatch, created: Millis) -> KeptBatch {
    let one = |write: &NamedWrite| {
        let NamedWrite { row, delta, write_id } = write.clone();
        KeptWrite { row, delta, write_id }
    };
    let LoggedBatch { id, holders, writes } = batch;
    KeptBatch {
        id: *id,
        holders: holders.clone(),
        created,
        writes: writes.iter().map(one).collect(),
    }
}

fn logged(batch: KeptBatch) -> LoggedBatch {
    let KeptBatch { id, holders, created: _, writes } = batch;
    let one = |KeptWrite { row, delta, write_id }| NamedWrite { row, delta, write_id };
    LoggedBatch { id, holders, writes: writes.into_iter().map(one).collect() }
}

/// A batch as its driver needs it.
pub(crate) struct Batching {
    pub(crate) call: CallContext,
    pub(crate) level: ConsistencyLevel,
    pub(crate) plan: BatchPlan,
    /// The table of each write.
    pub(crate) tables: Vec<Arc<TableRef>>,
}

/// Forgets a batch that runs, however its driver ends.
struct Run {
    inner: Arc<Inner>,
    id: BatchId,
    machine: Arc<Mutex<BatchMachine>>,
}

impl Drop for Run {
    fn drop(&mut self) {
        self.inner.batches.running.lock().remove(&self.id);
    }
}

impl Inner {
    /// Runs a batch beside its client, and waits for its answer.
    pub(crate) async fn run_batch(
        self: &Arc<Self>,
        batching: Batching,
    ) -> Result<BatchDone, RequestError> {
        let level = batching.level;
        let (reply, answer) = oneshot::channel();
        self.spawn(move |inner| drive(inner, batching, reply));
        answer.await.unwrap_or_else(|_ended| {
            let why = "the node stopped".to_owned();
            Err(RequestError::Failed { level, acks: Vec::new(), why, write: true })
        })
    }

    async fn batch_event(
        self: Arc<Self>,
        action: BatchAction,
        batching: Arc<Batching>,
        reasons: Arc<Mutex<Reasons>>,
    ) -> BatchEvent {
        match action {
            BatchAction::Reserve { write, at: from, request } => {
                let request = ReplicaRequest::Reserve(request);
                match self.ask_about_kept(from, Class::Foreground, request).await {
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
                let id = batch.id;
                let request = ReplicaRequest::KeepBatch(batch);
                match self.ask_about_kept(by, Class::Foreground, request).await {
                    Ok(ReplicaReply::BatchKept) => BatchEvent::Kept { by, id },
                    Ok(ReplicaReply::KeptBefore(earlier)) => BatchEvent::KeptBefore { by, earlier },
                    Ok(ReplicaReply::Refused(Refusal::Overloaded)) => {
                        reasons.lock().overloaded = true;
                        BatchEvent::NotKept { by, id, perhaps: false }
                    }
                    Ok(ReplicaReply::Refused(Refusal::GivenUp))
                    | Err(crate::exchange::Lost::NotSent) => {
                        BatchEvent::NotKept { by, id, perhaps: false }
                    }
                    Ok(_) | Err(_) => BatchEvent::NotKept { by, id, perhaps: true },
                }
            }
            BatchAction::Write { write, named } => {
                let (call, level) = (batching.call, batching.level);
                let waiting = match batching.tables.get(write) {
                    Some(table) => self.put_named(&call, table, named, level),
                    None => Err(RequestError::Stopping),
                };
                let written = match waiting {
                    Ok(waiting) => waiting.written(level).await,
                    Err(error) => Err(error),
                };
                match written {
                    Ok(_) => BatchEvent::Written { write },
                    Err(_) => BatchEvent::NotWritten { write },
                }
            }
            BatchAction::Reply(_) | BatchAction::Done(_) => BatchEvent::TimePassed,
        }
    }

    /// Tells everybody who keeps these batches that they are whole.
    fn forget_batches(self: &Arc<Self>, whole: &[LoggedBatch]) {
        let mut by_holder: BTreeMap<NodeId, Vec<BatchId>> = BTreeMap::new();
        for batch in whole {
            // Whoever keeps a try that took the place of another one may not be named in it.
            let holders: BTreeSet<NodeId> =
                batch.holders.iter().copied().chain([self.id]).collect();
            for holder in holders {
                by_holder.entry(holder).or_default().push(batch.id);
            }
        }
        for (holder, ids) in by_holder {
            if holder == self.id {
                self.block(move |inner| inner.forget_own_batches(&ids));
                continue;
            }
            let body = PeerBody::Request(ReplicaRequest::ForgetBatches(ids));
            let message = crate::peer::encode(self.exchanges.next_call(), None, body);
            if let Err(why) = self.send(holder, Class::Background, message) {
                // It finds out itself when it brings them about.
                tracing::debug!(
                    peer = self.name_of(holder),
                    ?why,
                    "cannot ask the peer to remove batchlog records; it will remove them after \
                     replay"
                );
            }
        }
    }

    pub(crate) fn forget_own_batches(&self, ids: &[BatchId]) {
        if let Err(error) = self.batches.log.forget(ids) {
            tracing::error!(%error, "cannot remove batchlog records");
            self.note_storage_failure(&error);
        }
    }

    /// Brings batches about; those that are whole now, and the others.
    async fn bring_batches(
        self: &Arc<Self>,
        batches: Vec<LoggedBatch>,
    ) -> (Vec<LoggedBatch>, Vec<LoggedBatch>) {
        let writes: Vec<NamedWrite> =
            batches.iter().flat_map(|batch| batch.writes.iter().cloned()).collect();
        let brought = self.bring(&writes).await;
        if brought.iter().any(|brought| brought.void) {
            self.name_batches_anew(&batches, &brought).await;
        }
        let view = self.catalog.load();
        let mut whole = writes.iter().zip(&brought).map(|(write, Brought { holders, .. })| {
            let Some(keyspace) = view.keyspace(write.row.keyspace) else { return false };
            is_whole(write, keyspace.placement.replicas(write.row.vnode), holders)
        });
        batches.into_iter().partition(|batch| {
            // Every write is looked at, whichever of them are not whole.
            whole.by_ref().take(batch.writes.len()).filter(|whole| !whole).count() == 0
        })
    }
}

impl Inner {
    /// Gives writes another dot whose own is void, in the batches that this node keeps: another round
    /// brings them about. Several nodes may do so, each with a dot of its own: what is stored twice
    /// is shown once (rule 11).
    async fn name_batches_anew(self: &Arc<Self>, batches: &[LoggedBatch], brought: &[Brought]) {
        let mut brought = brought.iter();
        for batch in batches {
            let mut writes = batch.writes.clone();
            for (write, _) in
                writes.iter_mut().zip(brought.by_ref()).filter(|(_, brought)| brought.void)
            {
                let (kept_as, holders) = (KeptAs::Batch(batch.id), batch.holders.clone());
                if let Some(delta) = self.name_anew(write, kept_as, holders).await {
                    write.delta = delta;
                }
            }
            if writes == batch.writes {
                continue;
            }
            let id = batch.id;
            let replaced = self.off_thread(move |inner| {
                let Some(kept) = inner.batches.log.batch(id)? else { return Ok(()) };
                let named = LoggedBatch { writes, ..logged(kept.clone()) };
                inner.batches.log.replace(&stored(&named, kept.created))?;
                inner.batches.log.flush()
            });
            if let Ok(Err(error)) = replaced.await {
                self.note_storage_failure(&error);
            }
        }
    }
}

/// Drives a batch to its end.
async fn drive(
    inner: Arc<Inner>,
    batching: Batching,
    reply: oneshot::Sender<Result<BatchDone, RequestError>>,
) {
    let batching = Arc::new(batching);
    let id = batching.plan.id;
    let mut actions = Vec::new();
    let machine = BatchMachine::start(batching.plan.clone(), inner.host.now(), &mut actions);
    let machine = Arc::new(Mutex::new(machine));
    inner.batches.running.lock().insert(id, Arc::clone(&machine));
    let run = Run { inner: Arc::clone(&inner), id, machine };
    let reasons = Arc::new(Mutex::new(Reasons::default()));
    let mut reply = Some(reply);
    let mut works: FuturesUnordered<BoxFuture<'static, BatchEvent>> = FuturesUnordered::new();
    let wake = |at: Millis| -> BoxFuture<'static, BatchEvent> {
        let sleep = inner.host.sleep(at);
        Box::pin(async move {
            sleep.await;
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
                        // A client that went away is no failure of its batch.
                        drop(reply.send(result.map_err(error)));
                    }
                }
                BatchAction::Done(batch) => {
                    if let Some(batch) = batch {
                        inner.batches.finish_later(batch, inner.host.now());
                    }
                    return;
                }
                action => {
                    let (batching, reasons) = (Arc::clone(&batching), Arc::clone(&reasons));
                    let event = Arc::clone(&inner).batch_event(action, batching, reasons);
                    works.push(Box::pin(event));
                }
            }
        }
        let Some(event) = works.next().await else { return };
        let is_awake = event == BatchEvent::TimePassed;
        let mut machine = run.machine.lock();
        machine.step(event, inner.host.now(), &mut actions);
        works.extend(machine.next_wakeup().filter(|_| is_awake).map(wake));
    }
}

/// What nodes said that did not do their part of a batch.
#[derive(Clone, Copy, Debug, Default)]
struct Reasons {
    /// Somebody's log is full.
    overloaded: bool,
    /// A replica lacks what the batch's session has seen.
    behind: bool,
    /// An LWW row has a timestamp that the batch cannot supersede.
    future_row: bool,
}

fn error_of(failure: BatchFailure, level: ConsistencyLevel, reasons: Reasons) -> RequestError {
    if reasons.behind && matches!(failure, BatchFailure::NotReserved(_)) {
        return RequestError::SessionBehind { level };
    }
    if let (true, BatchFailure::NotReserved(at)) = (reasons.future_row, failure) {
        let why = format!(
            "a wrong clock gave the key of write {at} a timestamp in the future; nothing was \
             written; write that key outside an atomic batch"
        );
        return RequestError::Failed { level, acks: Vec::new(), why, write: false };
    }
    if reasons.overloaded && !failure.is_unknown() {
        let limit = usize::try_from(MAX_BATCH_BYTES).unwrap_or(usize::MAX);
        return RequestError::Overloaded { queue: "atomic batches", limit };
    }
    let (why, write) = (failure.to_string(), failure.is_unknown());
    RequestError::Failed { level, acks: Vec::new(), why, write }
}

/// When a batch must be decided.
pub(crate) fn deadline(now: Millis, call: &CallContext) -> Millis {
    now.plus(millis(call.timeout))
}

/// Sees to it that batches of this node's become whole and are forgotten, for as long as it runs.
pub(crate) async fn finish(inner: Arc<Inner>) {
    loop {
        if inner.batches.finishing.lock().is_empty() {
            inner.batches.left.notified().await;
        }
        inner.host.pause(FINISH_EVERY_MS).await;
        let some: Vec<(LoggedBatch, Millis)> = {
            let finishing = &mut inner.batches.finishing.lock();
            let most = finishing.len().min(AT_ONCE);
            finishing.drain(..most).collect()
        };
        if some.is_empty() {
            continue;
        }
        let since: BTreeMap<BatchId, Millis> =
            some.iter().map(|(batch, since)| (batch.id, *since)).collect();
        let batches = some.into_iter().map(|(batch, _)| batch).collect();
        let (whole, open) = inner.bring_batches(batches).await;
        inner.forget_batches(&whole);
        let now = inner.host.now();
        for batch in open {
            let since = since.get(&batch.id).copied().unwrap_or(now);
            if now.since(since) < SILENCE_MS {
                inner.batches.finish_later(batch, since);
            }
        }
    }
}

/// Brings about the batches that this node keeps and whose coordinators are silent, for as long as
/// it runs.
pub(crate) async fn replay(inner: Arc<Inner>) {
    loop {
        inner.host.pause(REPLAY_EVERY_MS).await;
        if inner.batches.log.counters().batches == 0 {
            continue;
        }
        if let Err(error) = replay_all(&inner).await {
            tracing::error!(%error, "cannot read the batchlog");
            inner.note_storage_failure(&error);
        }
    }
}

async fn replay_all(inner: &Arc<Inner>) -> Result<(), BatchError> {
    let mut after = None;
    loop {
        let read =
            inner.off_thread(move |inner| inner.batches.log.page(after, AT_ONCE, PAGE_BYTES));
        let Ok(page) = read.await else { return Ok(()) };
        let page = page?;
        let mut silent = Vec::new();
        after = None;
        for batch in page {
            match batch {
                Ok(batch) => {
                    after = Some(batch.id);
                    if is_silent(inner, &batch) {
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
            let (whole, _open) = inner.bring_batches(silent).await;
            inner.forget_batches(&whole);
        }
        if after.is_none() {
            return Ok(());
        }
    }
}

/// Whether a batch's coordinator, and those who keep it and come first, have been silent for long
/// enough. A wall clock that stepped makes it early, which does no harm.
fn is_silent(inner: &Inner, batch: &KeptBatch) -> bool {
    let turns = if batch.holders.first() == Some(&inner.id) { 1 } else { 2 };
    inner.host.wall().0.abs_diff(batch.created.0) >= SILENCE_MS * turns
}
