//! Randomness from a seed, so that nodes that start together do not act together.

use meridian_base::random::SplitMix64;

/// Spreads timers around their nominal interval.
#[derive(Clone, Debug)]
pub(crate) struct Jitter(SplitMix64);

impl Jitter {
    pub(crate) fn new(seed: u64) -> Self {
        Self(SplitMix64::new(seed))
    }

    /// A number from three quarters of `middle` to five quarters of it.
    pub(crate) fn around(&mut self, middle: u64) -> u64 {
        let spread = middle / 2;
        middle - spread / 2 + self.0.below(spread + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stays_around_the_middle_and_repeats_with_the_seed() {
        let (mut a, mut b) = (Jitter::new(7), Jitter::new(7));
        for _ in 0..1_000 {
            let value = a.around(1_000);
            assert!((750..=1_250).contains(&value), "{value}");
            assert_eq!(value, b.around(1_000));
        }
        assert_eq!(a.around(0), 0);
        assert_eq!(a.around(1), 1);
    }
}
