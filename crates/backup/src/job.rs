//! The limits, progress and cancellation of one command.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use crate::error::Result;
use crate::manifest::unix_millis;
use crate::{BackupError, CallError};

/// How long a failing call is repeated: long enough for a node to restart.
pub(crate) const RETRY_FOR: Duration = Duration::from_secs(60);
const FIRST_PAUSE: Duration = Duration::from_millis(50);
pub(crate) const LONGEST_PAUSE: Duration = Duration::from_secs(2);

/// The throttle saves up unused time for at most this long.
const BURST: Duration = Duration::from_millis(500);

/// The number of remarks of [`Job::note_once`].
const MAX_REMARKS: usize = 1_000;

/// How far a command has come.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Progress {
    /// What the command is doing.
    pub stage: &'static str,
    /// The finished units of this stage's work.
    pub done: u64,
    /// All its units.
    pub total: u64,
    /// The uncompressed bytes that this stage has handled.
    pub bytes: u64,
}

/// One run of a command.
#[derive(Debug)]
pub struct Job {
    concurrency: usize,
    bytes_per_second: Option<u64>,
    /// When the bytes transferred so far are paid for.
    paid_until: Mutex<Instant>,
    progress: Mutex<Progress>,
    notes: Mutex<Vec<String>>,
    remarks: Mutex<BTreeSet<String>>,
    /// The nodes whose replicas are no longer read.
    skipped: Mutex<BTreeSet<String>>,
    /// The time of the newest saved state.
    saved_ms: Mutex<Option<u64>>,
    failure: Mutex<Option<String>>,
    stopped: watch::Sender<bool>,
}

impl Job {
    /// A job that works on `concurrency` ranges at once. The rate limits the uncompressed records
    /// that it exchanges with the cluster.
    #[must_use]
    pub fn new(concurrency: usize, bytes_per_second: Option<u64>) -> Self {
        Self {
            concurrency: concurrency.max(1),
            bytes_per_second: bytes_per_second.map(|rate| rate.max(1)),
            paid_until: Mutex::new(Instant::now()),
            progress: Mutex::default(),
            notes: Mutex::default(),
            remarks: Mutex::default(),
            skipped: Mutex::default(),
            saved_ms: Mutex::default(),
            failure: Mutex::default(),
            stopped: watch::Sender::new(false),
        }
    }

    /// The current progress.
    #[must_use]
    pub fn progress(&self) -> Progress {
        self.progress.lock().clone()
    }

    /// Removes and returns the remarks for the operator that have accumulated.
    #[must_use]
    pub fn take_notes(&self) -> Vec<String> {
        std::mem::take(&mut self.notes.lock())
    }

    /// The age in milliseconds of the newest state that this backup has saved.
    #[must_use]
    pub fn recovery_point_age_ms(&self) -> Option<u64> {
        self.saved_ms.lock().map(|saved| unix_millis(SystemTime::now()).saturating_sub(saved))
    }

    /// Why a continuous backup cannot save changes at present.
    #[must_use]
    pub fn failure(&self) -> Option<String> {
        self.failure.lock().clone()
    }

    pub(crate) fn set_failure(&self, failure: Option<&BackupError>) {
        *self.failure.lock() = failure.map(ToString::to_string);
    }

    pub(crate) fn set_saved(&self, as_of_ms: u64) {
        let mut saved = self.saved_ms.lock();
        *saved = (*saved).max(Some(as_of_ms));
    }

    /// Makes the command save its progress, release its lock and fail.
    pub fn stop(&self) {
        self.stopped.send_replace(true);
    }

    pub(crate) const fn concurrency(&self) -> usize {
        self.concurrency
    }

    pub(crate) fn begin(&self, stage: &'static str, total: u64) {
        *self.progress.lock() = Progress { stage, total, done: 0, bytes: 0 };
    }

    pub(crate) fn advance(&self, done: u64, bytes: u64) {
        let mut progress = self.progress.lock();
        progress.done = progress.total.min(progress.done + done);
        progress.bytes += bytes;
    }

    pub(crate) fn note(&self, text: String) {
        self.notes.lock().push(text);
    }

    pub(crate) fn note_once(&self, text: String) {
        let mut remarks = self.remarks.lock();
        if remarks.len() < MAX_REMARKS && remarks.insert(text.clone()) {
            self.note(text);
        }
    }

    pub(crate) fn skip(&self, nodes: impl IntoIterator<Item = String>) {
        for node in nodes.into_iter().filter(|node| self.skipped.lock().insert(node.clone())) {
            self.note_once(format!("continuing without {node}, which cannot be read"));
        }
    }

    pub(crate) fn skip_only(&self, nodes: impl IntoIterator<Item = String>) {
        self.skipped.lock().clear();
        self.skip(nodes);
    }

    pub(crate) fn skipped(&self) -> Vec<String> {
        self.skipped.lock().iter().cloned().collect()
    }

    pub(crate) const fn rate(&self) -> Option<u64> {
        self.bytes_per_second
    }

    pub(crate) fn is_stopped(&self) -> bool {
        *self.stopped.borrow()
    }

    /// Runs `work` until it ends or the job is stopped.
    pub(crate) async fn unless_stopped<T>(
        &self,
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let mut stopped = self.stopped.subscribe();
        tokio::select! {
            biased;
            _ = stopped.wait_for(|stopped| *stopped) => Err(BackupError::Stopped),
            result = work => result,
        }
    }

    /// Waits until the rate allows these bytes.
    pub(crate) async fn throttle(&self, bytes: usize) {
        let Some(rate) = self.bytes_per_second else { return };
        let cost = Duration::from_micros((bytes as u64).saturating_mul(1_000_000) / rate);
        let until = {
            let (mut paid_until, now) = (self.paid_until.lock(), Instant::now());
            *paid_until = (*paid_until).max(now.checked_sub(BURST).unwrap_or(now)) + cost;
            *paid_until
        };
        sleep_until(until).await;
    }
}

/// Repeats a call while its error is retryable, for a limited time.
pub(crate) async fn retry<T, F>(call: impl FnMut() -> F) -> Result<T>
where
    F: Future<Output = std::result::Result<T, CallError>>,
{
    Ok(retry_for(RETRY_FOR, call).await?)
}

/// As [`retry`], for a given time.
pub(crate) async fn retry_for<T, F>(
    time: Duration,
    mut call: impl FnMut() -> F,
) -> std::result::Result<T, CallError>
where
    F: Future<Output = std::result::Result<T, CallError>>,
{
    let (until, mut pause) = (Instant::now() + time, FIRST_PAUSE);
    loop {
        match call().await {
            Err(error) if error.is_retryable && Instant::now() < until => sleep(pause).await,
            result => return result,
        }
        pause = LONGEST_PAUSE.min(pause * 2);
    }
}

/// Runs hashing or compression on a blocking thread.
pub(crate) async fn compute<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T> {
    let result = tokio::task::spawn_blocking(work).await;
    result.map_err(|error| BackupError::Refused(format!("internal error: {error}")))
}
