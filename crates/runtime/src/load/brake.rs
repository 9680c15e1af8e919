//! Delays client writes while they leave garbage faster than the node can collect it.

use std::sync::atomic::{AtomicUsize, Ordering};

use meridian_service::CallContext;

use super::Budget;
use crate::env::{Env, millis};

/// A write waits at most this long, and for at most a quarter of its timeout.
const MAX_WAIT_MS: u64 = 500;

const CHECK_EVERY_MS: u64 = 5;

/// Counts its holders.
#[derive(Default)]
pub(crate) struct Brake(AtomicUsize);

/// Keeps the brake on until it is dropped.
pub(crate) struct Held<'a>(&'a AtomicUsize);

impl Drop for Held<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Brake {
    pub(crate) fn hold(&self) -> Held<'_> {
        self.0.fetch_add(1, Ordering::Relaxed);
        Held(&self.0)
    }

    pub(crate) fn is_on(&self) -> bool {
        self.0.load(Ordering::Relaxed) > 0
    }

    /// Waits until the brake is released, and returns the time that is left. Call it before
    /// admission, so that waiting writes leave room for reads.
    pub(crate) async fn wait(&self, env: &Env, context: &CallContext) -> CallContext {
        let budget = Budget::new(context, env.now());
        let until = env.now().plus(MAX_WAIT_MS.min(millis(context.timeout) / 4));
        while self.is_on() && env.now() < until {
            env.pause(CHECK_EVERY_MS).await;
        }
        budget.left(env.now())
    }
}
