//! Lets a stopping node answer the commands that other nodes have forwarded to it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use meridian_service::RequestError;

use crate::env::Env;

/// A stopping node keeps its links until no command has arrived or run for this long, so that its
/// last replies and refusals are delivered.
const QUIET_MS: u64 = 20;

/// The longest that a stopping node waits for that.
const MAX_DRAIN_MS: u64 = 1_000;

/// Counts the commands that this replica executes.
pub(crate) struct Drain {
    pub(crate) env: Arc<Env>,
    pub(crate) running: AtomicUsize,
    /// The time until which a stopping node keeps its links.
    pub(crate) busy_until: AtomicU64,
}

/// A running command.
pub(super) struct Running<'a>(&'a AtomicUsize);

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Drain {
    /// A stopping node refuses a forwarded command, whose coordinator then tries the next replica.
    pub(super) fn enter(&self, is_forwarded: bool) -> Result<Running<'_>, RequestError> {
        if is_forwarded {
            self.busy_until.store(self.env.now().plus(QUIET_MS).0, Ordering::Relaxed);
            if self.env.is_stopping() {
                return Err(RequestError::Stopping);
            }
        }
        self.running.fetch_add(1, Ordering::Relaxed);
        Ok(Running(&self.running))
    }

    pub(crate) async fn wait(&self) {
        let limit = self.env.now().plus(MAX_DRAIN_MS);
        while self.env.now() < limit {
            if self.running.load(Ordering::Relaxed) > 0 {
                self.busy_until.store(self.env.now().plus(2 * QUIET_MS).0, Ordering::Relaxed);
            } else if self.env.now().0 >= self.busy_until.load(Ordering::Relaxed) {
                return;
            }
            self.env.pause(QUIET_MS).await;
        }
    }
}
