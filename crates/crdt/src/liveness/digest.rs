//! Digests of what every replica must store, which verification compares.

use xxhash_rust::xxh3::xxh3_128;

use super::Liveness;
use crate::Row;

impl Liveness {
    /// A digest of a row's live values and of the entries that decide how long they last; `None`
    /// without a live value. It is computed like [`Row::digest`].
    #[must_use]
    pub fn digest(&self, row: &Row) -> Option<u128> {
        let deciding = self.deciding(row, self.live(row));
        let others = row.entries().iter().filter(|entry| deciding.contains(entry.dot));
        let entries = self.live(row).chain(others);
        entries.fold(None, |before, entry| Some(entry.digest_after(before.unwrap_or(0))))
    }
}

/// A digest over the live rows of a range, in its order: equal ranges have equal digests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RangeDigest(u128);

impl RangeDigest {
    /// Adds the next row: its table, its key and its digest.
    pub fn add(&mut self, table: u32, key: &[u8], row: u128) {
        let mut fields = [0; 52];
        fields[..4].copy_from_slice(&table.to_be_bytes());
        fields[4..20].copy_from_slice(&xxh3_128(key).to_be_bytes());
        fields[20..36].copy_from_slice(&row.to_be_bytes());
        fields[36..].copy_from_slice(&self.0.to_be_bytes());
        self.0 = xxh3_128(&fields);
    }

    /// The digest of what was added.
    #[must_use]
    pub const fn get(self) -> u128 {
        self.0
    }
}
