//! The optional threads of a database: one writes the WAL, one syncs it, one prepares memory for
//! memtables, and the rest flush and compact. Everything they do is a method of the database; only
//! the clock is here.

#![allow(
    clippy::disallowed_methods,
    reason = "the driver of the engine: threads and the clock of the sync interval live here"
)]

use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::{Duration, Instant, SystemTime};

use crate::db::{Core, Db};
use crate::options::SyncPolicy;

/// How long writes that no caller waits for may stay in the WAL buffer. Long enough that a busy
/// writer does not pay a wake-up for each batch.
const NAP: Duration = Duration::from_millis(1);
/// Replaces [`NAP`] while callers write the WAL through [`Db::expedite`]. Their writes take the
/// others along, so only the last writes before a pause wait this long.
const STANDBY_NAP: Duration = Duration::from_millis(10);
/// With [`SyncPolicy::Always`], how long a write that nobody waits for may stay in memory.
const UNWAITED_TICK: Duration = Duration::from_millis(100);
/// How often the WAL thread looks at the age of its segment when nothing happens.
const IDLE_TICK: Duration = Duration::from_secs(1);

/// How long a failed job is left alone: a full disk does not empty within milliseconds.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// How far threads that flush and compact stand back behind others (`setpriority`): a ninth of the
/// share of a thread at 0.
#[cfg(target_os = "linux")]
const NICE: i32 = 10;

/// The threads of a database. Dropping it stops and joins them; the database goes on without.
///
/// A thread that panics [poisons](Db::poisoned) the database.
pub struct Workers {
    core: Arc<Core>,
    threads: Vec<JoinHandle<()>>,
}

impl std::fmt::Debug for Workers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Workers").field("threads", &self.threads.len()).finish_non_exhaustive()
    }
}

impl Workers {
    /// Starts the WAL thread and `threads` (at least one) for flushes and compactions.
    ///
    /// # Errors
    /// When the operating system gives no thread.
    pub fn start(db: &Db, threads: usize) -> std::io::Result<Self> {
        let core = db.core.clone();
        let mut workers = Self { core: core.clone(), threads: Vec::new() };
        if core.log.thread_starts() {
            let thread = std::thread::Builder::new().name("lsm-wal".to_owned());
            let log_core = core.clone();
            let write = move || {
                let _ends = Ends { core: &log_core };
                poison_on_panic(&log_core, write_log);
            };
            let handle = thread.spawn(write).inspect_err(|_cause| {
                // Writers must not wait for a thread that never began.
                let _nothing_pending = core.log.thread_ends();
            })?;
            workers.threads.push(handle);
            if let SyncPolicy::Every { interval, .. } = core.log.policy() {
                let thread = std::thread::Builder::new().name("lsm-sync".to_owned());
                let sync_core = core.clone();
                let sync = move || poison_on_panic(&sync_core, |core| sync_log(core, interval));
                workers.threads.push(thread.spawn(sync)?);
            }
            core.shared.supply.start();
            let thread = std::thread::Builder::new().name("lsm-memory".to_owned());
            let memory_core = core.clone();
            let prepare = move || {
                poison_on_panic(&memory_core, |core| core.shared.supply.prepare_until_stopped())
            };
            workers.threads.push(thread.spawn(prepare)?);
        }
        core.jobs.set_stopping(false);
        core.limiter.start(monotonic);
        for number in 0..threads.max(1) {
            let thread = std::thread::Builder::new().name(format!("lsm-job-{number}"));
            let job_core = core.clone();
            core.jobs.threads.fetch_add(1, Ordering::AcqRel);
            let run = move || {
                let _counted = Counted { core: &job_core };
                poison_on_panic(&job_core, run_jobs);
            };
            let handle = thread.spawn(run).inspect_err(|_cause| {
                core.jobs.threads.fetch_sub(1, Ordering::AcqRel);
            })?;
            workers.threads.push(handle);
        }
        Ok(workers)
    }

