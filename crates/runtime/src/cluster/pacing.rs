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

/// A sample adds at most so many steps, so a single late timer changes little.
const MAX_RISE: u64 = 2;

/// The samples in which it falls by one step. If that is quick, all nodes resume their work together.
const SAMPLES_PER_STEP: u64 = 8;

#[derive(Default)]
pub(crate) struct Pacing {
    level: AtomicU64,
}

impl Pacing {
    /// The factor for routine intervals.
    pub(crate) fn stretch(&self) -> u64 {
        1 + self.level.load(Ordering::Relaxed) / SAMPLES_PER_STEP
    }

    /// Records how late a timer was. Returns whether the stretch has changed. Calls must not overlap.
    pub(crate) fn sample(&self, delay_ms: u64, nodes: usize) -> bool {
        let most = (nodes as u64).saturating_sub(MIN_NODES) / NODES_PER_STEP;
        let before = self.level.load(Ordering::Relaxed);
        let wanted = SAMPLES_PER_STEP * most.min(delay_ms / DELAY_MS_PER_STEP);
        let after = wanted.clamp(before.saturating_sub(1), before + MAX_RISE * SAMPLES_PER_STEP);
        self.level.store(after, Ordering::Relaxed);
        after / SAMPLES_PER_STEP != before / SAMPLES_PER_STEP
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
            [(5_000, 1, 3), (5_000, 20, 22), (1, 80, 12), (1, 90, 1)]
        {
            for _ in 0..samples {
                pacing.sample(delay_ms, 100);
            }
            assert_eq!(pacing.stretch(), stretch);
        }
    }
}
