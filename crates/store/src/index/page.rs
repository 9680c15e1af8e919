//! Reads a page of an index, past its known dead ranges, and records new ones.

use std::collections::BTreeSet;
use std::ops::{Bound, Range};
use std::sync::Arc;

use bytes::Bytes;
use meridian_lsm::Snapshot;
use meridian_types::Millis;

use super::{IndexPage, Indexer};
use crate::error::StoreError;
use crate::format::index::{EARLY_RENEWALS, Indexed};
use crate::format::index_range::IndexRange;
use crate::format::key::successor;
use crate::tables::dead_entries::DeadRun;
use crate::tables::dead_ranges::{DeadRanges, ROWS_PER_SEEK};
use crate::tables::wanted::WantedRow;

/// A page ends after this many stale or expired entries, and at most as many wait for their removal.
const MAX_DEAD: usize = 4_096;
/// A page also ends after this many bytes of entries, or of the values that it has checked.
const PAGE_ENTRY_BYTES: usize = 1 << 20;
const PAGE_VALUE_BYTES: usize = 32 << 20;
/// A run that costs less than this many entries is not worth a recording.
const MIN_RUN: u64 = 32;

/// The entries that a page is to hold.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct IndexScan {
    /// Their range.
    pub range: Range<Bytes>,
    /// Their maximum number.
    pub limit: usize,
    /// If set, those whose values have expired by this time are left out.
    pub now: Option<Millis>,
}

impl IndexScan {
    /// Sets all fields.
    #[must_use]
    pub const fn new(range: Range<Bytes>, limit: usize, now: Option<Millis>) -> Self {
        Self { range, limit, now }
    }
}

/// A snapshot and its dead ranges.
pub(super) type View = (Snapshot, Arc<DeadRanges>);

/// The progress of a scan.
#[derive(Default)]
struct Scanned {
    page: IndexPage,
    /// The keys in the page, if the index has arrays.
    keys: BTreeSet<Bytes>,
    long_runs: Vec<DeadRun>,
    /// It ends where the scan stands.
    run: DeadRun,
    dead: usize,
    entry_bytes: usize,
    value_bytes: usize,
}

impl Scanned {
    fn is_full(&self, limit: usize) -> bool {
        self.page.entries.len() >= limit.max(1)
            || self.dead >= MAX_DEAD
            || self.entry_bytes >= PAGE_ENTRY_BYTES
            || self.value_bytes >= PAGE_VALUE_BYTES
    }

    fn start_run(&mut self, start: Bytes) {
        let next = DeadRun { end: start.clone(), start, ..DeadRun::default() };
        let ended = std::mem::replace(&mut self.run, next);
        if ended.entries + ended.known_ranges * ROWS_PER_SEEK >= MIN_RUN {
            self.long_runs.push(ended);
        }
    }
}

