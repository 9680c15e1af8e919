//! Stretches the intervals of routine work while a node of a large cluster waits for a CPU.
//!
//! That work grows with the number of peers. At fixed intervals it can take all of a small machine,
//! and the timeouts that follow add more.

use std::sync::atomic::{AtomicU64, Ordering};

/// Each so many milliseconds of scheduling delay add one interval.
const DELAY_MS_PER_STEP: u64 = 4;

/// The stretch can grow by one for each so many nodes. Smaller clusters have little routine work.
const NODES_PER_STEP: u64 = 4;
const MIN_NODES: u64 = 16;

/// With each sample the stretch rises by at most so many half steps, or falls by one. A single late
/// timer therefore changes little.
const MAX_RISE: u64 = 6;

#[derive(Default)]
pub(crate) struct Pacing {
    half_steps: AtomicU64,
}

impl Pacing {
    /// The factor for routine intervals.
    pub(crate) fn stretch(&self) -> u64 {
        1 + self.half_steps.load(Ordering::Relaxed) / 2
    }

    /// Records how late a timer was. Returns whether the stretch has changed. Calls must not overlap.
    pub(crate) fn sample(&self, delay_ms: u64, nodes: usize) -> bool {
        let most = (nodes as u64).saturating_sub(MIN_NODES) / NODES_PER_STEP;
        let before = self.half_steps.load(Ordering::Relaxed);
        let wanted = 2 * most.min(delay_ms / DELAY_MS_PER_STEP);
        let after = wanted.clamp(before.saturating_sub(1), before + MAX_RISE);
        self.half_steps.store(after, Ordering::Relaxed);
        after / 2 != before / 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_starved_node_of_a_large_cluster_slows_down_and_it_recovers() {
        let pacing = Pacing::default();
        assert!(!pacing.sample(5_000, 19) && !pacing.sample(2, 100));
        for (delay_ms, samples, stretch) in
            [(5_000, 1, 4), (5_000, 20, 22), (1, 20, 12), (1, 30, 1)]
        {
            for _ in 0..samples {
                pacing.sample(delay_ms, 100);
            }
            assert_eq!(pacing.stretch(), stretch);
        }
    }
}
