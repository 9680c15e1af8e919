//! The production host: tokio's tasks and timers, and the system's clocks and randomness. No other
//! part of the runtime reads the time or spawns on tokio.
//!
//! There are two thread pools. The process's own runtime serves clients. Hints, repair and
//! migration run on background threads, which are throttled under client load ([`DutyCycle`]). A
//! background thread sleeps only between the polls of a task or after a job, when it holds no lock.
#![expect(clippy::disallowed_methods, reason = "this is what the rest of the crate uses instead")]

use std::cell::{Cell, RefCell};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures::future::BoxFuture;
use meridian_telemetry::{Panics, Task};
use meridian_types::Millis;
use parking_lot::Mutex;
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};
use tokio::runtime::{Builder, Handle, Runtime, RuntimeFlavor};
use tokio::sync::watch;
use tokio::time::Instant;

use super::duty_cycle::DutyCycle;
use super::error::StartError;
use super::host::Host;
use super::job_queue::{self, JobQueue};

/// The interval at which the scheduling delay is sampled under client load.
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// The shortest throttling sleep; the system cannot time shorter ones.
const LEAST_REST: Duration = Duration::from_millis(1);

/// The longest throttling sleep, so that links stay alive.
const LONGEST_REST: Duration = Duration::from_millis(250);

thread_local! {
    /// Whether the work that this thread starts is background work. Always true on background
    /// threads.
    static IS_BACKGROUND: Cell<bool> = const { Cell::new(false) };
    /// The throttling sleep that this thread has accumulated.
    static OWED: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    /// How long this thread has waited in [`block_in_place`], which is not throttled.
    static WAITED: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    static BLOCKING_HOOK: Cell<Option<BlockingHook>> = const { Cell::new(None) };
    /// Seeded from a host's generator, so that requests need not lock that.
    static RANDOM: RefCell<Option<ChaCha8Rng>> = const { RefCell::new(None) };
}

/// Passes on the duties of a task that is about to block.
pub(crate) type BlockingHook = Arc<dyn Fn() + Send + Sync>;

/// Runs `work`, and calls `hook` before its first [`block_in_place`].
pub(crate) fn with_blocking_hook<T>(hook: &BlockingHook, work: impl FnOnce() -> T) -> T {
    BLOCKING_HOOK.set(Some(Arc::clone(hook)));
    let result = work();
    BLOCKING_HOOK.set(None);
    result
}

/// A host on a tokio runtime. [`Host::now`] counts from its creation.
#[derive(Debug)]
pub struct TokioHost {
    /// Tasks are also started from threads of the storage engine, which are not tokio's.
    runtime: Handle,
    /// The background runtime; `None` only while the host is dropped.
    behind: Option<Runtime>,
    background_jobs: Arc<JobQueue>,
    duty_cycle: Arc<DutyCycle>,
    clients_ask: watch::Sender<bool>,
    started: Instant,
    random: Mutex<ChaCha8Rng>,
}

impl TokioHost {
    /// Creates a host on the current runtime.
    ///
    /// # Errors
    /// There is no runtime, or the system provides no random numbers or threads.
    pub fn new() -> Result<Self, StartError> {
        Self::reporting_to(&Panics::default())
    }

    /// As [`Self::new`], and records a panic of the host's own task.
    pub(crate) fn reporting_to(panics: &Panics) -> Result<Self, StartError> {
        let runtime = Handle::try_current().map_err(StartError::NoRuntime)?;
        let mut seed = <ChaCha8Rng as SeedableRng>::Seed::default();
        getrandom::fill(&mut seed).map_err(StartError::Randomness)?;
        let random = Mutex::new(ChaCha8Rng::from_seed(seed));
        let threads = runtime.metrics().num_workers();
        let mut behind = Builder::new_multi_thread();
        behind.worker_threads(threads).thread_name("behind");
        behind.on_thread_start(|| IS_BACKGROUND.set(true)).enable_all();
        let behind = behind.build().map_err(StartError::Threads)?;
        let background_jobs = JobQueue::new(behind.handle().clone(), threads);
        let (clients_ask, asked) = watch::channel(false);
        let duty_cycle = Arc::default();
        let measure = measure_scheduling_delay(asked, Arc::clone(&duty_cycle));
        runtime.spawn(panics.watch(Task::critical("duty cycle"), measure));
        let (behind, started) = (Some(behind), Instant::now());
        Ok(Self { runtime, behind, background_jobs, duty_cycle, clients_ask, started, random })
    }

    /// The background runtime.
    pub(crate) fn background_threads(&self) -> &Handle {
        self.behind.as_ref().map_or(&self.runtime, Runtime::handle)
    }
}