    /// Stops and joins the threads; what was written is synced.
    pub fn stop(self) {
        drop(self);
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        self.core.jobs.set_stopping(true);
        self.core.limiter.stop();
        self.core.log.ask_thread_to_stop();
        self.core.shared.supply.stop();
        for thread in self.threads.drain(..) {
            // A panicked worker has poisoned the database.
            let _panicked = thread.join();
        }
    }
}

/// Runs the body of a thread. Without that thread, writes could silently stay unsynced or unflushed.
fn poison_on_panic(core: &Core, body: impl FnOnce(&Core)) {
    core.log.guarded(|| body(core));
}

/// A thread for flushes and compactions.
fn run_jobs(core: &Core) {
    give_way();
    while !core.jobs.is_stopping() {
        let seen = core.jobs.changes();
        core.now_ms.store(now_ms(), Ordering::Relaxed);
        core.shared.supply.release_if_idle(now_ms());
        let go_on = match core.poll_job() {
            Ok(true) => true,
            Ok(false) => core.sleep_until_job(seen, IDLE_TICK),
            // Kept in the statistics and told to stalled writers; tried again after a while.
            Err(_cause) => core.sleep_until_job(core.jobs.changes(), RETRY_PAUSE),
        };
        if !go_on {
            return;
        }
    }
}

/// A merge that shares a core with a writer must not hold it up for whole slices of the scheduler
/// (milliseconds): the worst put of a fill falls from several of them to less than one. Merges that
/// get too little slow the writers down, and have more then.
#[cfg(target_os = "linux")]
fn give_way() {
    // Of this thread only, on this system. Refused: it works as it did.
    let _refused = rustix::process::setpriority_process(None, NICE);
}

#[cfg(not(target_os = "linux"))]
fn give_way() {}

/// Time since the first call.
fn monotonic() -> Duration {
    static START: OnceLock<Instant> = OnceLock::new();
    START.get_or_init(Instant::now).elapsed()
}

/// Milliseconds since 1970.
fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

struct Counted<'a> {
    core: &'a Core,
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.core.jobs.threads.fetch_sub(1, Ordering::AcqRel);
        self.core.jobs.notify();
    }
}

/// The WAL thread.
fn write_log(core: &Core) {
    let log = &core.log;
    let always_syncs = log.policy() == SyncPolicy::Always;
    let mut is_standby = false;
    let mut segment = (log.segment(), Instant::now());
    while !log.is_stopping() && log.poisoned().is_none() {
        // The next write would end this sleep with a system call, and then be expedited anyway.
        if !is_standby {
            log.sleep_until_work(if always_syncs { UNWAITED_TICK } else { IDLE_TICK });
        }
        // A failure has poisoned the log, which ends the loop and is told to every writer.
        let _poisoned = if always_syncs { log.lead() } else { log.write_pending() };
        if log.segment() != segment.0 {
            segment = (log.segment(), Instant::now());
        } else if segment.1.elapsed() >= core.options.wal_segment_age {
            let _poisoned = log.rotate();
            segment = (log.segment(), Instant::now());
        }
        if !always_syncs {
            is_standby = log.take_expedited() && !log.is_full();
            log.nap(if is_standby { STANDBY_NAP } else { NAP });
        }
    }
}

/// The sync thread. It is not the WAL thread, because acknowledgements wait for that one.
fn sync_log(core: &Core, interval: Duration) {
    let log = &core.log;
    let mut last_began = Instant::now();
    while !log.is_stopping() && log.poisoned().is_none() {
        log.sync_timer.wait(interval.saturating_sub(last_began.elapsed()).max(NAP));
        last_began = Instant::now();
        // A full disk is retried; any other failure has poisoned the log.
        let _told_to_writers = log.sync();
    }
}

/// Hands the log back to the writers however the thread ends.
struct Ends<'a> {
    core: &'a Core,
}

impl Drop for Ends<'_> {
    fn drop(&mut self) {
        // An error here has poisoned the log; writers and waiters are told.
        let _poisoned = self.core.log.thread_ends();
    }
}
