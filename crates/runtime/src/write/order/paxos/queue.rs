//! Runs one Paxos round per key at a time, for all the requests that wait.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{Either, Shared, select};
use meridian_crdt::Context;
use meridian_register::Scope;
use meridian_service::{CallContext, RequestError, TransactionOutcome};
use meridian_types::{Hlc, Millis, RequestId, TableId, WriteId};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;
use xxhash_rust::xxh3::xxh3_64;

use super::SerialOps;
use super::plan::{Step, Write};
use super::programs::ItemsWrite;
use super::retries::Submitted;
use super::round::Batch;
use super::rows::Snapshot;
use super::target::Target;
use crate::env::{Spawner, millis};
use crate::paxos::ROUND_REQUESTS;

/// Queues share this many locks.
const STRIPES: usize = 16;

/// The longest time that a request waits or runs. The collection of registers relies on it.
pub(super) const LONGEST_MS: u64 = 60_000;

/// The pause between attempts to learn the outcome of an interrupted round.
const SETTLE_AGAIN_MS: u64 = 500;

/// The result of a request.
pub(super) enum Answer {
    Read(Arc<Snapshot>),
    /// With the causal context that covers the state after the step.
    Written(Step, Context),
    Items(TransactionOutcome),
    /// An earlier attempt had applied the write with this timestamp.
    Repeated(Hlc, Arc<Snapshot>),
}

/// What a request wants of a round.
pub(super) enum Work {
    Read,
    Value(Box<Write>),
    Items(Box<ItemsWrite>),
}

impl Work {
    pub(super) fn value(&self) -> Option<&Write> {
        if let Self::Value(write) = self { Some(write) } else { None }
    }

    pub(super) fn items(&self) -> Option<&ItemsWrite> {
        if let Self::Items(write) = self { Some(write) } else { None }
    }

    pub(super) fn write_id(&self) -> Option<WriteId> {
        self.value().map(|it| it.id).or(self.items().map(|it| it.id))
    }

    fn submitted(&self) -> Option<Submitted> {
        self.value().map(|it| it.submitted).or(self.items().map(|it| it.submitted))?
    }
}

/// A waiting request.
pub(super) struct Job {
    number: u64,
    pub(super) trace: RequestId,
    pub(super) deadline: Millis,
    pub(super) work: Work,
    /// Whether a round with an unknown outcome proposed the write.
    pub(super) is_proposed: bool,
    /// Set for a retry until its earlier attempts are fenced.
    pub(super) unfenced: Option<Submitted>,
    reply: oneshot::Sender<Result<Answer, RequestError>>,
}

impl Job {
    pub(super) fn submitted(&self) -> Option<Submitted> {
        self.work.submitted()
    }

    pub(super) fn answer(self, answer: Result<Answer, RequestError>) {
        // The client may have gone.
        drop(self.reply.send(answer));
    }
}

type Name = (TableId, Scope, Bytes);

/// The waiting requests of each key that has a running task. Admission control bounds them.
pub(crate) struct Queues {
    waiting: [Mutex<BTreeMap<Name, VecDeque<Job>>>; STRIPES],
    numbers: AtomicU64,
    /// Dropping the sender completes `closed`.
    open: Mutex<Option<oneshot::Sender<()>>>,
    closed: Shared<oneshot::Receiver<()>>,
}

impl Default for Queues {
    fn default() -> Self {
        let (open, closed) = oneshot::channel();
        Self {
            waiting: std::array::from_fn(|_| Mutex::default()),
            numbers: AtomicU64::default(),
            open: Mutex::new(Some(open)),
            closed: closed.shared(),
        }
    }
}

impl Queues {
    /// Ends every key's task, now and later. Unsettled dots stay held, as after a crash.
    pub(super) fn close(&self) {
        drop(self.open.lock().take());
    }

    fn stripe(&self, (.., key): &Name) -> MutexGuard<'_, BTreeMap<Name, VecDeque<Job>>> {
        self.waiting[usize::from(xxh3_64(key).to_le_bytes()[0]) % STRIPES].lock()
    }

    /// Returns whether the key needs a task.
    fn push(&self, name: Name, job: Job) -> bool {
        let mut waiting = self.stripe(&name);
        let entry = waiting.entry(name);
        let is_first = matches!(entry, Entry::Vacant(_));
        entry.or_default().push_back(job);
        is_first
    }

    /// Removes a request, unless a round has taken it.
    fn withdraw(&self, name: &Name, number: u64) -> bool {
        let mut waiting = self.stripe(name);
        let queue = waiting.get_mut(name);
        queue.and_then(|it| it.remove(it.iter().position(|job| job.number == number)?)).is_some()
    }

    /// Moves waiting requests into a batch. Returns `false`, and ends the key's task, if there is
    /// nothing to do.
    fn fill(&self, name: &Name, batch: &mut Batch) -> bool {
        let mut waiting = self.stripe(name);
        let Some(queue) = waiting.get_mut(name) else { return false };
        let id = |job: &Job| job.work.write_id();
        // A retry waits for the round of its first attempt.
        let is_retry =
            |job: &Job, jobs: &[Job]| id(job).is_some() && jobs.iter().any(|it| id(it) == id(job));
        while batch.jobs.len() < ROUND_REQUESTS
            && queue.front().is_some_and(|job| !is_retry(job, &batch.jobs))
        {
            batch.jobs.extend(queue.pop_front().filter(|job| !job.reply.is_closed()));
        }
        let is_idle = batch.jobs.is_empty() && batch.unsettled.is_empty();
        if is_idle {
            waiting.remove(name);
        }
        !is_idle
    }
}

