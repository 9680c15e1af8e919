//! Prefix filters, which let a scan within one prefix skip the SSTables that have no such key.
//!
//! A prefix is one more hash in the ordinary filter, in the partition of its first key. An SSTable
//! records the rule that it was written with, and is asked only about prefixes of that rule.

use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Keeps the hash of a prefix apart from that of an equal key; part of the format.
const SEED: u64 = 1;

/// Defines a key's prefix: it ends with the first `terminator` after `skip` bytes. Every key that
/// starts with a prefix therefore has that prefix.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PrefixRule {
    skip: u8,
    terminator: [u8; 2],
}

impl PrefixRule {
    /// Keys without the terminator have no prefix.
    #[must_use]
    pub const fn new(skip: u8, terminator: [u8; 2]) -> Self {
        Self { skip, terminator }
    }

    pub(crate) const fn encode(self) -> [u8; 3] {
        [self.skip, self.terminator[0], self.terminator[1]]
    }

    pub(crate) const fn decode([skip, first, second]: [u8; 3]) -> Self {
        Self::new(skip, [first, second])
    }

    pub(crate) fn prefix_of(self, key: &[u8]) -> Option<Prefix<'_>> {
        let skip = usize::from(self.skip);
        let at = key.get(skip..)?.windows(2).position(|pair| *pair == self.terminator)?;
        let bytes = &key[..skip + at + 2];
        Some(Prefix { rule: self, bytes, hash: xxh3_64_with_seed(bytes, SEED) })
    }
}

/// The prefix of some key.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Prefix<'a> {
    pub(crate) rule: PrefixRule,
    pub(crate) bytes: &'a [u8],
    pub(crate) hash: u64,
}

impl Prefix<'_> {
    /// Whether `key` is the lowest key above all that have this prefix.
    pub(crate) fn ends_before(&self, key: &[u8]) -> bool {
        self.bytes
            .split_last()
            .zip(key.split_last())
            .is_some_and(|(own, other)| own.1 == other.1 && own.0.checked_add(1) == Some(*other.0))
    }
}
