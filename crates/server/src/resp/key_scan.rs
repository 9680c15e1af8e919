//! The pages behind `SCAN`, `KEYS`, `RANDOMKEY` and `DBSIZE`. Redis Cluster clients ask every node
//! and join the replies, so on their port a node shows only the keys of its own slots.

use std::ops::RangeInclusive;

use bytes::Bytes;
use meridian_service::{Outcome, Request, Scan, ScanOutcome};
use meridian_types::Token;
use meridian_types::crc16::{SLOTS, slot};

use super::asking::Asking;
use super::error::CommandError;

/// A scan of a table's keys.
#[derive(Debug)]
pub(super) struct KeyScan {
    pub(super) request: Scan,
    /// Whether the client is connected to the cluster port.
    pub(super) in_cluster: bool,
}

/// The slots whose keys a scan shows.
#[derive(Debug)]
pub(super) struct Scope {
    /// In order.
    slots: Vec<RangeInclusive<u16>>,
    /// Whether the ring is ordered by slot, so that a scan can skip the others.
    is_ordered: bool,
}

impl Scope {
    pub(super) fn of(by: &Asking<'_>, scan: &KeyScan) -> Self {
        let all = Self { slots: vec![0..=SLOTS - 1], is_ordered: false };
        let (Asking::Service(caller), true) = (by, scan.in_cluster) else { return all };
        let own = caller.front.shards(&scan.request.table).into_iter().find(|shard| shard.is_own);
        // A node that is still announcing its port shows too many keys rather than too few.
        own.map_or(all, |own| Self {
            slots: own.slots,
            is_ordered: caller.front.slot_of(b"any").is_some(),
        })
    }

    /// The first of the scope's slots from this one on.
    fn next_slot(&self, from: u16) -> Option<u16> {
        let run = self.slots.get(self.slots.partition_point(|run| *run.end() < from))?;
        Some(from.max(*run.start()))
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        let slot = slot(key);
        self.next_slot(slot) == Some(slot)
    }

    /// The part of so many evenly spread keys that belongs to the scope.
    pub(super) fn share_of(&self, keys: u128) -> u128 {
        let slots: usize = self.slots.iter().map(ExactSizeIterator::len).sum();
        keys.saturating_mul(slots as u128) / u128::from(SLOTS)
    }

    /// Moves a cursor past the slots of other nodes; `None` if only those are left.
    fn skip(&self, cursor: Bytes) -> Option<Bytes> {
        let Some(position) = cursor.first_chunk().filter(|_| self.is_ordered) else {
            return Some(cursor);
        };
        let at = Token(u128::from(u64::from_be_bytes(*position)) << 64).slot();
        Some(match self.next_slot(at)? {
            next if next == at => cursor,
            next => Bytes::copy_from_slice(&Token::of_slot(next).high().to_be_bytes()),
        })
    }

    /// Reads a page, and keeps only the scope's keys.
    pub(super) async fn page(
        &self,
        by: &Asking<'_>,
        scan: &Scan,
    ) -> Result<ScanOutcome, CommandError> {
        let Outcome::Page(mut page) = by.call(Request::Scan(scan.clone())).await? else {
            return Err(CommandError::OtherOutcome);
        };
        page.rows.retain(|row| self.contains(&row.key));
        page.next = page.next.and_then(|cursor| self.skip(cursor));
        Ok(page)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_skips_the_slots_of_other_nodes() {
        let scope = Scope { slots: vec![4..=5, 9..=9], is_ordered: true };
        let cursor =
            |slot: u64, rest: u64| Bytes::from(((slot << 50) + rest).to_be_bytes().to_vec());
        assert_eq!(scope.skip(cursor(0, 7)), Some(cursor(4, 0)));
        assert_eq!(scope.skip(cursor(5, 7)), Some(cursor(5, 7)));
        assert_eq!(scope.skip(cursor(6, 0)), Some(cursor(9, 0)));
        assert_eq!(scope.skip(cursor(10, 0)), None);
        assert_eq!(scope.share_of(u128::from(SLOTS) * 10), 30);
        let unordered = Scope { is_ordered: false, ..scope };
        assert_eq!(unordered.skip(cursor(10, 0)), Some(cursor(10, 0)));
    }
}
