//! Writes that left no row, and that a watcher therefore cannot find by reading rows.
//!
//! A replica lists the keys whose tombstones and expired values it has collected, in the order of
//! their rows. Three sets of dots tell whether a watcher needs that list, and whether it is enough:
//! those listed for a vnode, those that a table's retention has removed, and those never listed.
//! Dots are kept as each actor's highest counter, so that the sets stay small.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use meridian_crdt::typed::items::Position;
use meridian_crdt::{CounterSet, DecodeError, DotSet};
use meridian_lsm::{KeyRange, Snapshot, Tree, WriteBatch};
use meridian_types::{Millis, TableId};

use crate::error::StoreError;
use crate::format::key::{end_behind, head_len};
use crate::format::records::{self, COLLECTED_KEY};
use crate::vnode::locks::Vnode;
use crate::write::guard::VnodeGuard;

/// The collection time of a key until the next pass of [`super::retention`] gives it one.
pub(crate) const UNDATED: Millis = Millis(0);

/// Where the key of a [`Listed`] record has the stored key of its first row.
pub(super) const HEAD_AT: usize = 5;

/// The list, in the tree of the store's records.
#[derive(Clone, Copy)]
pub(crate) struct CollectedKeys<'a>(pub(crate) &'a Tree);

/// What a watcher has missed of the collected entries.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Missed {
    Nothing,
    Listed,
    Forgotten,
}

/// The record of one key.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Listed {
    /// When entries were last collected.
    pub(super) at: Millis,
    pub(super) dots: DotSet,
}

impl Listed {
    pub(super) fn to_bytes(&self) -> Vec<u8> {
        [&records::number_to_bytes(self.at.0)[..], &self.dots.to_bytes()].concat()
    }

    pub(super) fn from_bytes(bytes: &[u8]) -> Result<Self, StoreError> {
        let (at, dots) = bytes.split_at(bytes.len().min(1 + size_of::<u64>()));
        let at = records::number_from_bytes("collection time", at).map_err(|it| corrupt(&it))?;
        Ok(Self { at: Millis(at), dots: DotSet::from_bytes(dots).map_err(|it| corrupt(&it))? })
    }
}

impl CollectedKeys<'_> {
    /// Lists a row's key. Call it before the entries leave the row, and before `note_agreed`.
    pub(crate) fn note(
        self,
        vnode: &VnodeGuard<'_>,
        (table, stored): (TableId, &[u8]),
        dots: &DotSet,
        at: Millis,
    ) -> Result<(), StoreError> {
        let mut batch = WriteBatch::new();
        self.note_all((&mut batch, &**vnode), table, [(stored, dots)], at)?;
        if batch.is_empty() { Ok(()) } else { vnode.write_unseen(batch) }
    }

    /// As [`Self::note`], for many rows. `batch` must list no other keys.
    pub(crate) fn note_all<'r>(
        self,
        (batch, vnode): (&mut WriteBatch, &Vnode),
        table: TableId,
        rows: impl IntoIterator<Item = (&'r [u8], &'r DotSet)>,
        at: Millis,
    ) -> Result<(), StoreError> {
        let (mut keys, mut all) = (BTreeMap::<Bytes, DotSet>::new(), DotSet::default());
        for (stored, dots) in rows.into_iter().filter(|(_, dots)| !dots.is_empty()) {
            let dots = up_to_highest(dots);
            all.union_with(&dots);
            keys.entry(listed_key(table, &head_of(stored))).or_default().union_with(&dots);
        }
        if !keys.is_empty() && !self.widen(batch, &listed_dots_key(vnode), &all)? {
            // Earlier releases kept no list on disk.
            self.note_unlisted(batch, vnode, vnode.gc.agreed().dots())?;
        }
        for (key, dots) in keys {
            let (mut record, before) = (Listed { at, dots }, self.get(&key)?);
            before.iter().for_each(|before| record.dots.union_with(&before.dots));
            if before.as_ref() != Some(&record) {
                batch.put(self.0, key, record.to_bytes());
            }
        }
        Ok(())
    }

    /// Notes that unknown keys among these dots were collected, as on another replica.
    pub(crate) fn note_unlisted(
        self,
        batch: &mut WriteBatch,
        vnode: &Vnode,
        dots: &DotSet,
    ) -> Result<(), StoreError> {
        self.widen(batch, &unlisted_dots_key(vnode), dots).map(drop)
    }

    /// Notes that another replica had collected unknown keys by `now`.
    pub(crate) fn note_inherited(self, batch: &mut WriteBatch, vnode: &Vnode, now: Millis) {
        batch.put(self.0, inherited_key(vnode), records::number_to_bytes(now.0));
    }

    /// Whether the list may lack keys that have been collected since a time.
    pub(super) fn has_gap_since(self, vnode: &Vnode, since: Millis) -> Result<bool, StoreError> {
        let Some(bytes) = self.0.get_latest(&inherited_key(vnode))? else { return Ok(false) };
        Ok(records::number_from_bytes("copy time", &bytes).map_err(|it| corrupt(&it))? >= since.0)
    }

    /// Notes that `batch` removes a key with these dots from the list.
    pub(super) fn note_removed(
        self,
        batch: &mut WriteBatch,
        (vnode, table): (&Vnode, TableId),
        dots: &DotSet,
    ) -> Result<(), StoreError> {
        self.widen(batch, &removed_dots_key(vnode, table), dots).map(drop)
    }

    /// Judges a watcher of a table by the dots that it lacks. Call it under the vnode's lock.
    pub(super) fn missed(
        self,
        vnode: &Vnode,
        table: TableId,
        unseen: &DotSet,
    ) -> Result<Missed, StoreError> {
        if unseen.is_empty() {
            return Ok(Missed::Nothing);
        }
        let (agreed, listed) = (vnode.gc.agreed().dots(), self.dots(&listed_dots_key(vnode))?);
        if overlap(unseen, &self.dots(&unlisted_dots_key(vnode))?.unwrap_or_default())
            || listed.is_none() && overlap(unseen, agreed)
        {
            return Ok(Missed::Forgotten);
        }
        if !overlap(unseen, &listed.unwrap_or_default()) {
            return Ok(Missed::Nothing);
        }
        // A dot that arrived late is below the highest removed one, but is not agreed yet.
        let removed = self.dots(&removed_dots_key(vnode, table))?.unwrap_or_default();
        let is_removed = overlap(&unseen.intersection(&removed), agreed);
        Ok(if is_removed { Missed::Forgotten } else { Missed::Listed })
    }

    /// The listed keys that have rows in a range: the stored key of the first row, and the record.
    pub(super) fn scan(
        self,
        table: TableId,
        (start, end): KeyRange,
        snapshot: &Snapshot,
    ) -> impl Iterator<Item = Result<(Bytes, Listed), StoreError>> + use<> {
        let start = start.map(|stored| listed_key(table, &head_of(&stored)));
        let end = match end {
            Bound::Unbounded => Bound::Excluded(end_behind(&listed_key(table, b""))),
            end => end.map(|stored| listed_key(table, &stored)),
        };
        self.0.scan((start, end), snapshot).map(|stored| {
            let (key, value) = stored?;
            Ok((key.slice(HEAD_AT..), Listed::from_bytes(&value)?))
        })
    }

    pub(super) fn get(self, key: &[u8]) -> Result<Option<Listed>, StoreError> {
        self.0.get_latest(key)?.map(|bytes| Listed::from_bytes(&bytes)).transpose()
    }

    fn dots(self, key: &[u8]) -> Result<Option<DotSet>, StoreError> {
        let stored = self.0.get_latest(key)?;
        stored.map(|bytes| DotSet::from_bytes(&bytes).map_err(|it| corrupt(&it))).transpose()
    }

    /// Adds dots to a stored set, and returns whether that existed.
    fn widen(self, batch: &mut WriteBatch, key: &[u8], more: &DotSet) -> Result<bool, StoreError> {
        let stored = self.dots(key)?;
        let (existed, mut dots) = (stored.is_some(), stored.unwrap_or_default());
        if !more.is_subset(&dots) {
            dots.union_with(more);
            batch.put(self.0, key, dots.to_bytes());
        }
        Ok(existed)
    }
}

