//! Starts background jobs in order, so that about as many compute as there are CPUs.
//!
//! On a node with more data than memory, these jobs mostly wait for the disk. A waiting job
//! therefore gives up its place. It goes on without asking for one, because it may hold a lock
//! that the running jobs need.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::runtime::Handle;

/// The most jobs that are under way beyond one for each CPU. Each may hold a page of rows.
pub(super) const MAX_WAITING: usize = 8;

type Job = Box<dyn FnOnce() + Send>;

thread_local! {
    /// The queue of the job that computes on this thread.
    static CURRENT: RefCell<Option<Arc<JobQueue>>> = const { RefCell::new(None) };
}

/// The background jobs of a host. Their senders wait for them, which bounds the queue.
pub(super) struct JobQueue {
    threads: Handle,
    cpus: usize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    queued: VecDeque<Job>,
    /// The jobs that are under way, and those of them that wait.
    started: usize,
    waiting: usize,
    is_closed: bool,
}

impl std::fmt::Debug for JobQueue {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("JobQueue").field("cpus", &self.cpus).finish_non_exhaustive()
    }
}

impl JobQueue {
    pub(super) fn new(threads: Handle, cpus: usize) -> Arc<Self> {
        Arc::new(Self { threads, cpus, state: Mutex::default() })
    }

    pub(super) fn submit(self: &Arc<Self>, job: Job) {
        self.update(|state| state.queued.push_back(job));
    }

    /// Starts no more jobs, and drops those that are queued.
    pub(super) fn close(self: &Arc<Self>) {
        self.update(|state| state.is_closed = true);
    }

    /// Changes the state, and starts the next job if that has made room for it.
    #[expect(clippy::disallowed_methods, reason = "this is part of the production host")]
    fn update(self: &Arc<Self>, change: impl FnOnce(&mut State)) {
        let mut state = self.state.lock();
        change(&mut state);
        if state.is_closed {
            // Dropping a job can submit another.
            let queued = std::mem::take(&mut state.queued);
            drop(state);
            return drop(queued);
        }
        let has_room =
            state.started - state.waiting < self.cpus && state.started < self.cpus + MAX_WAITING;
        let Some(job) = has_room.then(|| state.queued.pop_front()).flatten() else { return };
        state.started += 1;
        drop(state);
        let place = Place(Arc::clone(self));
        drop(self.threads.spawn_blocking(move || place.run(job)));
    }
}

/// A started job's place, which is freed also after a panic.
struct Place(Arc<JobQueue>);

impl Place {
    fn run(self, job: Job) {
        CURRENT.set(Some(Arc::clone(&self.0)));
        job();
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        // Tokio may reuse the thread as a worker, whose waits are not a job's.
        CURRENT.set(None);
        self.0.update(|state| state.started -= 1);
    }
}

/// Runs `wait`. If this thread runs a background job, another can start meanwhile.
pub(super) fn while_waiting(wait: impl FnOnce()) {
    struct Waiting(Arc<JobQueue>);
    impl Drop for Waiting {
        fn drop(&mut self) {
            self.0.update(|state| state.waiting -= 1);
            CURRENT.set(Some(Arc::clone(&self.0)));
        }
    }
    let _waiting = CURRENT.take().map(|queue| {
        queue.update(|state| state.waiting += 1);
        Waiting(queue)
    });
    wait();
}
