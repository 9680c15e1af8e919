//! Looks at the catalog and the live nodes for all quiet watches, so that they need no timers.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::Watches;
use crate::env::Spawner;

/// The interval at which the lookout, or a busy watch, looks at the schema, the layout and the nodes.
pub(super) const REVIEW_MS: u64 = 500;

/// Runs one task while any watch holds an [`Alert`].
#[derive(Default)]
pub(crate) struct Lookout(Mutex<Weak<Semaphore>>);

/// A semaphore without permits, which is closed to raise it. It wakes in order, as the simulator needs.
pub(super) struct Alert(Arc<Semaphore>);

impl Alert {
    pub(super) async fn raised(&self) {
        let _closed = self.0.acquire().await;
    }
}

/// Also raises the alert if the task is cancelled.
struct RaiseOnDrop(Arc<Semaphore>);

impl Drop for RaiseOnDrop {
    fn drop(&mut self) {
        self.0.close();
    }
}

impl Lookout {
    /// An alert of the next change. Take it before looking.
    pub(super) fn alert(&self, watches: &Arc<Watches>) -> Alert {
        let mut current = self.0.lock();
        if let Some(running) = current.upgrade().filter(|it| !it.is_closed()) {
            return Alert(running);
        }
        let alert = Arc::new(Semaphore::new(0));
        *current = Arc::downgrade(&alert);
        let raise = RaiseOnDrop(Arc::clone(&alert));
        // Holding the catalog would delay migrations.
        let catalog = Arc::downgrade(&watches.cluster.catalog_snapshot());
        let preferences = watches.preferences();
        watches.spawn_critical("watch lookout", move |watches| async move {
            loop {
                watches.env.pause(REVIEW_MS).await;
                if Arc::strong_count(&raise.0) == 1
                    || watches.env.is_stopping()
                    || watches.cluster.isolation().is_some()
                    || !catalog.ptr_eq(&Arc::downgrade(&watches.cluster.catalog_snapshot()))
                    || preferences != watches.preferences()
                {
                    break;
                }
            }
        });
        Alert(alert)
    }
}
