//! Remembers which parts of a group of keys are empty, which saves a seek in every source.
//!
//! A group is a head and the keys that start with it. The byte after the head divides the group
//! into classes, and the head's cache entry has one bit for each class that is known to be empty.

use std::ops::Bound;

use bytes::Bytes;

use super::TreeCache;
use crate::error::Error;
use crate::key::Seqno;
use crate::read::range::{KeyRange, Scan};
use crate::read::snapshot::Snapshot;
use crate::tree::Tree;

/// All bytes from this one on share a class.
const LAST_CLASS: u8 = 31;

/// A set of classes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Classes(u32);

impl Classes {
    pub(super) const NONE: Self = Self(0);

    /// The classes of `byte` and all higher bytes, if `byte` starts a class.
    fn starting_at(byte: u8) -> Option<u32> {
        (byte <= LAST_CLASS).then(|| u32::MAX << byte)
    }
}

/// Whether `end` is the lowest key above all keys that start with `head`.
fn is_end_of(head: &[u8], end: &[u8]) -> bool {
    let (Some((last, rest)), Some((end_last, end_rest))) = (head.split_last(), end.split_last())
    else {
        return false;
    };
    rest == end_rest && last.checked_add(1) == Some(*end_last)
}

impl TreeCache<'_> {
    /// The head and the classes of a range that starts with a class of one group, and whether it
    /// also ends with one.
    fn classes_of(&self, (start, end): &KeyRange) -> Option<(Bytes, Classes, bool)> {
        let (Bound::Included(first) | Bound::Excluded(first), Bound::Excluded(end)) = (start, end)
        else {
            return None;
        };
        let (head, rest) = first.split_at_checked((self.head_len)(first)?)?;
        let from = match (start, rest) {
            (Bound::Excluded(_), []) => u32::MAX,
            (Bound::Included(_), [byte]) => Classes::starting_at(*byte)?,
            _ => return None,
        };
        let (beyond, is_whole) = match end.strip_prefix(head) {
            Some([byte]) => (Classes::starting_at(*byte)?, true),
            Some([byte, ..]) => (Classes::starting_at(byte.saturating_add(1)).unwrap_or(0), false),
            None if is_end_of(head, end) => (0, true),
            _ => return None,
        };
        Some((first.slice(..head.len()), Classes(from & !beyond), is_whole))
    }

    fn is_empty(&self, head: &[u8], classes: Classes, at: Seqno) -> bool {
        let (mut shard, _, name) = self.lock(head);
        let entry =
            shard.entries.get(&name).filter(|it| it.from <= at && it.ingests == self.ingests);
        let is_empty = entry.is_some_and(|entry| classes.0 & !entry.empty.0 == 0);
        shard.count(is_empty);
        is_empty
    }

    /// Records that a scan at `at` found nothing, unless the group was written since.
    fn note_empty(&self, head: &[u8], classes: Classes, at: Seqno) {
        let (mut shard, slot, name) = self.lock(head);
        let from = shard.written[slot].max(self.since);
        if from <= at
            && let Some(mut entry) = shard.entries.peek_mut(&name)
            && entry.knows_value(self.ingests)
        {
            if entry.ingests != self.ingests {
                (entry.empty, entry.ingests) = (Classes::NONE, self.ingests);
            }
            entry.from = entry.from.max(from);
            entry.empty.0 |= classes.0;
        }
    }

    /// Forgets that the class of a written key is empty.
    pub(super) fn occupy_class(&self, key: &[u8], seqno: Seqno) {
        let parts = (self.head_len)(key).and_then(|len| key.split_at_checked(len));
        let Some((head, [byte, ..])) = parts else { return };
        let (mut shard, slot, name) = self.lock(head);
        shard.written[slot] = shard.written[slot].max(seqno);
        if let Some(mut entry) = shard.entries.peek_mut(&name) {
            entry.empty.0 &= !(1 << (*byte).min(LAST_CLASS));
        }
    }
}

/// The iterator of [`Tree::scan_cached`].
pub struct CachedScan<'a> {
    /// `None` if the range is known to be empty.
    scan: Option<Scan>,
    /// What to record if the scan ends without a result.
    if_empty: Option<(TreeCache<'a>, Bytes, Classes)>,
    at: Seqno,
}

impl std::fmt::Debug for CachedScan<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CachedScan").field("at", &self.at).finish_non_exhaustive()
    }
}

impl CachedScan<'_> {
    /// The number of deleted keys that the scan has passed since the last call. They cost time
    /// until a compaction removes them.
    pub fn take_deleted(&mut self) -> u64 {
        self.scan.as_mut().map_or(0, Scan::take_deleted)
    }
}

impl Iterator for CachedScan<'_> {
    type Item = Result<(Bytes, Bytes), Error>;

    fn next(&mut self) -> Option<Self::Item> {
        let next = self.scan.as_mut()?.next();
        if let (None, Some((cache, head, classes))) = (&next, self.if_empty.take()) {
            cache.note_empty(&head, classes, self.at);
        }
        next
    }
}

impl Tree {
    /// Whether the row cache has an entry for a key. This is no use of the entry, and no hit or miss.
    #[doc(hidden)]
    #[must_use]
    pub fn has_cached(&self, key: &[u8]) -> bool {
        self.row_cache().is_some_and(|cache| {
            let (shard, _, name) = cache.lock(key);
            shard.entries.peek(&name).is_some_and(|entry| entry.knows_value(cache.ingests))
        })
    }

    /// Whether the row cache knows that no key continues `head`, or none with a byte below `below`.
    /// It learns that from [`Self::scan_cached`].
    #[must_use]
    pub fn is_known_empty(&self, head: &[u8], below: Option<u8>) -> bool {
        let classes = Classes(!below.and_then(Classes::starting_at).unwrap_or(0));
        self.row_cache().is_some_and(|cache| cache.is_empty(head, classes, Seqno::MAX))
    }

    /// As [`Tree::scan`], but the row cache remembers an empty result while the head of the range is
    /// cached (see [`crate::HeadLen`]). For that, the range must start just after a head or at the
    /// head plus one byte below 32, and end before such a key or at the end of the head's group.
    #[must_use]
    pub fn scan_cached(&self, range: KeyRange, at: &Snapshot) -> CachedScan<'_> {
        let seqno = at.seqno();
        let cache = self.row_cache().filter(|_| at.uses_caches());
        let (mut is_empty, mut if_empty) = (false, None);
        if let Some(cache) = cache
            && let Some((head, classes, is_whole)) = cache.classes_of(&range)
        {
            is_empty = cache.is_empty(&head, classes, seqno);
            // A part of a class is empty if the class is, but not the other way round.
            if_empty = is_whole.then_some((cache, head, classes));
        }
        CachedScan { scan: (!is_empty).then(|| self.scan(range, at)), if_empty, at: seqno }
    }
}
