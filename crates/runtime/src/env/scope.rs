//! Ends the tasks and jobs of one generation of components, which a split replaces while the
//! process keeps running.
//!
//! Every task and job of the runtime starts here, so this is also where their panics are recorded.
//! Each counts as part of the [`Task`] that started it, which may be waiting for its result.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::Poll;

use futures::future::BoxFuture;
use meridian_telemetry::{Panics, Task};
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
    panics: Panics,
}

/// Ends the count of a running job, also after a panic.
struct RunningJob<'a>(&'a State);

impl Drop for RunningJob<'_> {
    fn drop(&mut self) {
        self.0.running_jobs.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Scope {
    pub(crate) fn new(clock: Arc<Clock>, panics: Panics) -> Self {
        Self { clock, state: Arc::new(State { panics, ..State::default() }) }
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
        self.clock.time()
    }

    fn micros_since(&self, wall: Millis) -> u64 {
        self.clock.host.micros_since(wall)
    }

    fn now(&self) -> Millis {
        self.clock.host.now()
    }

    fn nanos(&self) -> u64 {
        self.clock.host.nanos()
    }

    fn random(&self) -> u64 {
        self.clock.host.random()
    }

    fn spawn(&self, mut task: BoxFuture<'static, ()>) {
        let (state, parent) = (Arc::clone(&self.state), Task::current());
        self.clock.host.spawn(Box::pin(poll_fn(move |context| {
            match state.has_ended.load(Ordering::Relaxed) {
                true => Poll::Ready(()),
                false => state.panics.run(parent, || task.as_mut().poll(context)),
            }
        })));
    }

    fn block(&self, work: Box<dyn FnOnce() + Send>) {
        let (state, parent) = (Arc::clone(&self.state), Task::current());
        self.clock.host.block(Box::new(move || {
            state.running_jobs.fetch_add(1, Ordering::SeqCst);
            let _running = RunningJob(&state);
            if !state.has_ended.load(Ordering::SeqCst) {
                state.panics.run(parent, work);
            }
        }));
    }

    fn shards(&self) -> usize {
        self.clock.host.shards()
    }

    fn yield_now(&self) -> BoxFuture<'static, ()> {
        self.clock.host.yield_now()
    }

    fn behind(&self, begin: &mut dyn FnMut()) {
        self.clock.host.behind(begin);
    }

    fn in_front(&self, begin: &mut dyn FnMut()) {
        self.clock.host.in_front(begin);
    }

    fn streams(&self) {
        self.clock.host.streams();
    }

    fn clients_ask(&self, ask: bool) {
        self.clock.host.clients_ask(ask);
    }

    fn sleep(&self, until: Millis) -> BoxFuture<'static, ()> {
        self.clock.host.sleep(until)
    }
}
