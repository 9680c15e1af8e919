//! How many hints each peer may have in flight to this node.
//!
//! Hints use their own connections but the same disk as requests. A node that throttles its own
//! writers therefore asks its peers to slow down hint delivery, and to pause it before requests
//! must wait.

use std::sync::atomic::{AtomicU32, Ordering};

use meridian_node::limits::HINT_WINDOW;
use meridian_types::Millis;

use super::Load;
use super::shares::Work;

/// The write stall, in thousandths, at which hint delivery pauses, which leaves the rest to
/// requests.
const PAUSE_PERMILLE: u64 = 800;

/// The credit in force.
pub(crate) struct HintCredit(AtomicU32);

impl Default for HintCredit {
    fn default() -> Self {
        Self(AtomicU32::new(credit(0, 0)))
    }
}

impl HintCredit {
    pub(crate) fn get(&self) -> u32 {
        self.0.load(Ordering::Relaxed)
    }

    /// Updates the credit from the engine's write stall and the fill of the request table, both in
    /// thousandths.
    pub(crate) fn follow(&self, stall_permille: u64, in_flight_permille: u64) {
        self.0.store(credit(stall_permille, in_flight_permille), Ordering::Relaxed);
    }
}

fn credit(stall_permille: u64, in_flight_permille: u64) -> u32 {
    let load = stall_permille.max(in_flight_permille);
    if load >= PAUSE_PERMILLE {
        return 0;
    }
    let whole = u32::try_from(HINT_WINDOW).unwrap_or(u32::MAX);
    let left = u32::try_from(PAUSE_PERMILLE - load).unwrap_or(0);
    let all = u32::try_from(PAUSE_PERMILLE).unwrap_or(u32::MAX);
    (whole * left / all).max(1)
}

impl Load {
    /// Grants no hint credit until a monotonic time.
    pub(crate) fn pause_hints_until(&self, until: Millis) {
        self.hints_paused_until.store(until.0, Ordering::Relaxed);
    }

    /// How many hints the sender may have in flight after this one. Zero pauses it: hints have used
    /// their share, or anti-entropy is pulling the same writes.
    pub(crate) fn credit_after(&self, bytes: u64) -> u32 {
        if self.env.now().0 < self.hints_paused_until.load(Ordering::Relaxed) {
            return 0;
        }
        match self.shares.take(Work::Hints, bytes, self.env.now()) {
            0 => self.hint_credit.get(),
            _ => 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_idle_node_bears_a_window_and_a_stalled_one_nothing() {
        let bears = HintCredit::default();
        assert_eq!(bears.get() as usize, HINT_WINDOW);
        let mut before = bears.get();
        for load in (0..=1000).step_by(50) {
            bears.follow(load, 0);
            assert!(bears.get() <= before, "more load, more hints at {load}");
            before = bears.get();
            let stalled = bears.get();
            bears.follow(0, load);
            assert_eq!(bears.get(), stalled, "whichever is fuller");
        }
        assert_eq!(before, 0);
        bears.follow(PAUSE_PERMILLE - 1, 0);
        assert_eq!(bears.get(), 1);
    }
}