/// Runs a slow call, such as a disk read, inside a task. Another thread takes over this thread's
/// tasks meanwhile, or another background job starts.
pub(crate) fn block_in_place(wait: &mut dyn FnMut()) {
    if let Some(hook) = BLOCKING_HOOK.take() {
        hook();
    }
    let is_worker = |runtime: Handle| runtime.runtime_flavor() == RuntimeFlavor::MultiThread;
    let (waited, begun) = (WAITED.get(), Instant::now());
    job_queue::while_waiting(|| match Handle::try_current().is_ok_and(is_worker) {
        true => tokio::task::block_in_place(wait),
        false => wait(),
    });
    WAITED.set(waited + begun.elapsed());
}

impl Drop for TokioHost {
    fn drop(&mut self) {
        self.background_jobs.close();
        // A background task may be dropping the host, and cannot wait for itself.
        if let Some(behind) = self.behind.take() {
            behind.shutdown_background();
        }
    }
}

/// Samples the scheduling delay of foreground tasks under client load, until the host is dropped.
async fn measure_scheduling_delay(mut asked: watch::Receiver<bool>, duty_cycle: Arc<DutyCycle>) {
    while asked.wait_for(|ask| *ask).await.is_ok() {
        duty_cycle.make_way();
        while *asked.borrow() {
            // The channel keeps its last value after the sender is gone.
            if asked.has_changed().is_err() {
                return;
            }
            let due = Instant::now() + LOOK_EVERY;
            tokio::time::sleep_until(due).await;
            duty_cycle.began_late(due.elapsed());
        }
        duty_cycle.give_all();
    }
}

/// Runs `work` on a background thread, then sleeps as the duty cycle requires.
fn run_throttled<T>(duty_cycle: &DutyCycle, work: impl FnOnce() -> T) -> T {
    if duty_cycle.is_all() {
        return work();
    }
    let (waited, begun) = (WAITED.get(), Instant::now());
    let done = work();
    let worked = begun.elapsed().saturating_sub(WAITED.get().saturating_sub(waited));
    let owed = OWED.get() + duty_cycle.rest_after(worked);
    let rest = if owed < LEAST_REST { Duration::ZERO } else { owed.min(LONGEST_REST) };
    // Debt beyond the longest sleep is dropped.
    OWED.set(if rest.is_zero() { owed } else { Duration::ZERO });
    if !rest.is_zero() {
        duty_cycle.rested();
        std::thread::sleep(rest);
    }
    done
}

/// Selects the pool on which the tasks and jobs that `begin` starts will run.
fn start_on_pool(behind: bool, begin: &mut dyn FnMut()) {
    /// Restores the previous selection, also after a panic.
    struct Restored(bool);
    impl Drop for Restored {
        fn drop(&mut self) {
            IS_BACKGROUND.set(self.0);
        }
    }
    let _restored = Restored(IS_BACKGROUND.replace(behind));
    begin();
}

/// A background task, whose thread is throttled after each poll.
struct Throttled {
    task: BoxFuture<'static, ()>,
    duty_cycle: Arc<DutyCycle>,
}

impl Future for Throttled {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let Self { task, duty_cycle } = self.get_mut();
        run_throttled(duty_cycle, || task.as_mut().poll(context))
    }
}

impl Host for TokioHost {
    fn wall(&self) -> Millis {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Millis(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
    }

    fn micros_since(&self, wall: Millis) -> u64 {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let past = since.saturating_sub(Duration::from_millis(wall.0));
        u64::try_from(past.as_micros()).unwrap_or(u64::MAX)
    }

    fn now(&self) -> Millis {
        Millis(u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX))
    }

    fn nanos(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    fn random(&self) -> u64 {
        let seeded = || ChaCha8Rng::from_rng(&mut *self.random.lock());
        RANDOM.with_borrow_mut(|random| random.get_or_insert_with(seeded).next_u64())
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        match IS_BACKGROUND.get() {
            true => {
                let duty_cycle = Arc::clone(&self.duty_cycle);
                drop(self.background_threads().spawn(Throttled { task, duty_cycle }));
            }
            false => drop(self.runtime.spawn(task)),
        }
    }

    fn block(&self, work: Box<dyn FnOnce() + Send>) {
        match IS_BACKGROUND.get() {
            true => {
                let duty_cycle = Arc::clone(&self.duty_cycle);
                self.background_jobs.submit(Box::new(move || run_throttled(&duty_cycle, work)));
            }
            false => drop(self.runtime.spawn_blocking(work)),
        }
    }

    fn behind(&self, begin: &mut dyn FnMut()) {
        start_on_pool(true, begin);
    }

    fn in_front(&self, begin: &mut dyn FnMut()) {
        start_on_pool(false, begin);
    }

    fn streams(&self) {
        self.duty_cycle.streams();
    }

    fn clients_ask(&self, ask: bool) {
        self.clients_ask.send_if_modified(|asked| std::mem::replace(asked, ask) != ask);
    }

    /// Clients' connections take about as much CPU time as the shards.
    fn shards(&self) -> usize {
        self.runtime.metrics().num_workers().div_ceil(2)
    }

    fn yield_now(&self) -> BoxFuture<'static, ()> {
        Box::pin(tokio::task::yield_now())
    }

