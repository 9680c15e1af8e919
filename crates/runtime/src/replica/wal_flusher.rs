//! Writes the WAL buffer for requests that wait to be acknowledged.
//!
//! A request only signals this task, which runs when the request's own task yields. By then a
//! connection has started its whole pipeline, or a link has applied its whole frame. If that makes
//! a small group, the other ready tasks run first. One `write` call then covers them all, without a
//! switch to the WAL thread.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use meridian_store::Store;
use tokio::sync::Notify;

use crate::env::Host;

/// A group of this many commits is written at once, while its requests are still in the CPU's cache.
const FULL_GROUP: usize = 8;

/// The handle through which requests ask for a WAL write.
#[derive(Default)]
pub(crate) struct WalFlusher {
    wanted: Notify,
    /// The requests since the last write.
    waiting: AtomicUsize,
}

impl WalFlusher {
    /// Asks for the WAL buffer to be written soon.
    pub(crate) fn request(&self) {
        self.waiting.fetch_add(1, Ordering::Relaxed);
        self.wanted.notify_one();
    }

    /// Serves the requests.
    pub(crate) async fn run(self: Arc<Self>, store: Store, host: Arc<dyn Host>) {
        loop {
            self.wanted.notified().await;
            if (1..FULL_GROUP).contains(&self.waiting.load(Ordering::Relaxed)) {
                host.yield_now().await;
            }
            self.waiting.store(0, Ordering::Relaxed);
            store.expedite();
        }
    }
}