impl SerialOps {
    /// Runs a request in a round of this node.
    pub(super) async fn enqueue(
        self: &Arc<Self>,
        context: &CallContext,
        target: &Target,
        work: Work,
    ) -> Result<Answer, RequestError> {
        let name = (target.table.def.id, target.key.scope, target.name().clone());
        let deadline = self.env.now().plus(millis(context.timeout).min(LONGEST_MS));
        let (number, writes) =
            (self.queues.numbers.fetch_add(1, Ordering::Relaxed), work.write_id().is_some());
        let (reply, answer) = oneshot::channel();
        let unfenced = work.submitted().filter(|it| it.0.retry.is_some());
        let job =
            Job { number, unfenced, trace: context.id, deadline, work, is_proposed: false, reply };
        if self.queues.push(name.clone(), job) {
            let (name, target) = (name.clone(), target.clone());
            self.spawn(|this| this.run_until_closed(name, target));
        }
        let late = pin!(self.rpc.rounds().of_vnode(target.key.row.vnode).timeout(deadline));
        let answer = match select(answer, late).await {
            Either::Left((answer, _)) => answer,
            Either::Right(_) if self.queues.withdraw(&name, number) => {
                return Err(target.timeout(false));
            }
            // A round ends at the earliest deadline of its requests.
            Either::Right(((), answer)) => answer.await,
        };
        answer.unwrap_or_else(|_ended| Err(target.relabel(RequestError::Stopping, writes)))
    }

    async fn run_until_closed(self: Arc<Self>, name: Name, target: Target) {
        let rounds = pin!(self.run_rounds(&name, target));
        if let Either::Left(_) = select(self.queues.closed.clone(), rounds).await {
            self.queues.stripe(&name).remove(&name);
        }
    }

    async fn run_rounds(self: &Arc<Self>, name: &Name, mut target: Target) {
        let mut batch = Batch::default();
        while self.queues.fill(name, &mut batch) {
            let now = self.env.now();
            let first = batch.jobs.iter().min_by_key(|job| job.deadline);
            let (id, deadline) = first.map_or_else(
                || (self.env.fresh_request_id(), now.plus(4 * SETTLE_AGAIN_MS)),
                |job| (job.trace, job.deadline),
            );
            let result = match self.refresh(&mut target) {
                Ok(()) => self.round(&target, &mut batch, id, deadline).await,
                Err(error) => {
                    // The table is gone or the node is stopping, so no delta can be applied.
                    let unsettled = std::mem::take(&mut batch.unsettled);
                    if !self.env.is_stopping() {
                        unsettled.iter().for_each(|deltas| self.release(&target, deltas));
                    }
                    Err(error)
                }
            };
            let Err(error) = result else { continue };
            if self.check_replica(&target).is_err() {
                // The dots stay held, because this node may not speak for the vnode any more.
                batch.unsettled.clear();
            }
            if batch.jobs.is_empty() && !batch.unsettled.is_empty() {
                self.env.pause(SETTLE_AGAIN_MS).await;
            }
            // Requests with more time continue in the next round, which finds them if applied.
            let is_late = self.env.now() >= deadline;
            for job in batch.jobs.extract_if(.., |job| !is_late || job.deadline <= deadline) {
                let error = target.relabel(error.clone(), job.is_proposed);
                job.answer(Err(error));
            }
        }
    }

    /// Updates the target to the current layout.
    fn refresh(&self, target: &mut Target) -> Result<(), RequestError> {
        if self.env.is_stopping() {
            return Err(RequestError::Stopping);
        }
        let table = self.cluster.known_table(&target.table.def.name)?;
        if table.def.id != target.table.def.id {
            return Err(RequestError::UnknownTable(table.def.name.clone()));
        }
        // Without local replicas the old target remains, and its rounds fail.
        if let Ok(current) = self.target(table, target.name().clone(), target.key.scope) {
            *target = current;
        }
        Ok(())
    }
}
