//! How long the hints for a replica in another datacenter wait for a pull.

use meridian_node::limits::HINT_BACKOFF_MS;
use meridian_store::HintId;
use meridian_types::Millis;

/// If no pull brings the oldest hint's write for this long, the hints are sent.
const WAIT_MS: u64 = 300_000;

/// A longer time without a question means that the link was down, or that all hints were delivered.
const RESET_MS: u64 = 2 * HINT_BACKOFF_MS.1;

/// The wait of one replica's hints.
#[derive(Default)]
pub(crate) struct PullWait {
    oldest: Option<HintId>,
    since: Millis,
    asked: Millis,
}

impl PullWait {
    /// Whether the hints still wait, given the oldest whose write the replica lacks.
    pub(super) fn continues(&mut self, oldest: HintId, now: Millis) -> bool {
        let has_moved = self.oldest.replace(oldest) != Some(oldest);
        if now.since(self.asked) > RESET_MS || has_moved && self.is_waiting() {
            self.since = now;
        }
        self.asked = now;
        self.is_waiting()
    }

    fn is_waiting(&self) -> bool {
        self.asked.since(self.since) < WAIT_MS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hints_wait_while_pulls_advance_and_are_all_sent_once_those_stall() {
        let mut wait = PullWait::default();
        let mut at = |minute: u64, id| wait.continues(HintId(id), Millis(minute * 60_000));
        assert!((0..10).all(|minute| at(minute, minute)));
        assert!((10..14).all(|minute| at(minute, 9)));
        assert_eq!([at(14, 9), at(14, 10), at(15, 11), at(20, 12)], [false, false, false, true]);
    }
}
