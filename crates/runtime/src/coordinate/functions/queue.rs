//! Decides when a merge may run on a blocking thread.
//!
//! Only admitted requests and background tasks wait here, which bounds the queues.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use meridian_service::pool::{Holder, Permit, Pool};
use parking_lot::Mutex;
use tokio::sync::{Mutex as AsyncMutex, OwnedMutexGuard, OwnedSemaphorePermit, Semaphore};

use super::Merged;
use super::cache::Key;

/// The largest input and the concurrent merges of each size class. A merge's time grows
/// with its input, so the classes keep small keys from waiting for large ones.
const CLASSES: [(usize, usize); 3] = [(64 << 10, 16), (2 << 20, 4), (usize::MAX, 2)];

/// A merge of JSON needs about so many times its input.
const MEMORY_PER_BYTE: u64 = 16;

/// The node's memory budget is divided into so many parts. A compaction takes most, and leaves the
/// largest share of one merge, so that readers do not wait for it.
const PARTS: u32 = 256;
const MAX_MERGE_PARTS: u32 = PARTS / 4;

/// The budget of a node that was given none.
const DEFAULT_BUDGET_BYTES: u64 = 4 << 30;

/// A turn and its memory.
type Slot = (Permit, OwnedSemaphorePermit);

pub(crate) struct MergeQueue {
    memory: Arc<Semaphore>,
    part_bytes: AtomicU64,
    compaction: Pool,
    pending: Mutex<BTreeMap<Key, Weak<AsyncMutex<Option<Merged>>>>>,
    classes: [(usize, Pool); CLASSES.len()],
}

impl MergeQueue {
    pub(super) fn new() -> Self {
        let classes = CLASSES.map(|(bytes, slots)| (bytes, Pool::with_reserve("merges", slots, 0)));
        Self {
            memory: Arc::new(Semaphore::new(PARTS as usize)),
            part_bytes: AtomicU64::new(DEFAULT_BUDGET_BYTES / u64::from(PARTS)),
            compaction: Pool::with_reserve("compactions", 1, 0),
            pending: Mutex::default(),
            classes,
        }
    }

    pub(crate) fn set_budget(&self, bytes: u64) {
        self.part_bytes.store((bytes / u64::from(PARTS)).max(1), Ordering::Relaxed);
    }

    /// Locks the result that concurrent callers with this key share. A caller that finds it empty
    /// runs the merge and fills it.
    pub(super) async fn lock(&self, key: Key) -> OwnedMutexGuard<Option<Merged>> {
        let shared = {
            let mut pending = self.pending.lock();
            pending.retain(|_, shared| shared.strong_count() > 0);
            let shared = pending.get(&key).and_then(Weak::upgrade).unwrap_or_default();
            pending.insert(key, Arc::downgrade(&shared));
            shared
        };
        shared.lock_owned().await
    }

    /// Waits for a slot in the size class of an input. The function that has the fewest goes first.
    pub(super) async fn slot(&self, function: Holder, bytes: usize) -> Option<Slot> {
        let (_, slots) = self.classes.iter().find(|(max_bytes, _)| bytes <= *max_bytes)?;
        let parts = bytes as u64 * MEMORY_PER_BYTE / self.part_bytes.load(Ordering::Relaxed);
        let parts = u32::try_from(parts).unwrap_or(u32::MAX).min(MAX_MERGE_PARTS);
        self.reserve(slots, function, parts).await
    }

    /// Waits for the turn of a compaction, and returns the bytes that it may use.
    pub(crate) async fn compaction(&self) -> (Option<Slot>, u64) {
        let parts = PARTS - MAX_MERGE_PARTS;
        let bytes = u64::from(parts) * self.part_bytes.load(Ordering::Relaxed);
        (self.reserve(&self.compaction, Holder::NODE, parts).await, bytes)
    }

    async fn reserve(&self, turns: &Pool, holder: Holder, parts: u32) -> Option<Slot> {
        let turn = turns.claim(holder, 1).await;
        Some((turn, Arc::clone(&self.memory).acquire_many_owned(parts).await.ok()?))
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn large_merges_delay_only_each_other() {
        let queue = MergeQueue::new();
        let slot = |bytes| queue.slot(Holder::NODE, bytes).now_or_never().flatten();
        let running = [slot(8 << 20).unwrap(), slot(16 << 20).unwrap()];
        assert!(slot(8 << 20).is_none());
        assert!(slot(5_000).is_some() && slot(1 << 20).is_some());
        drop(running);
        assert!(slot(8 << 20).is_some());
    }

    #[test]
    fn the_backlog_of_one_function_does_not_delay_another() {
        let queue = MergeQueue::new();
        let slot = |function: &'static str| Box::pin(queue.slot(Holder::of(function), 8 << 20));
        let [first, _second] = [(); 2].map(|()| slot("slow").now_or_never().unwrap());
        let (mut backlog, mut other) = (slot("slow"), slot("other"));
        assert!(backlog.as_mut().now_or_never().is_none());
        assert!(other.as_mut().now_or_never().is_none());
        drop(first);
        assert!(backlog.as_mut().now_or_never().is_none());
        assert!(other.now_or_never().flatten().is_some());
    }

    #[test]
    fn merges_and_a_compaction_share_the_budget() {
        let queue = MergeQueue::new();
        queue.set_budget(256 << 20);
        let slot = |bytes| queue.slot(Holder::NODE, bytes).now_or_never().flatten();
        let (compaction, bytes) = queue.compaction().now_or_never().unwrap();
        assert_eq!(bytes, 192 << 20);
        let _running = slot(8 << 20).unwrap();
        assert!(slot(1 << 20).is_none() && slot(5_000).is_some());
        drop(compaction);
        assert!(slot(1 << 20).is_some());
    }

    #[test]
    fn a_waiter_gets_the_result_or_takes_over_an_abandoned_merge() {
        let queue = MergeQueue::new();
        for result in [Some(Ok("merged".into())), None] {
            let mut first = queue.lock([1; 32]).now_or_never().unwrap();
            let mut second = Box::pin(queue.lock([1; 32]));
            assert!(first.is_none() && second.as_mut().now_or_never().is_none());
            assert!(queue.lock([2; 32]).now_or_never().is_some());
            first.clone_from(&result);
            drop(first);
            assert_eq!(*second.now_or_never().unwrap(), result);
        }
    }
}
