//! An operator's pause of hint delivery.

use std::sync::atomic::{AtomicU64, Ordering};

use meridian_store::{Store, StoreError};
use meridian_types::Millis;
use parking_lot::Mutex;

/// The end of a pause that lasts.
const LASTS: u64 = u64::MAX;

/// Whether this node delivers hints. The state survives restarts.
pub(crate) struct HandoffPause {
    store: Store,
    /// The wall-clock time at which the last pause ended, or [`LASTS`].
    end: AtomicU64,
    /// Keeps `end` equal to the stored record.
    changing: Mutex<()>,
}

impl HandoffPause {
    pub(crate) fn new(store: Store) -> Self {
        let end = store.handoff_pause().unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read whether hinted handoff is paused; resuming it");
            Millis(0)
        });
        if end.0 == LASTS {
            tracing::warn!("hinted handoff is paused; resume it with `meridian hints resume`");
        }
        Self { store, end: AtomicU64::new(end.0), changing: Mutex::new(()) }
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.end.load(Ordering::Relaxed) == LASTS
    }

    /// Whether hints may expire. After a pause they get a full window to be delivered.
    pub(super) fn allows_expiry(&self, now: Millis, window_ms: u64) -> bool {
        now.0 >= self.end.load(Ordering::Relaxed).saturating_add(window_ms)
    }

    /// Pauses or resumes delivery. Waits for the disk.
    pub(crate) fn set(&self, paused: bool, now: Millis) -> Result<(), StoreError> {
        let _changing = self.changing.lock();
        if paused != self.is_paused() {
            let end = if paused { Millis(LASTS) } else { now };
            self.store.record_handoff_pause(end)?;
            self.end.store(end.0, Ordering::Relaxed);
        }
        Ok(())
    }
}
