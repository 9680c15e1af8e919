//! Drives the builds, the merges and the cleanup of this node's secondary indexes.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use meridian_store::{IndexMerge, StoreError};
use meridian_types::{Millis, TableDef, TableId};
use tokio::sync::Mutex;

use super::Replica;
use crate::env::{Aborted, Spawner};

/// An index that has caught up gets its next step after at most this time.
const ROUND_MS: u64 = 1_000;

/// The pause of an index after a storage error.
const RETRY_MS: u64 = 10_000;

/// A table's merge function, with its place in the node's queue of merges.
pub(crate) trait QueuedMerge: IndexMerge + Sync + 'static {
    /// The same function for a query. It starts no merge after the deadline.
    fn until(self, deadline: Millis) -> Self;

    /// Runs a step that calls the function on a blocking thread, once the function has a slot.
    fn in_turn<T: Send + 'static>(
        &self,
        step: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = Result<T, Aborted>> + Send;
}

impl Replica {
    /// Runs for as long as the node does. Builds and cleanups are throttled, and take one step at a
    /// time. Merges run beside them, so that a slow function delays only its own indexes.
    pub(crate) async fn maintain_indexes<M: QueuedMerge>(
        self: Arc<Self>,
        merge_of: impl Fn(&TableDef) -> Option<M>,
    ) {
        let (this, turn, merge_of) = (&self, &Mutex::new(()), &merge_of);
        let (mut busy, mut running) = (BTreeSet::new(), FuturesUnordered::new());
        loop {
            let mut round = self.env.sleep(self.env.now().plus(ROUND_MS));
            for index in self.store.indexed_fields() {
                if busy.insert(index.clone()) {
                    running.push(async move {
                        this.catch_up(index.0, &index.1, turn, merge_of).await;
                        index
                    });
                }
            }
            loop {
                tokio::select! {
                    biased;
                    Some(index) = running.next() => busy.remove(&index),
                    () = &mut round => break,
                };
            }
        }
    }

    /// Does the steps that an index has due.
    async fn catch_up<M: QueuedMerge>(
        self: &Arc<Self>,
        table: TableId,
        field: &str,
        turn: &Mutex<()>,
        merge_of: &impl Fn(&TableDef) -> Option<M>,
    ) {
        loop {
            let merge = self.store.table(table).and_then(|table| merge_of(&table));
            match self.step_index(table, field, turn, merge).await {
                Ok(true) if !self.env.is_stopping() => {}
                Err(error) if !error.would_wait() => {
                    self.health.note_storage_error(&error);
                    return self.env.pause(RETRY_MS).await;
                }
                _ => return,
            }
        }
    }

    /// Returns whether the next step is due at once.
    async fn step_index(
        self: &Arc<Self>,
        table: TableId,
        field: &str,
        turn: &Mutex<()>,
        merge: Option<impl QueuedMerge>,
    ) -> Result<bool, StoreError> {
        let (turn, name) = (turn.lock().await, field.to_owned());
        let step = self.off_thread(move |this| this.store.maintain_index(table, &name));
        let has_more = step.await.unwrap_or(Ok(false))?;
        drop(turn);
        let Some(merge) = merge.map(Arc::new) else { return Ok(has_more) };
        let (store, name, function) = (self.store.clone(), field.to_owned(), Arc::clone(&merge));
        let step = merge.in_turn(move || store.merge_index(table, &name, &*function, 0));
        Ok(step.await.unwrap_or(Ok(false))? || has_more)
    }
}
