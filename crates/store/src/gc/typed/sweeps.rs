//! Finds the rows that a clear, an expired key or a range tombstone hides. They have no due entries
//! of their own, so that deleting a large collection stays one write.

use std::ops::Range;

use bytes::Bytes;
use meridian_crdt::typed::items::{self, Deleted, Position};
use meridian_crdt::{ConflictPolicy, Row};
use meridian_types::Millis;

use super::TypedPass;
use crate::due::needs::deadlines;
use crate::error::StoreError;
use crate::format::due::{Due, Slot};
use crate::format::key::{end_behind, head_len, successor};
use crate::tables::skip_cleared::holds_range_tombstones;

/// The rows to visit for one due entry, besides its own.
pub(crate) struct Sweep {
    /// Stored keys, in the order of their starts.
    pub(crate) ranges: Vec<Range<Bytes>>,
    /// Whether no later pass has to repeat it.
    pub(crate) is_last: bool,
}

impl TypedPass<'_> {
    pub(crate) fn sweep_of(&self, due: &Due, row: &Row) -> Result<Sweep, StoreError> {
        let (stored, mut ranges) = (&due.stored, Vec::new());
        if !self.table.is_typed() || row.entries().is_empty() {
            return Ok(Sweep { ranges, is_last: true });
        }
        if holds_range_tombstones(stored) {
            return Ok(Sweep { ranges: self.deleted_items(stored, row)?, is_last: true });
        }
        // No write that is concurrent with a stable head is still to come.
        let is_stable = self.judged.reclaims && self.horizon().covers(row);
        let is_due = match due.slot {
            Slot::Sweep => row.entries().iter().any(|entry| self.judged.is_known(entry.dot)),
            Slot::Near(_) if head_len(stored) == Some(stored.len()) => {
                let (window, closed) = (due.slot.window(), self.judged.closed);
                let has_passed = |at: Millis| window.contains(&at) && at <= closed;
                if !deadlines(self.table, stored, row).into_iter().any(has_passed) {
                    return Ok(Sweep { ranges, is_last: true });
                }
                // What the head has yet to clear is swept after that.
                is_stable && !self.has_uncleared((stored, row), closed)?
            }
            _ => return Ok(Sweep { ranges, is_last: true }),
        };
        ranges.extend(is_due.then(|| successor(stored)..end_behind(stored)));
        Ok(Sweep { ranges, is_last: is_stable })
    }

    /// The items that stable range tombstones may still hide. One replica deletes them for all.
    fn deleted_items(&self, stored: &Bytes, row: &Row) -> Result<Vec<Range<Bytes>>, StoreError> {
        let deleted = Deleted::of(row).map_err(self.corrupt(stored))?;
        let partition = &stored[..stored.len() - Position::Deleted.encoded().len()];
        let whole = |subkey: &[u8]| Bytes::from([partition, subkey].concat());
        let mut ranges = Vec::new();
        for tombstone in deleted.tombstones().iter().filter(|_| self.judged.rewrites) {
            if tombstone.swept.is_none() && tombstone.cleared.is_subset(self.horizon().stable()) {
                for policy in [ConflictPolicy::Siblings, ConflictPolicy::Lww] {
                    let subkeys = items::subkeys(policy, &tombstone.range);
                    ranges.push(whole(&subkeys.start)..whole(&subkeys.end));
                }
            }
        }
        ranges.sort_by(|one, other| one.start.cmp(&other.start));
        Ok(ranges)
    }
}
