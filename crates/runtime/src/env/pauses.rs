//! Notices that the process has not run, for example because its machine was frozen.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use meridian_types::Millis;

use super::Env;

/// By default, a client gives up on a silent datacenter only after a longer time.
const MIN_PAUSE_MS: u64 = 1_000;

/// When the process last ran, and when its last pause ended. Zero means never.
#[derive(Default)]
pub(super) struct Pauses {
    ran: AtomicU64,
    resumed: AtomicU64,
}

impl Pauses {
    /// The end of the last pause. Every call shows that the process runs, so a busy node whose timers
    /// are late does not count as paused.
    pub(super) fn resumed(&self, now: Millis) -> Option<Millis> {
        let ran = Millis(self.ran.load(Ordering::Acquire));
        if ran.0 > 0 && now.since(ran) > MIN_PAUSE_MS {
            self.resumed.fetch_max(now.0, Ordering::Relaxed);
        }
        if now > ran {
            self.ran.fetch_max(now.0, Ordering::Release);
        }
        Some(Millis(self.resumed.load(Ordering::Relaxed))).filter(|it| it.0 > 0)
    }
}

/// Keeps an idle node from counting as paused, until it stops.
pub(crate) async fn watch_pauses(env: Arc<Env>) {
    loop {
        env.resumed();
        env.pause(MIN_PAUSE_MS / 2).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_gap_between_two_calls_is_a_pause() {
        let pauses = Pauses::default();
        let ends =
            [5_000, 5_900, 6_800, 9_000, 6_801, 9_400].map(|now| pauses.resumed(Millis(now)));
        assert_eq!(ends[..3], [None; 3]);
        assert_eq!(ends[3..], [Some(Millis(9_000)); 3]);
    }
}
