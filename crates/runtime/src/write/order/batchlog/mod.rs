//! The batchlog: atomic batches that this node coordinates or stores for another coordinator.

mod coordinator;
mod finishing;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use meridian_coordinator::BatchMachine;
use meridian_coordinator::batch::{Attempts, BatchDigest};
use meridian_coordinator::message::{LoggedBatch, NamedWrite, ReplicaReply, VnodeDot};
use meridian_coordinator::stage::Inquiry;
use meridian_store::{BatchError, Batches, KeptBatch, KeptWrite};
use meridian_types::{BatchId, Millis, Mutation, NodeId, broken};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use crate::env::Striped;
use finishing::Finishing;

pub(crate) use coordinator::{BatchCoordinator, BatchRequest};

/// The number of released dots that a stripe remembers, so that a batch with such a dot is refused
/// if it arrives late. A batch is in transit for seconds.
const MAX_GIVEN_UP: usize = 4_096;

/// The stripes that a table with a limit uses. Each must have room for a large batch.
const LANES: u8 = 4;

/// The batches that this node coordinates or logs.
#[derive(Debug)]
pub(crate) struct Batchlog {
    pub(crate) log: Arc<Batches>,
    /// Those that this node coordinates.
    pub(crate) running: Striped<BTreeMap<BatchId, Arc<Mutex<BatchMachine>>>>,
    /// The transactions across slots that this node coordinates, and when each began.
    pub(crate) transactions: Striped<BTreeMap<BatchId, Millis>>,
    pub(crate) finishing: Striped<Finishing>,
    /// Notified when a batch is left to be completed.
    pub(crate) left: Notify,
    pub(crate) given_up: Striped<ReleasedDots>,
    pub(crate) attempts: Striped<Attempts>,
    /// Lets one attempt of a batch be logged at a time, while `attempts` stays free of disk waits.
    pub(crate) keeping: Striped<()>,
}

#[derive(Debug, Default)]
pub(crate) struct ReleasedDots {
    dots: BTreeSet<(BatchId, VnodeDot)>,
    oldest: VecDeque<(BatchId, VnodeDot)>,
}

impl ReleasedDots {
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

impl Batchlog {
    fn attempts(&self, digest: BatchDigest) -> MutexGuard<'_, Attempts> {
        self.attempts.lock(digest.stripe() % LANES)
    }

    /// Remembers an attempt whose writes may have been sent, so that a retry adopts its dots.
    fn note_sent(&self, batch: &LoggedBatch, now: Millis) {
        let digest = BatchDigest::of(batch);
        self.attempts(digest).note((digest, batch), None, now);
    }

    /// Tells [`Self::inquire`] that a transaction is running, until the result is dropped.
    pub(crate) fn coordinate(&self, id: BatchId, now: Millis) -> impl Drop {
        struct Running<'a>(&'a Batchlog, BatchId);
        impl Drop for Running<'_> {
            fn drop(&mut self) {
                self.0.transactions.lock(stripe_of(self.1)).remove(&self.1);
            }
        }
        self.transactions.lock(stripe_of(id)).insert(id, now);
        Running(self, id)
    }

    /// Answers an inquiry. One about a part waits for the disk.
    pub(super) fn inquire(
        &self,
        Inquiry { batch, part }: Inquiry,
    ) -> Result<ReplicaReply, BatchError> {
        let is_running = self.transactions.lock(stripe_of(batch)).contains_key(&batch);
        let Some((keyspace, vnode, dots)) = part.filter(|_| !is_running) else {
            return Ok(ReplicaReply::Needed(is_running));
        };
        let mut given_up = self.given_up.lock(lane_of(batch));
        let Some(kept) = self.log.part(batch, (keyspace, vnode), dots.first, dots.count)? else {
            given_up.insert((batch, VnodeDot { keyspace, vnode, dot: dots.first }));
            return Ok(ReplicaReply::Needed(false));
        };
        drop(given_up);
        self.log.flush()?;
        Ok(ReplicaReply::KeptBefore(logged(kept)))
    }

    /// Logs a batch durably, or returns the other attempt that is logged instead. Waits for the
    /// disk.
    pub(crate) fn keep(
        &self,
        batch: &LoggedBatch,
        sender: NodeId,
        now: Millis,
    ) -> Result<Option<LoggedBatch>, BatchlogError> {
        if broken(Mutation::ForgetBatchLog) {
            return Ok(None);
        }
        let digest = BatchDigest::of(batch);
        let earlier = {
            let given_up = self.given_up.lock(lane_of(batch.id));
            if batch.writes.iter().any(|write| given_up.dots.contains(&(batch.id, write.dot()))) {
                return Err(BatchlogError::Released);
            }
            let _turn = self.keeping.lock(digest.stripe());
            let mut earlier = self.attempts(digest).rival((digest, batch), sender, now);
            if earlier.is_none() {
                earlier = self.log.keep(&stored(batch, now))?.map(logged);
            }
            if earlier.is_none() {
                self.attempts(digest).note((digest, batch), Some(sender), now);
            }
            earlier
        };
        self.log.flush()?;
        Ok(earlier)
    }

    /// Replaces the writes of a batch, if it is still logged. Waits for the disk.
    fn replace(&self, id: BatchId, writes: Vec<NamedWrite>, now: Millis) -> Result<(), BatchError> {
        let Some(KeptBatch { holders, created, .. }) = self.log.batch(id)? else { return Ok(()) };
        let batch = LoggedBatch { id, holders, writes };
        self.log.replace(&stored(&batch, created))?;
        // A later retry must not adopt the old dots.
        self.note_sent(&batch, now);
        self.log.flush()
    }

    /// Whether a batch has this dot or may still get it. If not, this node will never log the batch
    /// with it. Waits for the disk.
    pub(crate) fn needs(&self, id: BatchId, dot: VnodeDot) -> Result<bool, BatchError> {
        let machine = self.running.lock(stripe_of(id)).get(&id).cloned();
        if machine.is_some_and(|machine| machine.lock().needs(dot)) {
            return Ok(true);
        }
        if self.finishing.lock(lane_of(id)).contains(id) {
            return Ok(true);
        }
        let mut given_up = self.given_up.lock(lane_of(id));
        let part = self.log.part(id, (dot.keyspace, dot.vnode), dot.dot, 1)?;
        if part.is_some_and(|batch| !batch.writes.is_empty()) {
            return Ok(true);
        }
        given_up.insert((id, dot));
        Ok(false)
    }

    /// The stored batches.
    pub(crate) fn log(&self) -> &Batches {
        &self.log
    }

    /// Leaves a batch to [`BatchCoordinator::finish`].
    fn finish_later(&self, batch: LoggedBatch, since: Millis) {
        self.finishing.lock(lane_of(batch.id)).push(batch, since);
        self.left.notify_one();
    }

    /// The number of coordinated or logged batches that are not known to be complete.
    pub(crate) fn open(&self) -> u64 {
        self.finishing.each().map(|it| it.len() as u64).sum::<u64>() + self.log.counters().batches
    }
}

/// Why a batch was not logged.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BatchlogError {
    /// One of its dots has been released.
    #[error("a dot reserved for the batch was released")]
    Released,
    /// The log refused it.
    #[error(transparent)]
    Log(#[from] BatchError),
}

/// The last byte of an ID is random.
fn stripe_of(id: BatchId) -> u8 {
    id.to_bytes()[15]
}

fn lane_of(id: BatchId) -> u8 {
    stripe_of(id) % LANES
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
