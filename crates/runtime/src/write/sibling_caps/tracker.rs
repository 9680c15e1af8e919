//! The caps on a key's siblings, and which writes are checked against them.
//!
//! A write with a missing or stale context adds a sibling. Reading the row for every write would
//! be expensive, so a node checks one in [`LOOK_EVERY`] writes, every large write, and every write
//! to a key that it last found full. Replication and repair are never refused.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};

use meridian_types::murmur3;

use crate::env::{STRIPES, Striped};
use crate::replica::Siblings;

/// Values of at least this size are always checked.
const LARGE_VALUE_BYTES: usize = 64 << 10;

/// Keys whose pending ANY writes are counted. Beyond that, the lowest hash is evicted.
const MAX_PENDING_KEYS: usize = 65_536;

/// One in so many writes is checked.
const LOOK_EVERY: u128 = 16;

/// A check reads the whole row and a fold rewrites it, so a lattice skips one sampled check for each
/// so many bytes. The limit keeps the writes in between well below the cap.
const BYTES_PER_SKIP: usize = 128 << 10;
const MAX_SKIPS: usize = 13;

/// Larger writes skip no check, because a few hundred of them fill a row.
const MAX_SKIPPED_BYTES: usize = 4 << 10;

/// The number of keys at a cap that are remembered. Beyond it, those with the lowest hashes are
/// forgotten and found again later.
const REMEMBERED: usize = 1_024;

/// The keys that this node found at a cap.
#[derive(Debug, Default)]
pub(crate) struct SiblingTracker {
    writes: AtomicU64,
    /// The number of `keys`. It is usually zero, and then no write needs their lock.
    crowded: AtomicU64,
    // By a hash of table and key. INVARIANT: at most `REMEMBERED`.
    keys: Striped<BTreeSet<u128>>,
    /// The sampled checks that large rows still skip. INVARIANT: at most `REMEMBERED`, none zero.
    skips: Striped<BTreeMap<u128, usize>>,
    /// ANY writes accepted since this node last had none to deliver, by the same hash.
    pending: Striped<BTreeMap<u128, Siblings>>,
}

impl SiblingTracker {
    /// Whether a write of `bytes` to the key with this hash must read its row.
    pub(crate) fn needs_check(&self, bytes: usize, hash: impl Fn() -> u128) -> bool {
        let turn = self.writes.fetch_add(1, Ordering::Relaxed);
        // The counter is hashed. Otherwise a client that writes sixteen keys in turn would always
        // have the same one checked.
        let chosen = murmur3::x64_128(&turn.to_le_bytes()).is_multiple_of(LOOK_EVERY);
        chosen && (bytes > MAX_SKIPPED_BYTES || !self.skip(hash()))
            || bytes >= LARGE_VALUE_BYTES
            || self.crowded.load(Ordering::Relaxed) > 0 && self.is_crowded(hash())
    }

    fn is_crowded(&self, hash: u128) -> bool {
        self.keys.lock(hash).contains(&hash)
    }

    fn skip(&self, hash: u128) -> bool {
        let mut skips = self.skips.lock(hash);
        let Some(left) = skips.remove(&hash) else { return false };
        skips.extend((left > 1).then(|| (hash, left - 1)));
        true
    }

    /// Postpones the next sampled check of a lattice by the size of its row.
    pub(crate) fn rest(&self, hash: u128, row_bytes: usize) {
        if row_bytes >= BYTES_PER_SKIP {
            let mut skips = self.skips.lock(hash);
            if skips.len() == REMEMBERED / STRIPES {
                skips.clear();
            }
            skips.insert(hash, (row_bytes / BYTES_PER_SKIP).min(MAX_SKIPS));
        }
    }

    /// Counts one more pending write, unless the key's pending writes have reached a cap.
    pub(crate) fn add_pending(&self, hash: u128, bytes: usize) -> Result<(), Siblings> {
        let mut pending = self.pending.lock(hash);
        let before = pending.get(&hash).copied().unwrap_or_default();
        if !before.has_room_for(bytes) {
            return Err(before);
        }
        if before.count == 0 && pending.len() >= MAX_PENDING_KEYS / STRIPES {
            pending.pop_first();
        }
        pending.insert(hash, Siblings { count: before.count + 1, bytes: before.bytes + bytes });
        Ok(())
    }

    pub(crate) fn clear_pending(&self) {
        self.pending.each().for_each(|mut pending| pending.clear());
    }

    /// Records the result of a check.
    pub(crate) fn looked(&self, name: u128, is_crowded: bool) {
        if !is_crowded && self.crowded.load(Ordering::Relaxed) == 0 {
            return;
        }
        let mut keys = self.keys.lock(name);
        if !is_crowded {
            self.crowded.fetch_sub(keys.remove(&name).into(), Ordering::Relaxed);
        } else if keys.insert(name) {
            if keys.len() > REMEMBERED / STRIPES {
                keys.pop_first();
            } else {
                self.crowded.fetch_add(1, Ordering::Relaxed);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_that_was_found_crowded_is_looked_at_until_it_is_not() {
        let crowded = SiblingTracker::default();
        let looks = |name| (0..1_600).filter(|_| crowded.needs_check(1, || name)).count();
        assert!((50..200).contains(&looks(7)), "about one in sixteen");
        crowded.looked(7, true);
        assert_eq!(looks(7), 1_600);
        assert!(looks(8) < 200, "others are not");
        crowded.looked(7, false);
        assert!(looks(7) < 200);
    }

    #[test]
    fn a_large_row_skips_some_checks_of_small_writes() {
        let checks = |row_bytes, value_bytes| {
            let tracker = SiblingTracker::default();
            tracker.rest(7, row_bytes);
            (0..1_600).filter(|_| tracker.needs_check(value_bytes, || 7)).count()
        };
        assert_eq!(checks(0, 1) - checks(3 * BYTES_PER_SKIP, 1), 3);
        assert_eq!(checks(0, 1) - checks(usize::MAX, 1), MAX_SKIPS);
        assert_eq!(checks(usize::MAX, 20_000), checks(0, 20_000));
    }

    #[test]
    fn remembers_so_many_and_no_more() {
        let crowded = SiblingTracker::default();
        (0..5_000).for_each(|name| crowded.looked(name, true));
        assert_eq!(crowded.keys.each().map(|keys| keys.len()).sum::<usize>(), REMEMBERED);
    }
}