impl Indexer<'_> {
    pub(crate) fn page(&self, wanted: &IndexScan) -> Result<Option<IndexPage>, StoreError> {
        // Only a merge function can complete the page with the rows that wait for it.
        let is_complete = self.index.indexed != Indexed::Shown || wanted.range == EARLY_RENEWALS;
        (is_complete && self.index.progress.lock().is_built)
            .then(|| self.complete_page(wanted, &self.view(wanted), [], None))
            .transpose()
    }

    /// The rows of as many entries as a page holds, outside the known dead ranges.
    pub(crate) fn first_rows(&self, wanted: &IndexScan) -> Result<Vec<WantedRow>, StoreError> {
        let ((snapshot, known), end) = (self.view(wanted), &wanted.range.end);
        let (mut start, mut rows) = (wanted.range.start.clone(), Vec::new());
        let limit = wanted.limit.clamp(1, MAX_DEAD);
        while start < *end && rows.len() < limit {
            if let Some((_, beyond)) = known.containing(&start) {
                start = beyond.clone();
                continue;
            }
            let pause = known.next_start(&start).map_or(end, |next| next.min(end)).clone();
            let range = (Bound::Included(start), Bound::Excluded(pause.clone()));
            for found in self.index.tree.scan(range, &snapshot).take(limit - rows.len()) {
                let key = IndexRange::key_of(&found?.0);
                rows.extend(key.and_then(|key| WantedRow::of_row(self.table, &key)));
            }
            start = pause;
        }
        Ok(rows)
    }

    pub(super) fn view(&self, wanted: &IndexScan) -> View {
        self.index.dead.snapshot(self.engine, wanted.now)
    }

    pub(super) fn page_at(&self, wanted: &IndexScan, view: &View) -> Result<IndexPage, StoreError> {
        let Scanned { page, long_runs: runs, .. } = self.scan(wanted, view)?;
        if let (Some(first), Some(last), Some(now)) = (runs.first(), runs.last(), wanted.now) {
            let range = first.start.clone()..last.end.clone();
            self.index.dead.record(&self.table.vnodes, (range, now), || {
                let (view, mut confirmed) = (self.view(wanted), Vec::new());
                for run in runs {
                    let again = IndexScan::new(run.start..run.end, usize::MAX, wanted.now);
                    confirmed.extend(self.scan(&again, &view)?.long_runs);
                }
                Ok(confirmed)
            })?;
        }
        Ok(page)
    }

    fn scan(&self, wanted: &IndexScan, (snapshot, known): &View) -> Result<Scanned, StoreError> {
        let (Range { start, end }, mut done) = (&wanted.range, Scanned::default());
        done.start_run(start.clone());
        while done.run.end < *end {
            if let Some((_, beyond)) = known.containing(&done.run.end) {
                done.run.end = beyond.min(end).clone();
                done.run.known_ranges += 1;
                continue;
            }
            let pause = known.next_start(&done.run.end).map_or(end, |next| next.min(end));
            let range = (Bound::Included(done.run.end.clone()), Bound::Excluded(pause.clone()));
            let mut entries = self.index.tree.scan(range, snapshot);
            while let Some((entry, digest)) = entries.next().transpose()? {
                done.run.entries += entries.take_deleted();
                // A view would keep its whole block in memory.
                let entry = Bytes::copy_from_slice(&entry);
                done.run.end = entry.clone();
                if done.is_full(wanted.limit) {
                    done.start_run(entry);
                    return Ok(done);
                }
                // One entry makes a key a candidate. Its other elements must not fill the page.
                if IndexRange::key_of(&entry).is_some_and(|key| done.keys.contains(&key)) {
                    done.start_run(successor(&entry));
                    done.entry_bytes += entry.len();
                    done.page.last = Some(entry);
                    continue;
                }
                let deadline =
                    self.deadline_at((&entry, &digest), snapshot, &mut done.value_bytes)?;
                self.take(&mut done, entry, deadline, wanted.now);
            }
            done.run.entries += entries.take_deleted();
            done.run.end = pause.clone();
        }
        done.start_run(end.clone());
        done.page.last = None;
        Ok(done)
    }

    fn take(
        &self,
        done: &mut Scanned,
        entry: Bytes,
        deadline: Option<Millis>,
        now: Option<Millis>,
    ) {
        done.page.last = Some(entry.clone());
        if deadline.is_some_and(|at| now.is_none_or(|now| now < at)) {
            done.start_run(successor(&entry));
            done.entry_bytes += entry.len();
            if self.index.has_arrays() {
                done.keys.extend(IndexRange::key_of(&entry));
            }
            done.page.entries.push(entry);
            return;
        }
        done.dead += 1;
        done.run.entries += 1;
        done.run.expired = done.run.expired.max(deadline);
        if deadline.is_none() {
            let mut waiting = self.index.stale.lock();
            if waiting.len() < MAX_DEAD {
                waiting.insert(entry);
            }
        }
    }
}
