//! `DBSIZE`: counts the keys of a small table and extrapolates from a sample of a large one.

use bytes::Bytes;
use meridian_service::{Outcome, Request};

use super::asking::Asking;
use super::error::CommandError;
use super::key_scan::{KeyScan, Scope};

/// A table with at most this many keys is counted exactly.
const EXACT_KEYS: u128 = 5_000;

/// The scan stops after this many keys, or after this many pages of mostly deleted rows.
const SAMPLE_KEYS: u128 = 10_000;
const SAMPLE_PAGES: usize = 100;

/// The keys per page.
pub(super) const PAGE_KEYS: usize = 1_000;

/// The number of ring positions, and of those in one hash slot.
const RING: u128 = 1 << 64;
const SLOT: u128 = RING >> 14;

/// The progress of a count. Keys are spread evenly over the ring, except that hash tags gather many
/// in one slot.
#[derive(Debug, Default)]
struct Sample {
    /// The number of keys before `position`, including estimated ones.
    keys: u128,
    scanned: u128,
    position: u128,
}

impl Sample {
    /// Adds a page that ends at `next`. If it estimates the rest of a crowded slot, it returns the
    /// position after that slot.
    fn add(&mut self, keys: u128, next: u128) -> Option<u128> {
        let start = std::mem::replace(&mut self.position, next);
        self.keys += keys;
        self.scanned += keys;
        if self.scanned <= EXACT_KEYS || start / SLOT != next / SLOT || next <= start {
            return None;
        }
        self.position = (next / SLOT + 1) * SLOT;
        self.keys += keys * (self.position - next) / (next - start);
        Some(self.position)
    }

    fn estimate(&self) -> u128 {
        self.keys.saturating_mul(RING) / self.position.max(1)
    }
}

impl Asking<'_> {
    /// Counts the keys that `scan` would return.
    pub(super) async fn count_keys(&self, scan: KeyScan) -> Result<i64, CommandError> {
        let (scope, mut scan) = (Scope::of(self, &scan), scan.request);
        // The sample covers the whole ring. `shown` is the scope's part of its keys.
        let (mut sample, mut shown) = (Sample::default(), 0);
        for _ in 0..SAMPLE_PAGES {
            let Outcome::Page(page) = self.call(Request::Scan(scan.clone())).await? else {
                return Err(CommandError::OtherOutcome);
            };
            let (keys, before) = (page.rows.len() as u128, sample.keys);
            let in_scope = page.rows.iter().filter(|row| scope.contains(&row.key)).count() as u128;
            let Some(next) = page.next.as_ref().and_then(|cursor| cursor.first_chunk()) else {
                (sample.keys, sample.position) = (sample.keys + keys, RING);
                shown += in_scope;
                break;
            };
            let skipped_to = sample.add(keys, u64::from_be_bytes(*next).into());
            shown += (sample.keys - before) * in_scope / keys.max(1);
            scan.cursor = match skipped_to {
                None => page.next,
                Some(RING) => break,
                Some(position) => Some(Bytes::copy_from_slice(&position.to_be_bytes()[8..])),
            };
            if sample.scanned >= SAMPLE_KEYS {
                break;
            }
        }
        let unseen = scope.share_of(sample.estimate().saturating_sub(sample.keys));
        Ok(i64::try_from(shown + unseen).unwrap_or(i64::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_evenly_filled_ring_is_extrapolated() {
        let mut sample = Sample::default();
        (1..=10).for_each(|page| assert_eq!(sample.add(1_000, page * (RING >> 10)), None));
        assert_eq!(sample.estimate(), 1_024_000);
    }

    #[test]
    fn a_crowded_slot_does_not_stand_for_the_whole_ring() {
        let mut sample = Sample::default();
        let skips = (1..=6).map(|page| sample.add(1_000, 7 * SLOT + page * (SLOT >> 6)));
        assert_eq!(skips.collect::<Vec<_>>(), [None, None, None, None, None, Some(8 * SLOT)]);
        assert_eq!(sample.keys, 64_000);
    }
}
