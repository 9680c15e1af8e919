//! The ranges of a collection's rows that hold no live element, so that scans can seek past them.
//!
//! A removed element stays in the way first as a tombstone, and then as a delete in the storage
//! engine. A scan records the ranges that it had to pass, and a write cuts its row out again. Both
//! happen under the vnode lock.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use meridian_crdt::DotSet;
use meridian_types::{TableId, VnodeId};
use parking_lot::Mutex;

use crate::format::key;

const STRIPES: usize = 16;
/// The memory of one stripe. One key may use half of it.
const STRIPE_BYTES: usize = 2 << 20;
/// The approximate memory of a key without its name and ranges.
const KEY_BYTES: usize = 1_024;
/// The approximate memory of a range without its bounds.
const RANGE_BYTES: usize = 128;
/// A seek costs about as much as passing this many rows.
const ROWS_PER_SEEK: u64 = 4;

/// The dead ranges of one key.
#[derive(Debug, Default)]
pub(crate) struct DeadRanges {
    /// Stored keys, from a start up to but excluding its end. No two ranges touch.
    ranges: BTreeMap<Bytes, Bytes>,
    /// Covers the dots of the tombstones in the ranges.
    dots: DotSet,
    /// The number of rows that scans passed to find the ranges.
    rows: u64,
    bytes: usize,
}

impl DeadRanges {
    pub(crate) fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    pub(crate) const fn dots(&self) -> &DotSet {
        &self.dots
    }

    /// The start and end of the range that contains `stored`.
    pub(crate) fn containing(&self, stored: &[u8]) -> Option<(&Bytes, &Bytes)> {
        self.last_from(stored).filter(|(_, end)| *stored < end[..])
    }

    /// The start of the first range after `stored`.
    pub(crate) fn next_start(&self, stored: &[u8]) -> Option<&Bytes> {
        self.ranges.range::<[u8], _>((Excluded(stored), Unbounded)).next().map(|(start, _)| start)
    }

    /// Adds a range in which a scan passed `rows` rows, and merges it with those that it touches.
    pub(crate) fn add(&mut self, (mut start, mut end): (Bytes, Bytes), rows: u64, dots: &DotSet) {
        let count = self.ranges.len();
        while let Some((from, to)) = self.last_from(&end).filter(|(_, to)| **to >= start) {
            let (from, to) = (from.clone(), to.clone());
            self.remove(&from);
            (start, end) = (start.min(from), end.max(to));
        }
        // The rest of the key's memory is left for the cuts of later writes.
        if self.ranges.len() < count || self.bytes < STRIPE_BYTES / 4 {
            self.insert(start, end);
            self.rows += rows;
            self.dots.union_with(dots);
        }
    }

    fn cut(&mut self, stored: &[u8]) {
        let Some((start, end)) = self.containing(stored) else { return };
        let (start, end) = (start.clone(), end.clone());
        self.remove(&start);
        self.insert(start, Bytes::copy_from_slice(stored));
        self.insert(key::successor(stored), end);
    }

    /// False once writes have cut the ranges into so many that a plain scan is cheaper.
    fn is_worth_keeping(&self) -> bool {
        (1..=self.rows / ROWS_PER_SEEK).contains(&(self.ranges.len() as u64))
            && self.bytes <= STRIPE_BYTES / 2
    }

    fn last_from(&self, stored: &[u8]) -> Option<(&Bytes, &Bytes)> {
        self.ranges.range::<[u8], _>((Unbounded, Included(stored))).next_back()
    }

    fn insert(&mut self, start: Bytes, end: Bytes) {
        if start < end {
            self.bytes += RANGE_BYTES + start.len() + end.len();
            self.ranges.insert(start, end);
        }
    }

    fn remove(&mut self, start: &Bytes) {
        if let Some(end) = self.ranges.remove(start) {
            self.bytes -= RANGE_BYTES + start.len() + end.len();
        }
    }
}

