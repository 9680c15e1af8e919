//! SplitMix64 (Steele, Lea and Flood, 2014), a seeded generator. It is not cryptographic.
//!
//! INVARIANT: no method changes its results or the number of values that it consumes. Vnode layouts
//! and pinned simulator seeds depend on the exact sequences.

/// The increment of the state: 2^64 divided by the golden ratio.
const GAMMA: u64 = 0x9e37_79b9_7f4a_7c15;

/// The SplitMix64 finalizer: a bijection that spreads each input bit over the whole output.
#[inline]
#[must_use]
pub const fn mix(value: u64) -> u64 {
    let value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ (value >> 31)
}

/// The `n`th output for seed 0, counted from 1, for callers that have a counter and no generator.
#[inline]
#[must_use]
pub const fn nth(n: u64) -> u64 {
    mix(n.wrapping_mul(GAMMA))
}

/// A generator whose sequence depends only on its seed.
///
/// The bounded methods have a bias of at most `bound / 2^64`.
#[derive(Clone, Debug)]
pub struct SplitMix64(u64);

impl SplitMix64 {
    /// Starts the sequence of `seed`.
    #[must_use]
    pub const fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// Returns the next 64 bits.
    #[inline]
    pub const fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(GAMMA);
        mix(self.0)
    }

    /// Returns a number in `0..bound`, reduced by remainder, or 0 if `bound` is 0.
    #[inline]
    pub fn below(&mut self, bound: u64) -> u64 {
        self.next_u64() % bound.max(1)
    }

    /// Like [`Self::below`], for a length.
    #[inline]
    pub fn index(&mut self, len: usize) -> usize {
        usize::try_from(self.below(len as u64)).unwrap_or_default()
    }

    /// Returns a number in `0..=max`. It consumes no value if `max` is 0.
    pub fn up_to(&mut self, max: u64) -> u64 {
        match max {
            0 => 0,
            u64::MAX => self.next_u64(),
            _ => self.below(max + 1),
        }
    }

    /// Returns a number in `0..bound`, reduced by multiplication, or 0 if `bound` is 0.
    ///
    /// It needs no division, and its results differ from those of [`Self::below`].
    #[inline]
    pub fn scaled_below(&mut self, bound: u64) -> u64 {
        let product = u128::from(self.next_u64()) * u128::from(bound);
        u64::try_from(product >> 64).unwrap_or_default()
    }

    /// Like [`Self::scaled_below`], for a length.
    #[inline]
    pub fn scaled_index(&mut self, len: usize) -> usize {
        usize::try_from(self.scaled_below(len as u64)).unwrap_or_default()
    }

    /// Shuffles `items` (Fisher-Yates).
    pub fn shuffle<T>(&mut self, items: &mut [T]) {
        for last in (1..items.len()).rev() {
            items.swap(last, self.scaled_index(last + 1));
        }
    }

    /// Removes and returns up to `count` items of `from`, chosen uniformly.
    pub fn draw<T>(&mut self, from: &mut Vec<T>, count: usize) -> Vec<T> {
        let count = count.min(from.len());
        (0..count).map(|_| from.swap_remove(self.index(from.len()))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first outputs of the reference implementation for seed 0.
    const REFERENCE: [u64; 3] =
        [0xe220_a839_7b1d_cdaf, 0x6e78_9e6a_a1b9_65f4, 0x06c4_5d18_8009_454f];

    #[test]
    fn outputs_match_the_reference_implementation() {
        let mut random = SplitMix64::new(0);
        assert_eq!([(); 3].map(|()| random.next_u64()), REFERENCE);
        assert_eq!([1, 2, 3].map(nth), REFERENCE);
    }

    #[test]
    fn reductions_keep_their_results() {
        let random = || SplitMix64::new(0);
        assert_eq!(random().below(1_000), 535);
        assert_eq!(random().index(1_000), 535);
        assert_eq!(random().up_to(999), 535);
        assert_eq!(random().up_to(u64::MAX), REFERENCE[0]);
        assert_eq!(random().scaled_below(1_000), 883);
        assert_eq!(random().scaled_index(1_000), 883);
        let mut items = [0, 1, 2, 3];
        random().shuffle(&mut items);
        assert_eq!(items, [2, 0, 1, 3]);
        assert_eq!(random().draw(&mut vec![0, 1, 2, 3], 2), [3, 0]);
    }

    #[test]
    fn only_up_to_consumes_nothing_for_zero() {
        let mut random = SplitMix64::new(0);
        assert_eq!([random.up_to(0), random.below(0), random.scaled_below(0)], [0; 3]);
        assert_eq!(random.next_u64(), REFERENCE[2]);
    }

    #[test]
    fn draws_are_uniform_and_without_replacement() {
        let mut random = SplitMix64::new(1);
        let mut drawn = [0; 10];
        for _ in 0..10_000 {
            let mut all: Vec<usize> = (0..10).collect();
            let some = random.draw(&mut all, 3);
            assert_eq!(some.len(), 3);
            for one in some {
                assert!(!all.contains(&one));
                drawn[one] += 1;
            }
        }
        assert!(drawn.iter().all(|times| (2_800..3_200).contains(times)), "{drawn:?}");
        assert_eq!(random.draw(&mut vec![7], 3), [7]);
    }
}
