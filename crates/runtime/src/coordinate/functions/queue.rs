//! Decides when a merge may run on a blocking thread.
//!
//! Only admitted requests and background tasks wait here, which bounds the queues.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::{Mutex as AsyncMutex, OwnedMutexGuard, OwnedSemaphorePermit, Semaphore};

use super::Merged;
use super::cache::Key;

/// The largest input and the concurrent merges of each size class. A merge's time and memory grow
/// with its input, so the classes bound the memory and keep small keys from waiting for large ones.
const CLASSES: [(usize, usize); 3] = [(64 << 10, 16), (2 << 20, 4), (usize::MAX, 2)];

pub(super) struct MergeQueue {
    pending: Mutex<BTreeMap<Key, Weak<AsyncMutex<Option<Merged>>>>>,
    classes: [(usize, Arc<Semaphore>); CLASSES.len()],
}

impl MergeQueue {
    pub(super) fn new() -> Self {
        let classes = CLASSES.map(|(bytes, slots)| (bytes, Arc::new(Semaphore::new(slots))));
        Self { pending: Mutex::default(), classes }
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

    /// Waits for a slot in the size class of an input.
    pub(super) async fn slot(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        let (_, slots) = self.classes.iter().find(|(max_bytes, _)| bytes <= *max_bytes)?;
        Arc::clone(slots).acquire_owned().await.ok()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn large_merges_delay_only_each_other() {
        let queue = MergeQueue::new();
        let slot = |bytes| queue.slot(bytes).now_or_never().flatten();
        let running = [slot(8 << 20).unwrap(), slot(16 << 20).unwrap()];
        assert!(slot(8 << 20).is_none());
        assert!(slot(5_000).is_some() && slot(1 << 20).is_some());
        drop(running);
        assert!(slot(8 << 20).is_some());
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