/// The dead ranges of a node's most recently used keys.
#[derive(Debug, Default)]
pub(crate) struct DeadRangeCache([Stripe; STRIPES]);

#[derive(Debug, Default)]
struct Stripe {
    /// All that a write or scan reads until a key has dead ranges.
    is_used: AtomicBool,
    keys: Mutex<Keys>,
}

#[derive(Debug, Default)]
struct Keys {
    /// By the stored key of the head row, with the number of the last use.
    ranges: BTreeMap<(TableId, key::StoredKey), (DeadRanges, u64)>,
    uses: u64,
    bytes: usize,
}

impl DeadRangeCache {
    fn stripe(&self, vnode: VnodeId) -> &Stripe {
        &self.0[vnode.0 as usize % STRIPES]
    }

    /// Removes the ranges of the key that a stored row belongs to, and returns them.
    pub(crate) fn take(&self, vnode: VnodeId, table: TableId, stored: &[u8]) -> Option<DeadRanges> {
        let stripe = Some(self.stripe(vnode)).filter(|it| it.is_used.load(Ordering::Relaxed))?;
        let head = key::copy(&stored[..key::head_len(stored)?]);
        stripe.keys.lock().remove(&(table, head))
    }

    /// The reverse of [`Self::take`]. A full stripe evicts the less recently used half of its keys.
    pub(crate) fn put(&self, vnode: VnodeId, table: TableId, stored: &[u8], ranges: DeadRanges) {
        if !ranges.is_worth_keeping() {
            return;
        }
        let Some(len) = key::head_len(stored) else { return };
        let (stripe, name) = (self.stripe(vnode), (table, key::copy(&stored[..len])));
        let keys = &mut *stripe.keys.lock();
        keys.remove(&name);
        keys.uses += 1;
        keys.bytes += KEY_BYTES + len + ranges.bytes;
        keys.ranges.insert(name, (ranges, keys.uses));
        while keys.bytes > STRIPE_BYTES {
            let by_use: BTreeMap<_, _> =
                keys.ranges.iter().map(|(name, (_, used))| (*used, name.clone())).collect();
            by_use.values().take(by_use.len().div_ceil(2)).for_each(|name| _ = keys.remove(name));
        }
        stripe.is_used.store(true, Ordering::Relaxed);
    }

    /// Cuts a row that was written out of its key's ranges.
    pub(crate) fn row_written(&self, vnode: VnodeId, table: TableId, stored: &[u8]) {
        if let Some(mut ranges) = self.take(vnode, table, stored) {
            ranges.cut(stored);
            self.put(vnode, table, stored, ranges);
        }
    }

    /// Drops the ranges of a vnode, and of the others in its stripe.
    pub(crate) fn clear(&self, vnode: VnodeId) {
        *self.stripe(vnode).keys.lock() = Keys::default();
    }
}

impl Keys {
    fn remove(&mut self, name: &(TableId, key::StoredKey)) -> Option<DeadRanges> {
        let (ranges, _) = self.ranges.remove(name)?;
        self.bytes -= KEY_BYTES + name.1.len() + ranges.bytes;
        Some(ranges)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_stripe_keeps_the_keys_in_use() {
        let (cache, vnode, table) = (DeadRangeCache::default(), VnodeId(0), TableId(1));
        for token in 0..5_000 {
            let mut ranges = DeadRanges::default();
            ranges.add(("a".into(), "b".into()), 100, &DotSet::default());
            cache.put(vnode, table, &key::encode(token, b"k"), ranges);
            cache.row_written(vnode, table, &key::encode(0, b"k"));
            assert!(cache.stripe(vnode).keys.lock().bytes <= STRIPE_BYTES);
        }
        let is_kept = |token| cache.take(vnode, table, &key::encode(token, b"k")).is_some();
        assert_eq!([0, 1, 4_999].map(is_kept), [true, false, true]);
    }
}
