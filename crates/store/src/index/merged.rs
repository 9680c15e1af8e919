//! Indexes the merged values of a table with a merge function.
//!
//! INVARIANT: a row with siblings has a mark. If its only mark names the current function, or it has
//! none, the index has the entries of the values that readers get. Any other mark is due.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::num::NonZeroU64;
use std::ops::Bound;

use bytes::Bytes;
use meridian_crdt::typed::items::merge_id;
use meridian_crdt::{DotSet, Entry, Row};
use meridian_lsm::{Snapshot, WriteBatch};
use meridian_types::Millis;

use super::{IndexPage, IndexScan, Indexer, NEVER};
use crate::error::StoreError;
use crate::format::index::{self, Indexed, MARKS};
use crate::format::key::StoredKey;
use crate::tables::outlines::Outlines;

/// A step ends after this many rows, or bytes of siblings and entries.
const STEP_ROWS: usize = 256;
const STEP_BYTES: usize = 4 << 20;

/// A table's merge function, as its indexes use it. It is never called under a vnode lock.
pub trait IndexMerge: Send {
    /// Changes whenever the function's results may.
    fn id(&self) -> NonZeroU64;

    /// A time that the clock of every reader has passed.
    fn past(&self) -> Millis;

    /// The merged value; `None` if readers get the table's fallback.
    fn merge(&self, siblings: &[Bytes]) -> Option<Bytes>;

    /// Whether merged values may be merged again.
    fn is_lattice(&self) -> bool {
        false
    }

    /// Whether a merge may have been cut short or left out. Once true, it stays true.
    fn is_cancelled(&self) -> bool;
}

