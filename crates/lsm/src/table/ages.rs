//! The age of the newest entry in each part of an SSTable, so that a search for recent writes skips
//! the other parts (ADR 0114). An age counts back from the table's highest sequence number.
//!
//! INVARIANT: ages are rounded down, so a block may be read in vain, but is never skipped wrongly.

use std::num::NonZeroUsize;

use crate::coding::{Decoder, Malformed, put_varint};
use crate::key::Seqno;

/// The ages stay in memory, so the blocks of a large table share them.
const MAX_GROUPS: usize = 2048;

/// An age in one byte. It loses less than an eighth, and keeps the order of ages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Age(u8);

impl Age {
    pub(crate) const MAX: Self = Self(u8::MAX);

    pub(crate) fn of(writes: u64) -> Self {
        let shift = (writes | 8).ilog2() - 3;
        u8::try_from(u64::from(8 * shift) + (writes >> shift)).map_or(Self::MAX, Self)
    }
}

/// One age for each group of consecutive data blocks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BlockAges {
    group_blocks: NonZeroUsize,
    ages: Box<[Age]>,
}

impl BlockAges {
    /// From the highest sequence number of each block. `None` if no search could skip one.
    pub(crate) fn of(newest: &[Seqno]) -> Option<Self> {
        let top = *newest.iter().max()?;
        let group_blocks = NonZeroUsize::new(newest.len().div_ceil(MAX_GROUPS))?;
        let groups = newest.chunks(group_blocks.get()).filter_map(|group| group.iter().max());
        let ages: Box<[Age]> = groups.map(|seqno| Age::of(top - seqno)).collect();
        ages.iter().any(|age| age.0 > 0).then_some(Self { group_blocks, ages })
    }

    /// The first block from `from` on that may have an entry of at most this age. It can lie past
    /// the table's end.
    pub(crate) fn next_within(&self, from: usize, max_age: Age) -> usize {
        let first = from / self.group_blocks;
        let older = self.ages.iter().skip(first).take_while(|age| **age > max_age).count();
        from.max((first + older).saturating_mul(self.group_blocks.get()))
    }

    /// Bytes in memory.
    pub(crate) fn bytes(&self) -> usize {
        self.ages.len()
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_varint(&mut out, self.group_blocks.get() as u64);
        out.extend(self.ages.iter().map(|age| age.0));
        out
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut decoder = Decoder::new(bytes);
        let group_blocks = NonZeroUsize::new(decoder.varint_len()?).ok_or(Malformed)?;
        let ages = decoder.take(decoder.remaining())?.iter().copied().map(Age).collect();
        Ok(Self { group_blocks, ages })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn golden_bytes() {
        let ages = BlockAges::of(&[1_000, 985, 983, 0]).unwrap();
        assert_eq!(ages.encode(), [1, 0, 15, 16, 63]);
        assert_eq!(BlockAges::decode(&ages.encode()), Ok(ages));
        assert_eq!(BlockAges::decode(&[0, 1]), Err(Malformed));
        assert_eq!((BlockAges::of(&[7, 7]), Age::of(u64::MAX)), (None, Age::MAX));
    }

    #[test]
    fn a_large_table_has_a_bounded_number_of_groups() {
        let mut newest = vec![1; 10_001];
        (newest[4_002], newest[10_000]) = (900, 1_000);
        let ages = BlockAges::of(&newest).unwrap();
        assert!(ages.bytes() <= MAX_GROUPS);
        let next = |from| ages.next_within(from, Age::of(100));
        assert_eq!([0, 4_003, 4_005].map(next), [4_000, 4_003, 10_000]);
    }

    proptest! {
        #[test]
        fn rounding_keeps_the_order_and_loses_at_most_an_eighth(
            bits in 0..64_u32,
            a: u64,
            b: u64,
        ) {
            let (young, old) = (a.min(b) >> bits, a.max(b) >> bits);
            prop_assert!(Age::of(young) <= Age::of(old));
            let is_equal = Age::of(young) == Age::of(old) && Age::of(old) < Age::MAX;
            prop_assert!(!is_equal || old - young <= young / 8);
        }
    }
}