    fn sleep(&self, until: Millis) -> BoxFuture<'static, ()> {
        let until = self.started + Duration::from_millis(until.0);
        // The timer is created on the first poll, because that needs a runtime.
        Box::pin(async move { tokio::time::sleep_until(until).await })
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

    use super::*;

    #[tokio::test]
    async fn nobody_looks_for_a_host_that_is_gone() {
        let host = TokioHost::new().unwrap();
        host.clients_ask(true);
        let duty_cycle = Arc::clone(&host.duty_cycle);
        drop(host);
        let ended = async {
            while Arc::strong_count(&duty_cycle) > 1 {
                tokio::time::sleep(LOOK_EVERY).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(10), ended).await.unwrap();
    }

    #[test]
    fn a_task_that_waits_for_the_disk_keeps_no_other_waiting() {
        let runtime = Builder::new_multi_thread().worker_threads(1).build().unwrap();
        let (tell, told) = std::sync::mpsc::channel();
        let mut went_on = None;
        let waits = runtime.spawn(async move {
            // The new task runs on the same pool as this one.
            let other = tokio::spawn(async move { tell.send(()).unwrap() });
            block_in_place(&mut || went_on = Some(told.recv_timeout(Duration::from_secs(60))));
            other.await.unwrap();
            went_on
        });
        assert_eq!(runtime.block_on(waits).unwrap(), Some(Ok(())));
        let mut done = false;
        block_in_place(&mut || done = true);
        assert!(done, "here is no task");
    }

    #[tokio::test]
    async fn background_jobs_that_wait_for_the_disk_overlap() {
        let (host, jobs) = (TokioHost::new().unwrap(), job_queue::MAX_WAITING);
        let (tell, mut told) = unbounded_channel();
        let disk = Arc::new(tokio::sync::RwLock::new(()));
        let busy = disk.write().await;
        for _ in 0..jobs {
            host.behind(&mut || {
                let (tell, disk) = (tell.clone(), Arc::clone(&disk));
                host.block(Box::new(move || {
                    block_in_place(&mut || drop((tell.send(()), disk.blocking_read())));
                }));
            });
        }
        for _ in 0..jobs {
            tokio::time::timeout(Duration::from_secs(60), told.recv()).await.unwrap();
        }
        drop(busy);
    }

    fn stands_back() -> bool {
        std::thread::current().name() == Some("behind")
    }

    /// Starts a task that starts another task and a job. Each reports its pool.
    fn begin(host: &Arc<TokioHost>, told: &UnboundedSender<bool>) {
        let (own, told) = (Arc::clone(host), told.clone());
        host.spawn(Box::pin(async move {
            told.send(stands_back()).unwrap();
            let by_task = told.clone();
            own.spawn(Box::pin(async move { by_task.send(stands_back()).unwrap() }));
            own.block(Box::new(move || told.send(stands_back()).unwrap()));
        }));
    }

    #[tokio::test]
    async fn what_is_begun_behind_stays_there_and_nothing_else_goes_there() {
        let host = Arc::new(TokioHost::new().unwrap());
        for behind in [false, true, false] {
            let (tell, mut told) = unbounded_channel();
            match behind {
                true => host.behind(&mut || begin(&host, &tell)),
                false => begin(&host, &tell),
            }
            drop(tell);
            let mut seen = Vec::new();
            while let Some(stood_back) = told.recv().await {
                seen.push(stood_back);
            }
            assert_eq!(seen, [behind; 3]);
        }
    }

    #[tokio::test]
    async fn clients_may_wait_for_what_is_begun_behind() {
        let host = Arc::new(TokioHost::new().unwrap());
        let (tell, mut told) = unbounded_channel();
        let own = Arc::clone(&host);
        host.behind(&mut || {
            let (own, tell) = (Arc::clone(&own), tell.clone());
            host.block(Box::new(move || {
                own.in_front(&mut || begin(&own, &tell));
                begin(&own, &tell);
            }));
        });
        drop(tell);
        let mut seen = Vec::new();
        while let Some(stood_back) = told.recv().await {
            seen.push(stood_back);
        }
        seen.sort_unstable();
        assert_eq!(seen, [false, false, false, true, true, true]);
    }
}
