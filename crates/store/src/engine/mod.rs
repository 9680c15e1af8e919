//! The LSM engine's snapshots, threads and failures. This type cannot write.

pub(crate) mod ack_mark;
pub(crate) mod counters;
pub(crate) mod spill;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use meridian_lsm::{Commit, Db, LogDriver, Seqno, Snapshot, Tree, Workers};
use parking_lot::Mutex;

use self::ack_mark::AckMark;
use crate::error::StoreError;
use crate::format::records::OVERWRITTEN;
use crate::options::{LogMode, StoreOptions};

pub(crate) struct Engine {
    db: Db,
    records: Tree,
    ack_mark: Arc<AckMark>,
    syncs_every_write: bool,
    closed: AtomicBool,
    /// The first reason for a restart, and the corrupt file if that is one.
    damage: Mutex<Option<(String, Option<PathBuf>)>>,
    workers: Mutex<Option<Workers>>,
    driver: Mutex<Option<LogDriver>>,
}

impl Engine {
    pub(crate) fn new(
        db: Db,
        records: Tree,
        ack_mark: Arc<AckMark>,
        syncs_every_write: bool,
    ) -> Self {
        let (closed, damage, workers, driver) = Default::default();
        Self { db, records, ack_mark, syncs_every_write, closed, damage, workers, driver }
    }

    pub(crate) fn start(&self, options: &StoreOptions) -> Result<(), StoreError> {
        self.records.buffer_overwrites(OVERWRITTEN);
        self.ack_mark.follow(&self.db);
        if options.workers > 0 {
            let workers = Workers::start(&self.db, options.workers).map_err(StoreError::Threads)?;
            *self.workers.lock() = Some(workers);
        }
        if options.log == LogMode::Driven {
            *self.driver.lock() = self.db.log_driver();
        }
        Ok(())
    }

    /// Takes over from the store that a split has replaced.
    pub(crate) fn inherit(&self, old: &Self) {
        *self.workers.lock() = old.workers.lock().take();
        *self.driver.lock() = old.log_driver();
        self.damage.lock().clone_from(&old.damage.lock());
    }

    /// Makes [`Self::check_open`] fail, and returns whether the store was open.
    pub(crate) fn refuse_writes(&self) -> bool {
        !self.closed.swap(true, Ordering::SeqCst)
    }

    pub(crate) fn close(&self) -> Result<(), StoreError> {
        let workers = self.workers.lock().take();
        drop((workers, self.log_driver()));
        Ok(self.db.clone().close()?)
    }

    /// The tree of vnode clocks and the store's other records.
    pub(crate) const fn records(&self) -> &Tree {
        &self.records
    }

    pub(crate) const fn ack_mark(&self) -> &Arc<AckMark> {
        &self.ack_mark
    }

    pub(crate) fn snapshot(&self) -> Snapshot {
        self.db.snapshot()
    }

    pub(crate) fn durable_seqno(&self) -> Seqno {
        self.db.durable_seqno()
    }

    /// Asks for a restart, through [`Self::must_stop`].
    pub(crate) fn request_restart(&self, why: String) {
        self.damage.lock().get_or_insert((why, None));
    }

    /// Call this under a vnode or catalog lock, for which closing the store waits.
    pub(crate) fn check_open(&self) -> Result<(), StoreError> {
        if self.closed.load(Ordering::SeqCst) { Err(StoreError::Closed) } else { Ok(()) }
    }

    /// Returns the commit that a reader of `commit` must wait for.
    ///
    /// On a full disk the last writes stay queued. Reads go on regardless, unless the policy is
    /// `Always`. The raised mark makes the replica suspect if a crash then loses those writes.
    pub(crate) fn for_readers(&self, commit: Commit) -> Commit {
        if self.syncs_every_write || !self.db.is_log_full() {
            return commit;
        }
        self.ack_mark.raise(commit.seqno());
        Commit::default()
    }

    pub(crate) fn sync(&self) -> Result<(), StoreError> {
        Ok(self.db.sync()?)
    }

    pub(crate) fn log_driver(&self) -> Option<LogDriver> {
        self.driver.lock().take()
    }

    pub(crate) fn note_damage(&self, error: &StoreError) -> Result<bool, StoreError> {
        let Some(file) = error.damaged_file() else { return Ok(false) };
        let mut damage = self.damage.lock();
        let is_noted = self.db.suspect(file)?;
        if is_noted && damage.is_none() {
            *damage = Some((error.to_string(), Some(file.to_owned())));
        }
        Ok(is_noted)
    }

    pub(crate) fn corrupt_file(&self) -> Option<PathBuf> {
        self.damage.lock().as_ref()?.1.clone()
    }

    pub(crate) fn must_stop(&self) -> Option<String> {
        if let Some(error) = self.db.poisoned() {
            return Some(error.to_string());
        }
        let known = self.damage.lock().clone().map(|(why, _)| why);
        known.or_else(|| {
            let failure = StoreError::from(self.db.corruption().or_else(|| self.db.job_failure())?);
            // If it cannot be noted now, it is at the next look: the engine keeps the failure.
            let is_noted = self.note_damage(&failure).unwrap_or(false);
            is_noted.then(|| failure.to_string())
        })
    }
}
