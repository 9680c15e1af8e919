//! Stores hints off the request path. They wait in a bounded queue, and one blocking job at a time
//! appends them to the log.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use bytes::Bytes;
use meridian_coordinator::message::WriteDelta;
use meridian_crdt::Delta;
use meridian_node::{AntiEntropyEvent, NodeEvent};
use meridian_store::{GroupHint, Hint, HintError, HintLog, Undelivered};
use meridian_types::{KeyspaceId, Millis, NodeId};
use tokio::sync::Notify;

use super::HandoffPause;
use crate::cluster::ClusterView;
use crate::env::{ControlEvent, Env, Health, Spawner, Striped, spawner};
use crate::net::{Call, Rpc};

/// How often hints whose window has closed are dropped.
const EXPIRE_EVERY_MS: u64 = 60_000;

/// The capacity of the queue. Further hints are dropped and counted: anti-entropy delivers their
/// writes, and a hint backlog never causes a client write to be refused.
const MAX_QUEUED: usize = 16_384;

/// How often the log frees the space of delivered hints.
const MAINTAIN_EVERY_MS: u64 = 1_000;

/// The overhead of a hint beyond its key and value.
const HINT_WEIGHT: usize = 256;

/// The maximum number of hints for one node that are appended before their requests are notified.
const BATCH: usize = 256;

/// A hint on its way to the log.
struct QueuedHint {
    target: NodeId,
    hint: Box<GroupHint>,
    bytes: usize,
    call: Call,
    durable: bool,
}

#[derive(Default)]
pub(crate) struct Queue {
    /// By target.
    stripes: Striped<Stripe>,
    /// The number of queued hints, and their size with that of those being appended.
    hints: AtomicUsize,
    bytes: AtomicUsize,
    /// Whether an append job is running and will check the queue again.
    running: AtomicBool,
    /// Read under the lock of a stripe.
    stopped: AtomicBool,
}

#[derive(Default)]
struct Stripe {
    hints: VecDeque<QueuedHint>,
    /// The replicas that lack writes which no hint will bring.
    given_up: Undelivered,
}

/// Queues hints and appends them to the hint log, off the request path.
pub(crate) struct Hints {
    pub(crate) env: Arc<Env>,
    pub(crate) health: Arc<Health>,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) rpc: Arc<Rpc>,
    pub(crate) pause: Arc<HandoffPause>,
    pub(crate) log: Arc<dyn HintLog>,
    pub(crate) queue: Queue,
    /// Notified when the append job ends.
    pub(crate) idle: Notify,
    /// Notified when a node with pending hints no longer owns any vnode.
    pub(crate) obsolete: Notify,
    /// Hints dropped because the queue was full.
    pub(crate) dropped: AtomicU64,
}

impl Hints {
    /// Queues a hint, with the earlier deltas of its transaction if there is one. The request `call`
    /// is notified when the hint is stored, and synced if it counts towards the consistency level.
    pub(crate) fn store(
        self: &Arc<Self>,
        target: NodeId,
        write: WriteDelta,
        earlier: Option<Vec<(Bytes, Delta)>>,
        call: Call,
        durable: bool,
    ) {
        let WriteDelta { row, delta, write_id, .. } = write;
        if self.env.options().hints.window_ms == 0 {
            return self.leave_to_repair(target, row.keyspace);
        }
        let last = Hint { row, delta, write_id, created: self.env.wall() };
        let hint = Box::new(GroupHint { last, earlier });
        let size = |(name, delta): (&Bytes, &Delta)| {
            HINT_WEIGHT + name.len() + delta.entry.value.as_ref().map_or(0, Bytes::len)
        };
        let bytes: usize = hint.writes().map(size).sum();
        let (queue, queued) = (&self.queue, self.queued());
        let mut stripe = queue.stripes.lock(target.0);
        let fits = queue.bytes.load(SeqCst) + bytes <= self.log.memory().queue_bytes();
        if queue.stopped.load(SeqCst) || queued >= MAX_QUEUED || queued > 0 && !fits {
            self.dropped.fetch_add(1, Ordering::Relaxed);
            // The running append job reports it.
            stripe.given_up.entry(target).or_default().insert(Some(hint.last.row.keyspace));
            return;
        }
        queue.bytes.fetch_add(bytes, SeqCst);
        queue.hints.fetch_add(1, SeqCst);
        stripe.hints.push_back(QueuedHint { target, hint, bytes, call, durable });
        let first = !queue.running.swap(true, SeqCst);
        drop(stripe);
        if first {
            self.append_next();
        }
    }

