//! Ranges of stored keys in which a scan found nothing live, so that later scans can seek past them.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};

use bytes::Bytes;
use meridian_types::Millis;

use crate::format::key;

/// The memory for the ranges of one collection or index.
const MAX_BYTES: usize = 1 << 20;
/// The approximate memory of a range without its bounds.
const RANGE_BYTES: usize = 128;
/// A seek costs about as much as passing this many rows.
pub(crate) const ROWS_PER_SEEK: u64 = 4;
/// A scan reads the clock before it takes a lock, so it can follow one with a later time.
const OVERTAKEN_MS: u64 = 1_000;

/// Whether what had expired at `then` counts as expired at `now`: the clock was not set back.
pub(crate) fn is_still_expired(then: Millis, now: Millis) -> bool {
    then <= now.plus(OVERTAKEN_MS)
}

/// The dead ranges of one collection or index.
#[derive(Clone, Debug, Default)]
pub(crate) struct DeadRanges {
    /// Stored keys, from a start up to but excluding its end. No two ranges touch.
    ranges: BTreeMap<Bytes, Bytes>,
    /// The number of rows that scans passed to find the ranges.
    rows: u64,
    bytes: usize,
}

impl DeadRanges {
    pub(crate) fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether a separate range can be added. The remaining memory is for the cuts of later writes.
    pub(crate) const fn has_room(&self) -> bool {
        self.bytes < MAX_BYTES / 2
    }

    /// The last range that starts before `stored`.
    pub(crate) fn last_before(&self, stored: &[u8]) -> Option<(&Bytes, &Bytes)> {
        self.ranges.range::<[u8], _>((Unbounded, Excluded(stored))).next_back()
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
    pub(crate) fn add(&mut self, (mut start, mut end): (Bytes, Bytes), rows: u64) {
        let count = self.ranges.len();
        while let Some((from, to)) = self.last_from(&end).filter(|(_, to)| **to >= start) {
            let (from, to) = (from.clone(), to.clone());
            self.remove(&from);
            (start, end) = (start.min(from), end.max(to));
        }
        if self.ranges.len() < count || self.has_room() {
            self.insert(start, end);
            self.rows += rows;
        }
    }

    pub(crate) fn cut(&mut self, stored: &[u8]) {
        let Some((start, end)) = self.containing(stored) else { return };
        let (start, end) = (start.clone(), end.clone());
        self.remove(&start);
        self.insert(start, Bytes::copy_from_slice(stored));
        self.insert(key::successor(stored), end);
    }

    /// False once writes have cut the ranges into so many that a plain scan is cheaper.
    pub(crate) fn is_worth_keeping(&self) -> bool {
        (1..=self.rows / ROWS_PER_SEEK).contains(&(self.ranges.len() as u64))
            && self.bytes <= MAX_BYTES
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
