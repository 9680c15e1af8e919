//! Decides what to collect in a table with sort keys.

use std::ops::Bound;

use bytes::Bytes;
use meridian_crdt::typed::items::{self, Deleted, Position, RangeTombstone, TrimLog};
use meridian_crdt::typed::{Reclaim, Rewrite, TOMBSTONE_EXPIRY};
use meridian_crdt::{DotSet, Entry, Liveness, Renewals, Row};
use meridian_lsm::Snapshot;
use meridian_types::ConflictPolicy;

use crate::error::StoreError;
use crate::gc::judgement::Judged;
use crate::tables::table::Table;

/// Judges the rows of partitions, in the order of a pass.
pub(super) struct ItemJudge<'a> {
    table: &'a Table,
    judged: &'a Judged,
    snapshot: &'a Snapshot,
    /// The stored key that the rows of the current partition start with.
    partition: Bytes,
    deleted: Deleted,
}

impl<'a> ItemJudge<'a> {
    pub(super) fn new(table: &'a Table, judged: &'a Judged, snapshot: &'a Snapshot) -> Self {
        Self { table, judged, snapshot, partition: Bytes::new(), deleted: Deleted::default() }
    }

    /// `clock` returns the vnode's dots, which include all those of the snapshot.
    pub(super) fn judge(
        &mut self,
        position: Position<'_>,
        (stored, row): (&Bytes, &Row),
        clock: impl Fn() -> DotSet,
    ) -> Result<Reclaim, StoreError> {
        if self.partition.is_empty() || !stored.starts_with(&self.partition) {
            self.partition = stored.slice(..stored.len() - position.encoded().len());
            let first = self.stored(&Position::Deleted.encoded());
            let deleted = Deleted::of(&self.table.row_at(&first, self.snapshot)?);
            self.deleted = deleted.map_err(self.table.undecodable(&first))?;
        }
        match position {
            Position::Item(policy, sort_key) => Ok(self.item(policy, sort_key, row)),
            Position::Deleted if self.deleted.tombstones().is_empty() => Ok(Reclaim::Keep),
            Position::Deleted if self.judged.rewrites => self.range_tombstones(row, clock),
            Position::Deleted => Ok(Reclaim::Wait),
        }
    }

    fn stored(&self, subkey: &[u8]) -> Bytes {
        [&self.partition[..], subkey].concat().into()
    }

    /// Removes the values that no reader sees. The row must be stable, so that no write arrives that
    /// would have lost to one of them.
    fn item(&self, policy: ConflictPolicy, sort_key: &[u8], row: &Row) -> Reclaim {
        let (hidden, closed) =
            (self.deleted.at(sort_key), self.judged.closed.max(TOMBSTONE_EXPIRY));
        let hidden = items::hidden_in(row, &hidden);
        let (renewals, mut needed) = (Renewals::of(row), DotSet::default());
        for entry in items::visible(policy, row, &hidden, closed) {
            renewals.applying_to(entry).chain([entry.dot]).for_each(|dot| _ = needed.insert(dot));
        }
        // Renewals and fold records stay as long as their values.
        let is_dead = |entry: &&Entry| {
            entry.value.is_some() && !needed.contains(entry.describes_fold().unwrap_or(entry.dot))
        };
        let mut dead = row.entries().iter().filter(is_dead).peekable();
        if dead.peek().is_none() {
            Reclaim::Keep
        } else if !self.judged.horizon.covers(row) || row.has_split_fold(&hidden, closed) {
            Reclaim::Wait
        } else if Liveness::of_item(policy, closed).live(row).next().is_none() {
            Reclaim::Drop
        } else {
            // Verification would take the absence of a live entry for a loss.
            let is_sweep = dead.clone().all(|entry| hidden.contains(entry.dot));
            let rewrite = if is_sweep { Rewrite::sweeping } else { Rewrite::deleting };
            Reclaim::Rewrite(rewrite(dead.map(|entry| entry.dot).collect()))
        }
    }

    /// A range tombstone goes once every replica has the writes that replaced what it hides.
    fn range_tombstones(
        &self,
        row: &Row,
        clock: impl Fn() -> DotSet,
    ) -> Result<Reclaim, StoreError> {
        let (stable, mut left) = (self.judged.horizon.stable(), Deleted::default());
        for tombstone in self.deleted.tombstones() {
            match &tombstone.swept {
                Some(swept) if swept.is_subset(stable) => {}
                None if tombstone.cleared.is_subset(stable) && !self.hides_values(tombstone)? => {
                    left.add(RangeTombstone { swept: Some(clock()), ..tombstone.clone() });
                }
                _ => left.add(tombstone.clone()),
            }
        }
        let log = TrimLog::of(row).map_err(self.table.undecodable(&self.partition))?;
        Ok(match left == self.deleted {
            true => Reclaim::Wait,
            false => Reclaim::Rewrite(Rewrite::assigning(log.into_value(&left))),
        })
    }

    fn hides_values(&self, tombstone: &RangeTombstone) -> Result<bool, StoreError> {
        for policy in [ConflictPolicy::Siblings, ConflictPolicy::Lww] {
            let subkeys = items::subkeys(policy, &tombstone.range);
            let (start, end) = (self.stored(&subkeys.start), self.stored(&subkeys.end));
            let range = (Bound::Included(start), Bound::Excluded(end));
            for found in self.table.tree.scan(range, self.snapshot) {
                let (stored, value) = found.map_err(|it| self.table.failed(&self.partition, it))?;
                let row = self.table.decode(&stored, Some(value))?;
                let hidden = items::hidden_in(&row, &tombstone.cleared);
                if row.entries().iter().any(|it| it.value.is_some() && hidden.contains(it.dot))
                    || row.has_split_fold(&hidden, TOMBSTONE_EXPIRY)
                {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }
}