    /// Makes a replica pull a write that this node will not send. Repetitions wait for [`Self::maintain`].
    pub(crate) fn leave_to_repair(&self, peer: NodeId, keyspace: KeyspaceId) {
        let keyspace = Some(keyspace);
        if self.queue.stripes.lock(peer.0).given_up.entry(peer).or_default().insert(keyspace) {
            self.report_gap(peer, keyspace);
        }
    }

    /// How many hints wait, by target.
    pub(crate) fn counts(&self) -> BTreeMap<NodeId, u64> {
        self.log.counts()
    }

    /// Hints that were dropped because the queue was full.
    pub(crate) fn dropped(&self) -> u64 {
        self.dropped.load(Ordering::Relaxed)
    }

    /// Hints that are not in the log yet.
    pub(crate) fn queued(&self) -> usize {
        self.queue.hints.load(SeqCst)
    }

    /// The targets and keyspaces for which hints were dropped since the last call.
    fn take_given_up(&self) -> Undelivered {
        let stripes = self.queue.stripes.each();
        let mut given_up: Undelivered =
            stripes.flat_map(|mut it| std::mem::take(&mut it.given_up)).collect();
        for (target, keyspaces) in self.log.take_undelivered() {
            given_up.entry(target).or_default().extend(keyspaces);
        }
        given_up
    }

    /// Looks for hints to nodes that own nothing any more. Call it after a placement change.
    pub(crate) fn check_for_obsolete(&self) {
        if self.counts().into_keys().any(|node| self.cluster.holds_nothing(node)) {
            self.obsolete.notify_one();
        }
    }

    pub(crate) fn log(&self) -> &Arc<dyn HintLog> {
        &self.log
    }

    /// Refuses new hints, and waits for the append job to end.
    pub(crate) async fn stopped(&self) {
        self.queue.stopped.store(true, SeqCst);
        // A hint that has missed this starts its job before it unlocks.
        self.queue.stripes.each().for_each(drop);
        loop {
            let idle = self.idle.notified();
            if !self.queue.running.load(SeqCst) {
                return;
            }
            idle.await;
        }
    }

    /// Appends what is left, and makes the log durable. Waits for the disk.
    pub(crate) fn flush_queue(&self) -> Result<(), HintError> {
        while self.append_batch() {}
        self.log.flush()
    }

    /// Appends a batch and notifies its requests. Returns whether more hints are queued.
    fn append_batch(&self) -> bool {
        let mut batch = Vec::new();
        for mut stripe in self.queue.stripes.each() {
            let most = stripe.hints.len().min(BATCH);
            self.queue.hints.fetch_sub(most, SeqCst);
            batch.extend(stripe.hints.drain(..most));
        }
        let mut waiting: Vec<(Call, NodeId)> = Vec::new();
        let mut targets = BTreeMap::<NodeId, usize>::new();
        for QueuedHint { target, hint, call, durable, bytes } in batch {
            let appended = self.log.append_group(target, &hint, durable);
            self.queue.bytes.fetch_sub(bytes, SeqCst);
            match appended {
                Ok(()) => {
                    *targets.entry(target).or_insert(0) += 1;
                    if durable {
                        waiting.push((call, target));
                    }
                }
                Err(error) => {
                    let keyspace = Some(hint.last.row.keyspace);
                    let mut stripe = self.queue.stripes.lock(target.0);
                    stripe.given_up.entry(target).or_default().insert(keyspace);
                    drop(stripe);
                    self.note_append_failure(&error);
                }
            }
        }
        if !waiting.is_empty()
            && let Err(error) = self.log.flush()
        {
            self.note_append_failure(&error);
            waiting.clear();
        }
        self.report_undelivered();
        for (target, hints) in targets {
            self.cluster.peers().hints_kept(target, hints);
            self.env.control().tell_hints_kept(target);
        }
        for (call, target) in waiting {
            self.rpc.hint_stored(call, target);
        }
        self.queued() > 0
    }

