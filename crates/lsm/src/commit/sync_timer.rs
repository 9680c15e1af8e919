//! Wakes the thread that syncs the WAL periodically.

use std::time::Duration;

use crate::sync::{Condvar, Mutex};

/// Ends a wait after an interval, or earlier on request.
pub(crate) struct SyncTimer {
    requested: Mutex<bool>,
    wake: Condvar,
}

impl SyncTimer {
    pub(crate) fn new() -> Self {
        Self { requested: Mutex::new(false), wake: Condvar::new() }
    }

    /// Ends the current wait, or the next one.
    pub(crate) fn request(&self) {
        *self.requested.lock() = true;
        self.wake.notify_one();
    }

    pub(crate) fn wait(&self, interval: Duration) {
        let mut requested = self.requested.lock();
        if !*requested {
            self.wake.wait_for(&mut requested, interval);
        }
        *requested = false;
    }
}