impl Indexer<'_> {
    /// As [`Self::page`], with the entries that the rows in the backlog will get.
    pub(crate) fn merged_page(
        &self,
        wanted: &IndexScan,
        merge: &dyn IndexMerge,
    ) -> Result<Option<IndexPage>, StoreError> {
        let (marks, view) = {
            let backlog = self.index.backlog.lock();
            if !backlog.is_complete(merge.id().get()) {
                return Ok(None);
            }
            (backlog.marks().clone(), self.view(wanted))
        };
        let keys = marks.iter().map(|mark| mark.slice_ref(index::marked_key(mark)));
        let page = self.complete_page(wanted, &view, keys, Some(merge))?;
        Ok((!merge.is_cancelled()).then_some(page))
    }

    /// Merges some rows, unless at most `tolerated` wait. Returns whether to continue.
    pub(crate) fn merge_step(
        &self,
        merge: &dyn IndexMerge,
        tolerated: usize,
    ) -> Result<bool, StoreError> {
        let (function, backlog) = (merge.id().get(), &self.index.backlog);
        let exceeds = |count| {
            let backlog = backlog.lock();
            !backlog.is_complete(function) || backlog.marks().len() > count
        };
        let is_built = self.index.progress.lock().is_built;
        if !(self.index.is_merged() && is_built && exceeds(tolerated)) {
            return Ok(false);
        }
        let _step = self.index.pace.lock();
        self.load_marks(function)?;
        let marks = Vec::from_iter(backlog.lock().marks().iter().take(STEP_ROWS).cloned());
        let (mut bytes, mut stored, mut skipped) = (0, 0, 0);
        for mark in &marks {
            let (_, key) = self.locate(&mark.slice_ref(index::marked_key(mark)));
            let work = || self.merge_row(mark, merge, &mut bytes);
            match self.table.set_aside.or_skip(&key, work)? {
                Some(is_stored) => stored += usize::from(is_stored),
                None => skipped += 1,
            }
            if bytes >= STEP_BYTES && stored > 0 {
                return Ok(true);
            }
        }
        // A step of only rows that are set aside would be repeated without a pause.
        let is_stuck = skipped == STEP_ROWS;
        Ok(!merge.is_cancelled() && !is_stuck && (marks.len() == STEP_ROWS || exceeds(STEP_ROWS)))
    }

    /// Refills the backlog after a start, an overflow or a change of the function.
    fn load_marks(&self, function: u64) -> Result<(), StoreError> {
        let backlog = &self.index.backlog;
        let has_started = backlog.lock().start_scan(function, Bytes::from_static(MARKS));
        if has_started {
            // A mark that was left out may not be in the tree yet.
            self.table.vnodes.drain();
        }
        let has_room = backlog.lock().marks().len() < STEP_ROWS;
        let Some(from) = backlog.lock().scan_from.clone().filter(|_| has_room) else {
            return Ok(());
        };
        let (snapshot, current) = (self.engine.snapshot().uncached(), index::mark(function, b""));
        let (rest, mut next) = ((Bound::Included(from), Bound::Unbounded), None);
        for (count, found) in self.index.tree.scan(rest, &snapshot).enumerate() {
            let mark = Bytes::copy_from_slice(&found?.0);
            if mark.starts_with(&current) {
                next = function.checked_add(1).map(|next| index::mark(next, b""));
                break;
            }
            if count == STEP_ROWS {
                next = Some(mark);
                break;
            }
            backlog.lock().insert(mark);
        }
        backlog.lock().scan_from = next;
        Ok(())
    }

    /// Replaces a due mark with its row's entries. Returns false if it stays due.
    fn merge_row(
        &self,
        mark: &Bytes,
        merge: &dyn IndexMerge,
        bytes: &mut usize,
    ) -> Result<bool, StoreError> {
        let (key, tree) = (index::marked_key(mark), &self.index.tree);
        let (vnode, stored_key) = self.locate(&mark.slice_ref(key));
        let read = || self.row_to_merge(&stored_key, &self.engine.snapshot(), merge);
        let row = read()?;
        let digest = row.set_digest().to_be_bytes();
        // Returns the vnode lock, or `None` if the row has changed. Earlier pieces are then stale.
        let store = |mut batch: WriteBatch, entries: &BTreeSet<StoredKey>| {
            entries.iter().for_each(|entry| batch.put(tree, entry, digest));
            let locked = self.writer.lock(&self.table.vnodes, vnode)?;
            if merge.is_cancelled() || read()? != row {
                return Ok(None);
            }
            entries.iter().for_each(|entry| self.index.dead.revive(entry));
            locked.write_unseen(batch).map(|()| Some(locked))
        };
        let (mut batch, current) = (WriteBatch::new(), index::mark(merge.id().get(), key));
        batch.delete(tree, mark);
        let (mut entries, mut waiting, mut written) = (BTreeSet::new(), 0, 0);
        let has_siblings = row.entries().len() > 1 || row.summary().is_some();
        if has_siblings {
            batch.put(tree, current, b"");
        } else {
            batch.delete(tree, current);
        }
        let whole = || self.table.row_at(&stored_key, &self.engine.snapshot());
        for value in self.shown_values(&row, whole, merge, bytes)? {
            // Each deadline has a merged value. The mark stays due until all are stored.
            if waiting >= STEP_BYTES {
                if store(WriteBatch::new(), &std::mem::take(&mut entries))?.is_none() {
                    return Ok(false);
                }
                written += std::mem::take(&mut waiting);
            }
            for entry in index::entries(&self.index.definition, key, &value).unwrap_or_default() {
                waiting += entry.len() * usize::from(entries.insert(entry));
            }
        }
        *bytes += written + waiting;
        // A write must not add the same mark before it has left the backlog.
        let Some(_locked) = store(batch, &entries)? else { return Ok(false) };
        self.index.backlog.lock().remove(mark);
        Ok(true)
    }

    /// A row, or its outline if that has a merged value and no deadline.
    pub(super) fn row_to_merge(
        &self,
        stored_key: &[u8],
        at: &Snapshot,
        merge: &dyn IndexMerge,
    ) -> Result<Row, StoreError> {
        let lasts = |_: &[u8], outline: &Row| {
            outline.summary().is_some_and(|it| it.serves(self.summary_id(merge), NEVER))
                && outline.entries().iter().all(|it| it.expires.is_none())
        };
        let suffices = merge.is_lattice().then_some(&lasts as _);
        Outlines { table: self.table, at, suffices }.row(stored_key)
    }

    /// Identifies the merged values of whole rows. An index knows nothing of range tombstones.
    fn summary_id(&self, merge: &dyn IndexMerge) -> u64 {
        let function = merge.id().get();
        if self.table.is_typed() { merge_id(function, &DotSet::default()) } else { function }
    }

    /// The values that readers get of what [`Self::row_to_merge`] has read, unless the index has them
    /// as stored ones. Adds the size of the function's inputs to `bytes`.
    pub(super) fn shown_values(
        &self,
        row: &Row,
        whole: impl FnOnce() -> Result<Row, StoreError>,
        merge: &dyn IndexMerge,
        bytes: &mut usize,
    ) -> Result<Vec<Bytes>, StoreError> {
        let with_stored = self.index.indexed == Indexed::Shown;
        if row.summary().is_none() {
            return Ok(shown_by_deadline(row, merge, with_stored, bytes));
        }
        let inputs = row.merge_inputs(self.summary_id(merge), NEVER).unwrap_or_default();
        let (values, mut seen) = (inputs.into_iter().filter_map(|it| it.value), BTreeSet::new());
        let siblings = Vec::from_iter(values.filter(|it| seen.insert(it.clone())));
        *bytes += siblings.iter().map(Bytes::len).sum::<usize>();
        if siblings.len() < 2 {
            return Ok(siblings);
        }
        Ok(match merge.merge(&siblings) {
            None if with_stored => shown_by_deadline(&whole()?, merge, true, bytes),
            merged => Vec::from_iter(merged),
        })
    }
}