    /// Runs [`HintLog::maintain`] for as long as the node runs.
    pub(crate) async fn maintain(self: Arc<Self>) {
        loop {
            self.env.pause(MAINTAIN_EVERY_MS).await;
            self.health.check_job(self.off_thread(|this| this.log.maintain()).await);
            self.report_undelivered();
        }
    }

    /// Appends each batch in a job of its own. Puts wait for some hints, so the jobs run in the
    /// foreground even if a background task queued the first hint.
    fn append_next(self: &Arc<Self>) {
        let job = AppendJob { hints: Arc::clone(self), has_run: false };
        self.block_in_front(move || {
            let mut job = job;
            job.hints.append_batch();
            job.has_run = true;
        });
    }

    /// Triggers anti-entropy with the replicas whose hints were dropped.
    pub(super) fn report_undelivered(&self) {
        for (peer, keyspaces) in self.take_given_up() {
            for keyspace in keyspaces {
                self.report_gap(peer, keyspace);
            }
        }
    }

    fn report_gap(&self, peer: NodeId, keyspace: Option<KeyspaceId>) {
        let given_up = AntiEntropyEvent::HintsGivenUp { peer, keyspace };
        self.env.control().tell(ControlEvent::Node(NodeEvent::AntiEntropy(given_up)));
    }

    fn note_append_failure(&self, error: &HintError) {
        tracing::error!(%error, "cannot store a hint");
        self.health.note_storage_error(error);
    }

    pub(crate) async fn expire_hints(self: Arc<Self>) {
        self.env.clock().confirmed().await;
        loop {
            let expired = self.off_thread(|this| {
                // A node that owns no vnode needs none of the earlier writes.
                let is_gone = |node| this.cluster.holds_nothing(node);
                let (now, window_ms) = (this.env.wall(), this.env.options().hints.window_ms);
                let now = if this.pause.allows_expiry(now, window_ms) { now } else { Millis(0) };
                this.log().expire(now, &is_gone)
            });
            match expired.await {
                Ok(Ok(by_target)) => {
                    self.report_undelivered();
                    for (target, hints) in by_target {
                        tracing::warn!(
                            peer = self.cluster.name_of(target),
                            hints,
                            "dropped hints because the hint window expired or the peer owns no \
                             vnodes; anti-entropy will repair the affected replicas"
                        );
                    }
                }
                Ok(Err(error)) => self.health.note_storage_error(&error),
                Err(_) => {}
            }
            tokio::select! {
                biased;
                () = self.obsolete.notified() => {}
                () = self.env.pause(EXPIRE_EVERY_MS) => {}
            }
        }
    }
}

spawner!(Hints);

/// The exclusive right to append. It is released even if the job panics or never runs.
struct AppendJob {
    hints: Arc<Hints>,
    has_run: bool,
}

impl Drop for AppendJob {
    fn drop(&mut self) {
        let Hints { queue, idle, .. } = &*self.hints;
        // A hint that arrives before this is seen below, and a later one starts a job itself.
        queue.running.store(false, SeqCst);
        if self.has_run && self.hints.queued() > 0 && !queue.running.swap(true, SeqCst) {
            self.hints.append_next();
        } else {
            idle.notify_waiters();
        }
    }
}