pub(super) fn listed_key(table: TableId, head: &[u8]) -> Bytes {
    [&[COLLECTED_KEY][..], &table.0.to_be_bytes(), head].concat().into()
}

fn listed_dots_key(vnode: &Vnode) -> [u8; 9] {
    records::collected_dots_key(vnode.id().0, vnode.id().1)
}

fn removed_dots_key(vnode: &Vnode, table: TableId) -> Vec<u8> {
    [&listed_dots_key(vnode)[..], &table.0.to_be_bytes()].concat()
}

fn inherited_key(vnode: &Vnode) -> Vec<u8> {
    [&listed_dots_key(vnode)[..], &[0]].concat()
}

fn unlisted_dots_key(vnode: &Vnode) -> [u8; 9] {
    records::copied_key(vnode.id().0, vnode.id().1)
}

/// The table of a listed key or of a set of removed dots.
pub(super) fn table_of(key: &[u8]) -> Option<TableId> {
    let id = key.get(if key.starts_with(&[COLLECTED_KEY]) { 1.. } else { 9.. })?;
    Some(TableId(u32::from_be_bytes(*id.first_chunk()?)))
}

fn corrupt(cause: &DecodeError) -> StoreError {
    StoreError::record("list of collected keys", cause)
}

/// Whether `other` has one of the dots of `counted`, which names no retired incarnation.
pub(super) fn overlap(counted: &DotSet, other: &DotSet) -> bool {
    counted.difference(other) != *counted
}

/// The stored key under which a row's changes are listed: that of its key's first row. The rows of a
/// table with sort keys are listed one by one.
fn head_of(stored: &[u8]) -> Bytes {
    let head = head_len(stored).filter(|at| Position::of_encoded(&stored[*at..]).is_none());
    Bytes::copy_from_slice(&stored[..head.unwrap_or(stored.len())])
}

/// Adds all lower counters of each actor.
pub(super) fn up_to_highest(dots: &DotSet) -> DotSet {
    let mut filled = dots.clone();
    for (actor, counters) in dots.actors() {
        filled.insert_counters(actor, &CounterSet::up_to(counters.highest()));
    }
    filled
}

#[cfg(test)]
mod tests {
    use meridian_crdt::{Actor, Dot};
    use meridian_types::{Incarnation, NodeId};

    use super::*;

    #[test]
    fn a_record_keeps_its_format_and_a_damaged_one_is_refused() {
        let dot = Dot::new(Actor { node: NodeId(1), incarnation: Incarnation(2) }, 1);
        let record = Listed { at: Millis(258), dots: DotSet::from_iter([dot]) };
        let bytes = [&[1, 0, 0, 0, 0, 0, 0, 1, 2][..], &record.dots.to_bytes()].concat();
        assert_eq!(record.to_bytes(), bytes);
        assert_eq!(Listed::from_bytes(&bytes).unwrap(), record);
        assert!((0..bytes.len()).all(|len| Listed::from_bytes(&bytes[..len]).is_err()));
        assert_eq!(listed_key(TableId(3), b"k"), b"\x16\0\0\0\x03k"[..]);
    }
}
