//! Drives the builds, the merges and the cleanup of this node's secondary indexes.

use std::collections::VecDeque;
use std::sync::Arc;

use meridian_store::{IndexMerge, StoreError};
use meridian_types::TableDef;

use super::Replica;
use crate::env::Spawner;

/// Every index gets at least one step in each round.
const ROUND_MS: u64 = 1_000;

/// The pause after a round with a storage error.
const RETRY_MS: u64 = 10_000;

impl Replica {
    /// Runs for as long as the node does, as throttled background work.
    pub(crate) async fn maintain_indexes<M: IndexMerge + 'static>(
        self: Arc<Self>,
        merge_of: impl Fn(&TableDef) -> Option<M>,
    ) {
        loop {
            let (end, mut pause) = (self.env.now().plus(ROUND_MS), 0);
            let mut due = VecDeque::from(self.store.indexed_fields());
            while let Some(index) = due.pop_front() {
                let (table, field) = index.clone();
                let merge = self.store.table(table).and_then(|table| merge_of(&table));
                let step = self.off_thread(move |this| -> Result<bool, StoreError> {
                    let has_more = this.store.maintain_index(table, &field)?;
                    let Some(merge) = merge else { return Ok(has_more) };
                    Ok(this.store.merge_index(table, &field, &merge, 0)? || has_more)
                });
                match step.await {
                    Ok(Ok(true)) if self.env.now() < end => due.push_back(index),
                    Ok(Err(error)) if !error.would_wait() => {
                        self.health.note_storage_error(&error);
                        pause = RETRY_MS;
                    }
                    _ => {}
                }
            }
            self.env.sleep(end.plus(pause)).await;
        }
    }
}
