//! Writes the WAL buffer for requests that wait to be acknowledged.
//!
//! A request only signals this task, which runs when the request's own task yields. By then a
//! connection has started its whole pipeline, or a link has applied its whole frame, so one `write`
//! call covers them all without a switch to the WAL thread.

use std::sync::Arc;

use meridian_store::Store;
use tokio::sync::Notify;

/// The handle through which requests ask for a WAL write.
#[derive(Default)]
pub(crate) struct WalFlusher {
    wanted: Arc<Notify>,
}

impl WalFlusher {
    /// Asks for the WAL buffer to be written soon.
    pub(crate) fn request(&self) {
        self.wanted.notify_one();
    }

    /// Returns the task that serves the requests.
    pub(crate) fn run(&self, store: Store) -> impl Future<Output = ()> + Send + use<> {
        let wanted = Arc::clone(&self.wanted);
        async move {
            loop {
                wanted.notified().await;
                store.expedite();
            }
        }
    }
}
