//! Notices that the process has not run. Messages wait in their sockets meanwhile, and then state
//! more remaining time than they have.

use meridian_types::Millis;
use parking_lot::Mutex;

pub(super) const TICK_MS: u64 = 500;

/// The last two ticks.
#[derive(Default)]
pub(super) struct Pauses(Mutex<Option<(Millis, Millis)>>);

impl Pauses {
    pub(super) fn tick(&self, now: Millis) {
        let mut ticks = self.0.lock();
        *ticks = Some((ticks.map_or(now, |(_, last)| last), now));
    }

    /// An upper bound for the length of a pause that has ended within the last tick.
    pub(super) fn recent_ms(&self, now: Millis) -> Option<u64> {
        let (before, last) = (*self.0.lock())?;
        Some(now.since(last).max(last.since(before))).filter(|gap| *gap > 2 * TICK_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_counts_from_before_its_late_tick_until_the_next() {
        let pauses = Pauses::default();
        pauses.tick(Millis(5_000));
        assert_eq!(pauses.recent_ms(Millis(5_600)), None);
        assert_eq!(pauses.recent_ms(Millis(9_000)), Some(4_000));
        pauses.tick(Millis(9_000));
        assert_eq!(pauses.recent_ms(Millis(9_400)), Some(4_000));
        pauses.tick(Millis(9_500));
        assert_eq!(pauses.recent_ms(Millis(9_500)), None);
    }
}
