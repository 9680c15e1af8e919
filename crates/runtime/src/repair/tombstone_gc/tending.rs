//! Drives the upkeep of the store's due index, which pulls and expiry events need too.

use std::sync::Arc;

use meridian_store::Store;

use crate::cluster::ClusterView;
use crate::env::{Env, Health, Spawner, spawner};

const CHECK_EVERY_MS: u64 = 1_000;

/// The rows of one step: a few milliseconds of CPU.
const ROWS_A_STEP: usize = 2_000;

/// The pause after a step that has failed.
const RETRY_MS: u64 = 10_000;

pub(crate) struct DueIndexUpkeep {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) health: Arc<Health>,
    pub(crate) cluster: Arc<ClusterView>,
}

impl DueIndexUpkeep {
    /// Runs for as long as the node does, even if collection is disabled.
    pub(crate) async fn run(self: Arc<Self>) {
        loop {
            if !self.store.is_due_index_untended(self.env.wall()) {
                self.cluster.pause_routine(CHECK_EVERY_MS).await;
                continue;
            }
            let began = self.env.now();
            let step = |this: &Arc<Self>| this.store.tend_due_index(this.env.wall(), ROWS_A_STEP);
            let pause = match self.off_thread(step).await {
                // It takes at most half of a thread.
                Ok(Ok(true)) => self.env.now().since(began).max(1),
                Ok(Ok(false)) => CHECK_EVERY_MS,
                Ok(Err(error)) => {
                    self.health.note_storage_error(&error);
                    RETRY_MS
                }
                Err(_aborted) => return,
            };
            self.env.pause(pause).await;
        }
    }
}

spawner!(DueIndexUpkeep);
