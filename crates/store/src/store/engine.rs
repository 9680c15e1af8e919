//! Durability, maintenance and failures of the storage engine.

use std::collections::BTreeMap;
use std::path::PathBuf;

use meridian_lsm::{CacheStats, Commit, LogDriver, RateLimit};
use meridian_types::{Millis, RowKey, TableId, TableName};

use super::Store;
use crate::error::StoreError;

impl Store {
    /// Whether the WAL cannot be written because the disk is full.
    #[must_use]
    pub fn is_log_full(&self) -> bool {
        self.owners.db.is_log_full()
    }

    /// Makes all writes durable, whatever the sync policy. After an error the node must stop.
    ///
    /// # Errors
    /// The disk refuses; the node must stop.
    pub fn sync(&self) -> Result<(), StoreError> {
        self.owners.engine.sync()
    }

    /// Takes the WAL driver of a store opened with [`crate::LogMode::Driven`]. The driver keeps the
    /// data directory open, even after the store is dropped.
    #[must_use]
    pub fn log_driver(&self) -> Option<LogDriver> {
        self.owners.engine.log_driver()
    }

    /// Durably marks the corrupt file that an error names, and returns whether it names one. The
    /// next start keeps its intact blocks, and restores the rest from other replicas.
    ///
    /// # Errors
    /// The disk refuses: nothing was noted.
    pub fn note_damage(&self, error: &StoreError) -> Result<bool, StoreError> {
        self.owners.engine.note_damage(error)
    }

    /// Why the node must restart, if it must: for example, the engine refuses writes or a file is
    /// corrupt.
    #[must_use]
    pub fn must_stop(&self) -> Option<String> {
        let corrupt = || Some(format!("{} is corrupt", self.corrupt_file()?.display()));
        self.owners.engine.must_stop().or_else(corrupt)
    }

    /// Runs background work on one row, unless the row is set aside. A panic sets it aside, and
    /// must leave shared state consistent. `None` also if the table is gone.
    pub fn unless_set_aside<T>(&self, row: &RowKey, work: impl FnOnce() -> T) -> Option<T> {
        let place = self.owners.tables.locate(row).ok()?;
        place.table.set_aside.or_skip(&place.key, || Ok(work())).ok()?
    }

    /// The tables with rows that are set aside after a panic, and the number of those.
    #[must_use]
    pub fn rows_set_aside(&self) -> BTreeMap<TableName, usize> {
        let view = self.owners.tables.view();
        let tables = view.tables.values().filter(|table| table.set_aside.count() > 0);
        tables.map(|table| (table.def.name.clone(), table.set_aside.count())).collect()
    }

    /// See [`crate::Metadata::write_failure`].
    #[doc(hidden)]
    #[must_use]
    pub fn metadata_failure(&self) -> Option<String> {
        self.owners.node.metadata().write_failure()
    }

    /// The file that the next start will salvage, if that is why the node [must stop](Self::must_stop).
    #[must_use]
    pub fn corrupt_file(&self) -> Option<PathBuf> {
        self.owners.engine.corrupt_file().or_else(|| self.owners.node.metadata().corrupt_file())
    }

    /// Blocks until a commit is as durable as the sync policy requires. After a WAL error the node
    /// must stop. With [`crate::LogMode::Driven`] it fails instead of waiting for a sync.
    ///
    /// # Errors
    /// The log cannot be written: whether the commit is durable is unknown, and the node must stop.
    /// With [`crate::LogMode::Driven`], for a commit that needs a sync,
    /// [`meridian_lsm::Error::WouldWait`].
    pub fn wait(&self, commit: &Commit) -> Result<(), StoreError> {
        Ok(self.owners.db.wait(commit)?)
    }

    /// The commit that covers everything that readers can see now.
    #[must_use]
    pub fn latest(&self) -> Commit {
        self.owners.engine.for_readers(self.owners.db.latest())
    }

    /// Settles queued commits as soon as possible; see [`meridian_lsm::Db::expedite`].
    pub fn expedite(&self) {
        self.owners.db.expedite();
    }

    /// Whether [`Self::wait`] would return at once.
    #[must_use]
    pub fn is_settled(&self, commit: &Commit) -> bool {
        self.owners.db.is_settled(commit)
    }

    /// Calls `call` when [`Self::wait`] would return: at once on this thread if it holds already,
    /// otherwise on the thread that writes the log, or that of its driver. `call` must be quick and
    /// must not use the store.
    pub fn on_settled(
        &self,
        commit: &Commit,
        call: Box<dyn FnOnce(Result<(), meridian_lsm::Error>) + Send>,
    ) {
        self.owners.db.on_settled(commit, call);
    }

    /// Tells the storage engine the time, for the removal of expired rows. Stores with workers
    /// look at the clock themselves; the others know the time that they were opened at.
    pub fn set_time(&self, now: Millis) {
        self.owners.db.set_time(now.0);
    }

    /// Writes every memtable to a file, and waits for that.
    ///
    /// # Errors
    /// What a flush says: the data stays in memory and in the log.
    pub fn flush(&self) -> Result<(), StoreError> {
        Ok(self.owners.db.flush()?)
    }

    /// Flushes, and merges a table's files into one run.
    ///
    /// # Errors
    /// What a flush or compaction says: the files stay as they were.
    pub fn compact(&self, table: TableId) -> Result<(), StoreError> {
        let (db, table) = (&self.owners.db, self.owners.tables.get(table)?);
        db.compact(table.tree.name())?;
        for index in table.indexes.all().iter() {
            let compacted = db.compact(index.tree.name());
            // It may have been dropped meanwhile.
            if table.indexes.on(&index.field).is_some() {
                compacted?;
            }
        }
        Ok(())
    }

    /// Runs one pending flush or compaction of a store without workers, and returns whether there
    /// was one. A failed job stays pending.
    ///
    /// # Errors
    /// What the job says; nothing is lost, and it is pending still.
    pub fn poll_job(&self) -> Result<bool, StoreError> {
        Ok(self.owners.db.poll_job()?)
    }

    /// Checks every file against its checksums, and reports the first corruption.
    ///
    /// # Errors
    /// The first damaged file and place.
    pub fn verify(&self) -> Result<(), StoreError> {
        Ok(self.owners.db.verify()?)
    }

    /// The error that made the storage engine refuse writes, if one did: the node must stop.
    #[must_use]
    pub fn poisoned(&self) -> Option<meridian_lsm::Error> {
        self.owners.db.poisoned()
    }

    /// Empties the row cache and sets its size; 0 disables it. It starts as large as the block cache.
    pub fn set_row_cache_bytes(&self, bytes: u64) {
        self.owners.db.set_row_cache_bytes(bytes);
    }

    /// See [`meridian_lsm::Db::scale_caches`].
    pub fn scale_caches(&self, percent: u64) {
        self.owners.db.scale_caches(percent);
    }

    /// The size and the counters of the row cache.
    #[must_use]
    pub fn row_cache_stats(&self) -> CacheStats {
        self.owners.db.row_cache_stats()
    }

    /// Limits how fast compactions write. A store starts without a limit.
    ///
    /// # Errors
    /// The rate is below 1 MiB/s. The limit is unchanged.
    pub fn limit_compaction(&self, limit: RateLimit) -> Result<(), StoreError> {
        Ok(self.owners.db.set_rate_limit(limit)?)
    }
}
