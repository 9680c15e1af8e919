//! Delays client writes while they leave garbage faster than the node can collect it.

use std::sync::atomic::{AtomicBool, Ordering};

use meridian_service::CallContext;

use super::Budget;
use crate::env::{Env, millis};

/// A write waits at most this long, and for at most a quarter of its timeout.
const MAX_WAIT_MS: u64 = 500;

const CHECK_EVERY_MS: u64 = 5;

#[derive(Default)]
pub(crate) struct Brake(AtomicBool);

impl Brake {
    pub(crate) fn set(&self, is_on: bool) {
        self.0.store(is_on, Ordering::Relaxed);
    }

    pub(crate) fn is_on(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    /// Waits until the brake is released, and returns the time that is left.
    pub(crate) async fn wait(&self, env: &Env, context: &CallContext) -> CallContext {
        let budget = Budget::new(context, env.now());
        let until = env.now().plus(MAX_WAIT_MS.min(millis(context.timeout) / 4));
        while self.is_on() && env.now() < until {
            env.pause(CHECK_EVERY_MS).await;
        }
        budget.left(env.now())
    }
}
