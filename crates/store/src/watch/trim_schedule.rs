//! Decides when a list of collected keys or of discarded writes is read for trimming.
//!
//! The lists are ordered by key, so a pass reads a whole one. It starts only when a record has
//! outlived the retention, and at most [`PASSES`] times in each retention. A record is therefore
//! read a fixed number of times, however long the list is.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included};

use bytes::Bytes;
use meridian_lsm::{KeyRange, Snapshot, Tree};
use meridian_types::{Millis, TableId};
use parking_lot::Mutex;

use crate::error::StoreError;
use crate::format::key::end_behind;
use crate::format::records::COLLECTED_DOTS;

/// A record outlives its retention by at most one part in so many.
const PASSES: u64 = 8;

/// The sets of dots have no retention. Their pass looks for those of dropped tables.
const DOTS_EVERY_MS: u64 = 3_600_000;

/// The keys of a table's list begin with their kind and the table.
const LIST_BYTES: usize = 5;

#[derive(Clone, Copy)]
struct Pass {
    began: Millis,
    /// No record that it kept, or that was added later, is older.
    oldest: Millis,
}

/// The last pass over each list, by the prefix of its keys. A list without one is due.
#[derive(Default)]
pub(crate) struct TrimSchedule(Mutex<BTreeMap<Bytes, Pass>>);

/// Where to look for a list that is due.
pub(crate) struct Lists<'a> {
    pub(crate) tree: &'a Tree,
    pub(crate) snapshot: &'a Snapshot,
    /// The key after the last list.
    pub(crate) end: Bytes,
    /// The retention of a table in milliseconds; `None` if it was dropped.
    pub(crate) retention: &'a dyn Fn(TableId) -> Option<u64>,
}

impl TrimSchedule {
    /// The rest of the list that `from` lies within, or else the next list that is due.
    pub(crate) fn next(
        &self,
        lists: &Lists<'_>,
        mut from: Bytes,
        now: Millis,
    ) -> Result<Option<(KeyRange, Bytes)>, StoreError> {
        while from < lists.end {
            let rest = (Included(from.clone()), Excluded(lists.end.clone()));
            let Some((first, _)) = lists.tree.scan(rest, lists.snapshot).next().transpose()? else {
                break;
            };
            let (list, end) = (list_of(&first), end_behind(list_of(&first)));
            let retention = match list[1..].first_chunk() {
                Some(id) => (lists.retention)(TableId(u32::from_be_bytes(*id))),
                None => Some(DOTS_EVERY_MS),
            };
            if from[..] > *list || self.begin(list, retention, now) {
                return Ok(Some(((Included(first), Excluded(end.clone())), end)));
            }
            from = end;
        }
        Ok(None)
    }

    fn begin(&self, list: &[u8], retention: Option<u64>, now: Millis) -> bool {
        let mut passes = self.0.lock();
        let Some(retention) = retention else {
            passes.remove(list);
            return true;
        };
        let is_due = passes.get(list).is_none_or(|last| {
            let has_expired = now.since(last.oldest) > retention;
            // The wall clock may have been set back.
            now < last.began || has_expired && now.since(last.began) >= retention / PASSES
        });
        if is_due {
            passes.insert(Bytes::copy_from_slice(list), Pass { began: now, oldest: now });
        }
        is_due
    }

    /// Notes that the running pass keeps a record, whose retention began at `since`.
    pub(crate) fn kept(&self, key: &[u8], since: Millis) {
        if let Some(pass) = self.0.lock().get_mut(list_of(key)) {
            pass.oldest = pass.oldest.min(since);
        }
    }

    /// Makes every list due.
    pub(crate) fn reset(&self) {
        self.0.lock().clear();
    }
}

fn list_of(key: &[u8]) -> &[u8] {
    let len = if key.starts_with(&[COLLECTED_DOTS]) { 1 } else { LIST_BYTES };
    &key[..len.min(key.len())]
}
