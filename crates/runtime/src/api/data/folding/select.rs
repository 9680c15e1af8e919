//! Decides when a row is folded, and which of its values.
//!
//! A context that covers only a part of a folded value replaces none of it. Recent values therefore
//! stay separate: a client may be about to write back what it read before they arrived.

use std::cmp::Reverse;

use bytes::Bytes;
use meridian_crdt::{Context, Entry, Row};
use meridian_types::Millis;

/// A row with fewer values is not folded in the background.
pub(super) const MIN_VALUES: usize = 8;

/// A row with this many values, or bytes, is folded before the next write.
const FULL_VALUES: usize = 100;
const FULL_BYTES: usize = 16 << 20;

/// How much of a full row stays separate.
const RECENT_VALUES: usize = 50;
const RECENT_BYTES: usize = 4 << 20;

/// A writer leaves a folded value of this size to the background, so that a burst of small changes
/// does not merge and replicate the whole document every 50 writes.
const LARGE_FOLD_BYTES: usize = 64 << 10;

fn size(entry: &Entry) -> usize {
    entry.value.as_ref().map_or(0, Bytes::len)
}

fn large_folds(row: &Row) -> impl Fn(&Entry) -> bool {
    let folded: Context = row.entries().iter().filter_map(Entry::describes_fold).collect();
    move |entry| size(entry) >= LARGE_FOLD_BYTES && folded.contains(entry.dot)
}

/// The values that writers left to the background, if there are many. They are folded even while a
/// replica is unreachable, because every read and every checked write loads them.
pub(super) fn backlog(row: &Row, now: Millis) -> Option<Context> {
    let is_large_fold = large_folds(row);
    let values = Vec::from_iter(row.live(now).filter(|entry| is_large_fold(entry)));
    (values.len() >= MIN_VALUES).then(|| values.iter().map(|entry| entry.dot).collect())
}

/// The values to fold before a write with the context `replaced`; none unless the row is full.
pub(super) fn overflow(row: &Row, replaced: &Context, now: Millis) -> Context {
    let mut values = Vec::from_iter(row.live(now).filter(|entry| !replaced.contains(entry.dot)));
    if values.iter().copied().map(size).sum::<usize>() < FULL_BYTES {
        let is_large_fold = large_folds(row);
        values.retain(|entry| !is_large_fold(entry));
        if values.len() < FULL_VALUES {
            return Context::default();
        }
    }
    values.sort_by_key(|entry| Reverse(entry.stamp));
    let mut bytes = 0;
    let older = values.into_iter().enumerate().skip_while(|(newer, entry)| {
        bytes += size(entry);
        *newer < RECENT_VALUES && bytes <= RECENT_BYTES
    });
    older.map(|(_, entry)| entry.dot).collect()
}
