//! Ends the tasks and jobs of one generation of components, which a split replaces while the
//! process keeps running.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::Poll;

use futures::future::BoxFuture;
use meridian_types::Millis;

use super::{Clock, Host};

/// The host as one generation sees it.
pub(crate) struct Scope {
    clock: Arc<Clock>,
    state: Arc<State>,
}

#[derive(Default)]
struct State {
    has_ended: AtomicBool,
    running_jobs: AtomicUsize,
}

impl Scope {
    pub(super) fn new(clock: Arc<Clock>) -> Self {
        Self { clock, state: Arc::default() }
    }

    /// Drops each task when it is next polled, and each job that has not started.
    pub(crate) fn end(&self) {
        self.state.has_ended.store(true, Ordering::SeqCst);
    }

    pub(crate) fn has_running_jobs(&self) -> bool {
        self.state.running_jobs.load(Ordering::SeqCst) > 0
    }
}

#[deny(clippy::missing_trait_methods, reason = "a default would hide the real host's method")]
impl Host for Scope {
    fn wall(&self) -> Millis {
        self.clock.wall()
    }

    fn now(&self) -> Millis {
        self.clock.now()
    }

    fn nanos(&self) -> u64 {
        self.clock.nanos()
    }

    fn random(&self) -> u64 {
        self.clock.random()
    }

    fn spawn(&self, mut task: BoxFuture<'static, ()>) {
        let state = Arc::clone(&self.state);
        self.clock.spawn(Box::pin(poll_fn(move |context| {
            match state.has_ended.load(Ordering::Relaxed) {
                true => Poll::Ready(()),
                false => task.as_mut().poll(context),
            }
        })));
    }

    fn block(&self, work: Box<dyn FnOnce() + Send>) {
        let state = Arc::clone(&self.state);
        self.clock.block(Box::new(move || {
            state.running_jobs.fetch_add(1, Ordering::SeqCst);
            if !state.has_ended.load(Ordering::SeqCst) {
                work();
            }
            state.running_jobs.fetch_sub(1, Ordering::SeqCst);
        }));
    }

    fn shards(&self) -> usize {
        self.clock.shards()
    }

    fn yield_now(&self) -> BoxFuture<'static, ()> {
        self.clock.yield_now()
    }

    fn behind(&self, begin: &mut dyn FnMut()) {
        self.clock.behind(begin);
    }

    fn in_front(&self, begin: &mut dyn FnMut()) {
        self.clock.in_front(begin);
    }

    fn streams(&self) {
        self.clock.streams();
    }

    fn clients_ask(&self, ask: bool) {
        self.clock.clients_ask(ask);
    }

    fn sleep(&self, until: Millis) -> BoxFuture<'static, ()> {
        self.clock.sleep(until)
    }
}
