//! A Bloom filter of a memtable's keys. It replaces the search for an absent key, which is a cache
//! miss on most levels of the skip list, with one load.
//!
//! Relaxed accesses suffice: a key is added before its batch is published, and readers look only
//! for published batches.

use xxhash_rust::xxh3::xxh3_64;

use crate::sync::atomic::{AtomicU64, Ordering};

/// Four keys share a word, which gives about 1 % false positives.
const KEYS_PER_WORD: usize = 4;
/// The bits that a key sets in its word.
const PROBES: u32 = 4;

pub(super) struct KeyFilter(Box<[AtomicU64]>);

impl KeyFilter {
    /// A filter for about so many keys. More keys only cause more false positives.
    pub(super) fn new(keys: usize) -> Self {
        Self((0..=keys / KEYS_PER_WORD).map(|_| AtomicU64::new(0)).collect())
    }

    fn locate(&self, key: &[u8]) -> (&AtomicU64, u64) {
        let hash = xxh3_64(key);
        let word = usize::try_from((u128::from(hash) * self.0.len() as u128) >> 64).unwrap_or(0);
        (&self.0[word], (0..PROBES).fold(0, |bits, probe| bits | 1 << (hash >> (6 * probe) & 63)))
    }

    pub(super) fn add(&self, key: &[u8]) {
        let (word, bits) = self.locate(key);
        // The load keeps the cache line of a frequently written key shared.
        if word.load(Ordering::Relaxed) & bits != bits {
            word.fetch_or(bits, Ordering::Relaxed);
        }
    }

    pub(super) fn may_contain(&self, key: &[u8]) -> bool {
        let (word, bits) = self.locate(key);
        word.load(Ordering::Relaxed) & bits == bits
    }
}
