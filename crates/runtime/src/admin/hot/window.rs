//! This node's load in the last full window.

use std::sync::Arc;

use meridian_store::Heat;
use meridian_types::Millis;
use parking_lot::Mutex;

use super::HotSpots;

/// The length of a window. A shorter one would show noise, and a longer one outdated load.
const WINDOW_MS: u64 = 10_000;

/// The last full window.
#[derive(Debug, Default)]
pub(crate) struct Window {
    seen: Mutex<Arc<Seen>>,
}

/// The load in one window.
#[derive(Debug, Default)]
pub(crate) struct Seen {
    pub(crate) heat: Heat,
    /// How long it was; 0 before the first has ended.
    pub(crate) ms: u64,
}

impl Window {
    pub(crate) fn seen(&self) -> Arc<Seen> {
        Arc::clone(&self.seen.lock())
    }

    fn ended(&self, heat: Heat, began: Millis, now: Millis) {
        *self.seen.lock() = Arc::new(Seen { heat, ms: now.since(began) });
    }
}

impl Seen {
    /// Operations a second; anything above none is at least one.
    pub(crate) fn per_second(&self, count: u64) -> u64 {
        match self.ms {
            0 => 0,
            ms => (count * 1_000).div_ceil(ms),
        }
    }
}

impl HotSpots {
    /// Closes a window periodically.
    pub(crate) async fn watch(self: Arc<Self>) {
        loop {
            let began = self.env.now();
            self.env.pause(WINDOW_MS).await;
            self.window.ended(self.store.take_heat(), began, self.env.now());
        }
    }
}
