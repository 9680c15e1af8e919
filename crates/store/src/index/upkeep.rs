//! Builds an index and then removes its stale entries, in short steps.

use std::ops::Bound;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use meridian_crdt::VnodeClock;
use meridian_lsm::WriteBatch;

use super::Indexer;
use crate::engine::spill::Spill;
use crate::error::StoreError;
use crate::format::index::{MARKS, PROGRESS_KEY, Progress};
use crate::format::index_range::IndexRange;
use crate::tables::indexes::{IndexedRow, Pace};

/// The rows of a build step, the entries of a cleanup step, and the bytes that either
/// reads and writes.
const BUILD_ROWS: usize = 1_024;
const CLEANUP_ENTRIES: usize = 256;
const STEP_BYTES: usize = 4 << 20;

/// The cleanup hurries until it has passed one current entry for this many writes. That bounds the
/// number of stale entries for each current one.
const WRITES_PER_CHECK: u64 = 8;

/// It then continues slowly, until it has passed this many for each write. So its reads follow the
/// writes and not the size of the index.
const CHECKS_PER_WRITE: u64 = 8;

impl Indexer<'_> {
    /// Returns whether the next step is due at once.
    pub(crate) fn step(&self) -> Result<bool, StoreError> {
        // A query holds the lock while it merges rows, which takes as long as their function does.
        let Some(mut pace) = self.index.pace.try_lock() else { return Ok(false) };
        let before = self.index.progress.lock().clone();
        let (mut progress, mut batch) = (before.clone(), WriteBatch::new());
        let has_more = if progress.is_built {
            self.remove_reported()? || self.clean(&mut progress.after, &mut pace)?
        } else {
            self.build(&mut progress, &mut batch)?;
            !progress.is_built
        };
        progress.not_json = self.index.not_json.load(Ordering::Relaxed);
        if progress != before {
            batch.put(&self.index.tree, PROGRESS_KEY, progress.to_bytes());
            self.tables.write_index(batch)?;
            *self.index.progress.lock() = progress;
        }
        Ok(has_more)
    }

    /// Needs no vnode lock: a concurrent write adds its own entries, and at worst makes these stale.
    fn build(&self, progress: &mut Progress, batch: &mut WriteBatch) -> Result<(), StoreError> {
        let rest = (Bound::Excluded(progress.after.clone()), Bound::Unbounded);
        let (snapshot, counted) = (self.engine.snapshot().uncached(), VnodeClock::default());
        let (mut bytes, write_ahead) = (0, &|piece| self.tables.write_index(piece));
        let spill = &mut Spill { batch, write_ahead };
        for (rows, found) in (1..).zip(self.table.tree.scan(rest, &snapshot)) {
            let (key, stored) = found.map_err(|cause| self.table.failed(b"", cause))?;
            bytes += stored.len();
            // The build waits for a row that is set aside, because queries would miss it.
            bytes += self.table.set_aside.contain(&key, || {
                let row = self.table.decode(&key, Some(stored))?;
                if row.entries().len() > 1 {
                    self.index.mark_row(spill, &key)?;
                }
                self.index.add(spill, IndexedRow::whole(&key, &row), &counted)
            })?;
            if rows == BUILD_ROWS || bytes >= STEP_BYTES {
                progress.after = Bytes::copy_from_slice(&key);
                return Ok(());
            }
        }
        (progress.is_built, progress.after) = (true, Bytes::new());
        Ok(())
    }

    /// Removes stale entries that queries have met, and returns whether more may be waiting.
    fn remove_reported(&self) -> Result<bool, StoreError> {
        for _ in 0..CLEANUP_ENTRIES {
            let Some(entry) = self.index.stale.lock().pop_first() else { return Ok(false) };
            self.or_skip(&entry, || self.remove_if_stale(&entry))?;
        }
        Ok(true)
    }

    fn clean(&self, after: &mut Bytes, pace: &mut Pace) -> Result<bool, StoreError> {
        let writes = self.index.writes.swap(0, Ordering::Relaxed);
        if writes > 0 {
            let checks = pace.checks.saturating_add(writes.saturating_mul(CHECKS_PER_WRITE));
            // The rest of this pass, and a whole one.
            *pace = Pace { passes: 2, writes: pace.writes + writes, checks };
        }
        if pace.passes == 0 || pace.checks == 0 {
            *pace = Pace::default();
            return Ok(false);
        }
        let start = Bound::Excluded(after.clone().max(Bytes::from_static(PROGRESS_KEY)));
        let end = Bound::Excluded(Bytes::from_static(MARKS));
        let (snapshot, mut bytes) = (self.engine.snapshot().uncached(), 0);
        for (entries, found) in (1..).zip(self.index.tree.scan((start, end), &snapshot)) {
            let (entry, digest) = found?;
            let deadline = || self.deadline_at((&entry, &digest), &snapshot, &mut bytes);
            if self.or_skip(&entry, deadline)? != Some(None) {
                pace.writes = pace.writes.saturating_sub(WRITES_PER_CHECK);
                pace.checks -= 1;
            } else {
                self.or_skip(&entry, || self.remove_if_stale(&entry))?;
            }
            if entries == CLEANUP_ENTRIES || pace.checks == 0 || bytes >= STEP_BYTES {
                *after = Bytes::copy_from_slice(&entry);
                return Ok(pace.writes > 0);
            }
        }
        (*after, *pace) = (Bytes::new(), Pace { passes: pace.passes - 1, writes: 0, ..*pace });
        Ok(false)
    }

    /// Runs work on the row of an index entry, unless that row is set aside.
    fn or_skip<T>(
        &self,
        entry: &Bytes,
        work: impl FnOnce() -> Result<T, StoreError>,
    ) -> Result<Option<T>, StoreError> {
        let (_, stored_key) = self.locate(&IndexRange::key_of(entry).unwrap_or_default());
        self.table.set_aside.or_skip(&stored_key, work)
    }

    /// Reads the row under the vnode lock, because a write may have brought the term back.
    fn remove_if_stale(&self, entry: &Bytes) -> Result<(), StoreError> {
        let Some(key) = IndexRange::key_of(entry) else { return Ok(()) };
        let (vnode, stored_key) = self.locate(&key);
        let locked = self.writer.lock(&self.table.vnodes, vnode)?;
        // The entries of a stream precede its rows.
        if locked.passing.stream.is_some() {
            return Ok(());
        }
        let digest = if self.index.is_merged() { self.index.tree.get_latest(entry)? } else { None };
        let (row, digest) = (self.table.row_now(&stored_key)?, digest.unwrap_or_default());
        if self.deadline(&key, &row, (entry, &digest)).is_some() {
            return Ok(());
        }
        let mut batch = WriteBatch::new();
        batch.delete(&self.index.tree, entry);
        if !digest.is_empty() && row.entries().is_empty() {
            // A merged row that left with its SSTable still has a mark, which a merge removes.
            self.index.mark(&mut batch, &key);
        }
        locked.write_unseen(batch)
    }
}