/// A row's merged value now and after each expiry of a sibling, which no write announces.
/// `with_stored` adds the stored values that readers get alone, or because their merge fails.
fn shown_by_deadline(
    row: &Row,
    merge: &dyn IndexMerge,
    with_stored: bool,
    bytes: &mut usize,
) -> Vec<Bytes> {
    if let [only] = row.entries() {
        let value = only.value.clone().filter(|_| with_stored && only.is_plain_value());
        *bytes += value.as_ref().map_or(0, Bytes::len);
        return Vec::from_iter(value);
    }
    let (view, past, is_lattice) = (row.for_readers(), merge.past(), merge.is_lattice());
    let mut fallen_back = 0;
    // Going back in time from the last deadline, each step only adds values.
    let mut live = Vec::from_iter(view.live(past));
    live.sort_by_key(|it| it.expires.map(Reverse));
    let (mut shown, mut merged, mut results) = (Vec::<&Entry>::new(), None::<Bytes>, Vec::new());
    for added in live.chunk_by(|one, other| one.expires == other.expires) {
        shown.extend(added);
        let earlier = merged.take().filter(|_| is_lattice);
        let mut inputs = if earlier.is_some() { added.to_vec() } else { shown.clone() };
        inputs.sort_by_key(|it| it.dot);
        let (values, mut seen) =
            (inputs.iter().filter_map(|it| it.value.as_ref()), BTreeSet::new());
        let counts = |value: &&Bytes| seen.insert(Bytes::clone(value)) || !is_lattice;
        let mut siblings = Vec::from_iter(earlier.iter().chain(values).filter(counts).cloned());
        *bytes += siblings.iter().map(Bytes::len).sum::<usize>();
        if siblings.len() > 1 {
            merged = merge.merge(&siblings);
            results.extend(merged.clone());
            if merged.is_none() && with_stored {
                results.extend(shown[fallen_back..].iter().filter_map(|it| it.value.clone()));
                fallen_back = shown.len();
            }
        } else if with_stored || inputs.iter().all(|it| row.entry(it.dot).is_none()) {
            // The last part of a split fold is no stored value.
            results.extend(siblings.pop());
        } else {
            merged = earlier;
        }
    }
    results.reverse();
    results
}
