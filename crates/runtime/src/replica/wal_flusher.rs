//! Writes the WAL buffer for requests that wait to be acknowledged.
//!
//! A request only signals this task, which runs when the request's own task yields. By then a
//! connection has started its whole pipeline, or a link has applied its whole frame. If that makes
//! a small group, the other ready tasks run first. One `write` call then covers them all, without a
//! switch to the WAL thread.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Poll, Waker};

use meridian_store::{Commit, Store};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::env::Host;

/// A group of this many commits is written at once, while its requests are still in the CPU's cache.
const FULL_GROUP: usize = 8;

/// How long requests wait for a write before each sets a timer of its own, in milliseconds.
const PATIENCE_MS: u64 = 100;

/// The handle through which requests ask for a WAL write.
#[derive(Default)]
pub(crate) struct WalFlusher {
    wanted: Notify,
    /// The requests since the last write.
    waiting: AtomicUsize,
    parked: Mutex<Vec<(Commit, Waker)>>,
    has_parked: Notify,
    is_unwatched: AtomicBool,
    has_written: AtomicBool,
}

/// Wakes the requests when the node's tasks end.
struct Watched(Arc<WalFlusher>);

impl Drop for Watched {
    fn drop(&mut self) {
        self.0.is_unwatched.store(true, Ordering::Relaxed);
        self.0.wake(u64::MAX);
    }
}

impl WalFlusher {
    /// Asks for the WAL buffer to be written soon.
    pub(crate) fn request(&self) {
        self.waiting.fetch_add(1, Ordering::Relaxed);
        self.wanted.notify_one();
    }

    /// Asks for a write, and yields until the commit has settled, has failed or is overdue.
    pub(crate) fn next_write(&self, commit: Commit) -> impl Future<Output = ()> {
        let mut has_yielded = false;
        poll_fn(move |cx| {
            if std::mem::replace(&mut has_yielded, true) {
                return Poll::Ready(());
            }
            let mut parked = self.parked.lock();
            if self.is_unwatched.load(Ordering::Relaxed) {
                return Poll::Ready(());
            }
            parked.push((commit, cx.waker().clone()));
            if parked.len() == 1 {
                self.has_parked.notify_one();
            }
            drop(parked);
            self.request();
            Poll::Pending
        })
    }

    /// Wakes the requests while the disk holds up [`Self::run`], so that they can time out.
    pub(crate) fn watch(self: Arc<Self>, host: Arc<dyn Host>) -> impl Future<Output = ()> {
        let watched = Watched(self);
        async move {
            let Watched(this) = &watched;
            loop {
                this.has_parked.notified().await;
                this.has_written.store(true, Ordering::Relaxed);
                while this.has_written.swap(false, Ordering::Relaxed) {
                    host.sleep(host.now().plus(PATIENCE_MS)).await;
                }
                this.wake(u64::MAX);
            }
        }
    }

    /// Wakes the requests up to a seqno.
    fn wake(&self, last: u64) {
        let woken = Vec::from_iter(self.parked.lock().extract_if(.., |it| it.0.seqno() <= last));
        woken.into_iter().for_each(|(_, task)| task.wake());
    }

    /// Serves the requests.
    pub(crate) async fn run(self: Arc<Self>, store: Store, host: Arc<dyn Host>) {
        loop {
            self.wanted.notified().await;
            if (1..FULL_GROUP).contains(&self.waiting.load(Ordering::Relaxed)) {
                host.yield_now().await;
            }
            self.waiting.store(0, Ordering::Relaxed);
            let last = self.parked.lock().iter().map(|it| it.0).max_by_key(Commit::seqno);
            store.expedite();
            // The WAL thread may have taken the write over. One callback then serves the whole group.
            if let Some(last) = last {
                let this = Arc::clone(&self);
                store.on_settled(
                    &last,
                    Box::new(move |_| {
                        this.has_written.store(true, Ordering::Relaxed);
                        this.wake(last.seqno());
                    }),
                );
            }
        }
    }
}
