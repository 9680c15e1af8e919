//! Finds the changes of a table with sort keys that no item's own row shows.

use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Included};

use bytes::Bytes;
use meridian_crdt::typed::TOMBSTONE_EXPIRY;
use meridian_crdt::typed::items::{self, Deleted, Position, SortRange};
use meridian_crdt::{DotSet, Entry, Row, VnodeClock};
use meridian_lsm::Snapshot;
use meridian_types::ConflictPolicy;

use super::changes::{PAGE_KEYS, PAGE_ROWS};
use crate::error::StoreError;
use crate::format::key::{self, end_behind, head_len};
use crate::tables::table::Table;

/// A backup reads a partition with fewer rows as one page, and so sees no part of a batch.
const WHOLE_ROWS: usize = 2_048;

/// The stored key of a row's partition and the row's place there, if its table has sort keys.
pub(super) fn position_of(stored: &[u8]) -> Option<(&[u8], Position<'_>)> {
    let (partition, subkey) = stored.split_at(head_len(stored)?);
    Some((partition, Position::of_encoded(subkey)?))
}

/// Reads partitions in the order of a page.
pub(super) struct Partitions<'a> {
    table: &'a Table,
    snapshot: &'a Snapshot,
    /// The stored key of the current partition, its first row, and that row's content.
    current: Bytes,
    first: Row,
    deleted: Deleted,
    is_small: Option<bool>,
}

impl<'a> Partitions<'a> {
    pub(super) fn new(table: &'a Table, snapshot: &'a Snapshot) -> Self {
        let (current, first, deleted) = Default::default();
        Self { table, snapshot, current, first, deleted, is_small: None }
    }

    fn go_to(&mut self, partition: &[u8]) -> Result<(), StoreError> {
        if self.current != partition {
            (self.current, self.is_small) = (Bytes::copy_from_slice(partition), None);
            let stored = self.stored(&Position::Deleted.encoded());
            self.first = self.table.row_at(&stored, self.snapshot)?;
            self.deleted = Deleted::of(&self.first).map_err(self.table.undecodable(&stored))?;
        }
        Ok(())
    }

    fn stored(&self, subkey: &[u8]) -> Bytes {
        [&self.current[..], subkey].concat().into()
    }

    /// Whether a row of any table has a value that was not deleted. It may have expired.
    pub(super) fn has_value(&mut self, stored: &[u8], row: &Row) -> Result<bool, StoreError> {
        let Some((partition, Position::Item(policy, sort_key))) = position_of(stored) else {
            return Ok(row.entries().iter().any(|entry| entry.value.is_some()));
        };
        self.go_to(partition)?;
        let hidden = self.deleted.at(sort_key);
        Ok(items::visible(policy, row, &hidden, TOMBSTONE_EXPIRY).next().is_some())
    }

    /// Adds to a page's rows the items that unseen range tombstones hide. Returns where the page must
    /// end, which can be before `next`.
    pub(super) fn add_hidden(
        &mut self,
        rows: &mut BTreeSet<Bytes>,
        (policy, seen): (ConflictPolicy, &VnodeClock),
        (from, next): (&Bytes, Option<Bytes>),
    ) -> Result<Option<Bytes>, StoreError> {
        let resumed = head_len(from).map(|length| &from[..length]);
        let begun =
            rows.iter().filter_map(|it| position_of(it)).filter(|it| it.1 == Position::Deleted);
        let partitions = resumed.into_iter().chain(begun.map(|it| it.0));
        let (mut examined, mut added) = (0, 0);
        for partition in BTreeSet::from_iter(partitions.map(Bytes::copy_from_slice)) {
            self.go_to(&partition)?;
            if self.first.entries().iter().all(|entry| seen.contains(entry.dot)) {
                continue;
            }
            for part in self.deleted.divide(&SortRange::default()) {
                let (hidden, subkeys) =
                    (self.deleted.at(&part.start), items::subkeys(policy, &part));
                let start = self.stored(&subkeys.start).max(from.clone());
                let end = next.iter().cloned().fold(self.stored(&subkeys.end), Ord::min);
                if start >= end || hidden == DotSet::default() {
                    continue;
                }
                for found in self.table.tree.scan((Included(start), Excluded(end)), self.snapshot) {
                    let (stored, value) = found.map_err(|it| self.table.failed(&partition, it))?;
                    if examined >= PAGE_ROWS || added >= PAGE_KEYS {
                        rows.retain(|row| *row < stored);
                        return Ok(Some(stored));
                    }
                    examined += 1;
                    let is_hidden = |it: &Entry| it.value.is_some() && hidden.contains(it.dot);
                    if self.table.decode(&stored, Some(value))?.entries().iter().any(is_hidden) {
                        added += 1;
                        rows.insert(stored);
                    }
                }
            }
        }
        Ok(next)
    }

    /// The name under which a changed row is listed, if any. A backup gets that of the whole
    /// partition if it is small, or if its range tombstones have changed.
    pub(super) fn name_of(
        &mut self,
        stored: &Bytes,
        is_backup: bool,
    ) -> Result<Option<Bytes>, StoreError> {
        let listed = match position_of(stored) {
            Some((partition, position))
                if is_backup && (position == Position::Deleted || self.is_small(partition)?) =>
            {
                stored.slice_ref(partition)
            }
            Some((_, Position::Item(..))) => stored.clone(),
            _ => return Ok(None),
        };
        Ok(Some(key::decode_name(&listed).map_err(self.table.undecodable(stored))?.key))
    }

    fn is_small(&mut self, partition: &[u8]) -> Result<bool, StoreError> {
        self.go_to(partition)?;
        Ok(*self.is_small.get_or_insert_with(|| {
            let range = (Included(self.current.clone()), Excluded(end_behind(partition)));
            self.table.tree.scan(range, self.snapshot).nth(WHOLE_ROWS - 1).is_none()
        }))
    }
}
