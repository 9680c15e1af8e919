//! The time that a request has left, and whether another node forwarded it.

use std::time::Duration;

use meridian_service::CallContext;
use meridian_types::Millis;

use crate::env::millis;

const ALWAYS: Millis = Millis(u64::MAX);

/// Whether another node forwarded the request. A request is forwarded at most once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Forwarded {
    No,
    Yes,
}

/// Shares one timeout among the steps of a request.
#[derive(Clone, Copy)]
pub(crate) struct Budget {
    context: CallContext,
    until: Millis,
    /// A pause that ends after this time interrupts the request.
    wanted_at: Millis,
}

impl Budget {
    pub(crate) fn new(context: &CallContext, now: Millis) -> Self {
        Self { context: *context, until: now.plus(millis(context.timeout)), wanted_at: ALWAYS }
    }

    pub(super) const fn wanted_at(self, wanted_at: Millis) -> Self {
        Self { wanted_at, ..self }
    }

    /// `resumed` gives the end of the last pause; see [`super::interruption`].
    pub(crate) fn is_interrupted(&self, resumed: impl FnOnce() -> Option<Millis>) -> bool {
        self.wanted_at != ALWAYS && resumed() > Some(self.wanted_at)
    }

    /// At most the time at which the request began on this node.
    pub(super) fn began(&self) -> Millis {
        Millis(self.until.0.saturating_sub(millis(self.context.timeout)))
    }

    /// The budget of a step that must leave half of the remaining time to others.
    pub(crate) fn half(&self, now: Millis) -> Self {
        Self { until: now.plus(self.until.since(now) / 2), ..*self }
    }

    pub(crate) const fn deadline(&self) -> Millis {
        self.until
    }

    /// At least the time since the request began on this node.
    pub(crate) fn spent_ms(&self, now: Millis) -> u64 {
        millis(self.context.timeout).saturating_sub(self.until.since(now))
    }

    /// The request's context with the time that is left.
    pub(crate) fn left(&self, now: Millis) -> CallContext {
        CallContext { timeout: Duration::from_millis(self.until.since(now)), ..self.context }
    }
}
