//! Work that ends in a sync. All that a shard adds during one sync shares the next, on one thread.

use std::sync::Arc;

use meridian_transport::MAX_SHARDS;
use parking_lot::Mutex;

use crate::net::Shard;

/// The most items of a shard that wait for a sync.
const MAX_WAITING: usize = 16_384;

/// A shard's waiting items, or `None` while no job serves them.
type Waiting<T> = Arc<Mutex<Option<Vec<T>>>>;

/// The waiting items of each shard.
pub(crate) struct SyncGroup<T>([Waiting<T>; MAX_SHARDS]);

impl<T> Default for SyncGroup<T> {
    fn default() -> Self {
        Self(std::array::from_fn(|_| Arc::default()))
    }
}

impl<T: Send + 'static> SyncGroup<T> {
    /// Adds an item, or returns it if too many wait. Every caller must pass the same `serve`.
    pub(crate) fn push(
        &self,
        shard: &Shard,
        item: T,
        serve: impl Fn(Vec<T>) + Send + 'static,
    ) -> Result<(), T> {
        let shared = &self.0[shard.index()];
        match &mut *shared.lock() {
            Some(waiting) if waiting.len() >= MAX_WAITING => return Err(item),
            Some(waiting) => {
                waiting.push(item);
                return Ok(());
            }
            idle => *idle = Some(vec![item]),
        }
        let job = Job(Some(Arc::clone(shared)));
        shard.block_after_round(Box::new(move || job.for_each(serve)));
        Ok(())
    }
}

/// Takes groups until none waits. If it is dropped before that, it drops the waiting items.
struct Job<T>(Option<Waiting<T>>);

impl<T> Iterator for Job<T> {
    type Item = Vec<T>;

    fn next(&mut self) -> Option<Vec<T>> {
        let shared = self.0.take()?;
        let mut waiting = shared.lock();
        let group = waiting.take().filter(|group| !group.is_empty())?;
        (*waiting, self.0) = (Some(Vec::new()), Some(Arc::clone(&shared)));
        Some(group)
    }
}

impl<T> Drop for Job<T> {
    fn drop(&mut self) {
        drop(self.0.take().and_then(|shared| shared.lock().take()));
    }
}
