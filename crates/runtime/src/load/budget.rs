//! The time that a request has left, and whether another node forwarded it.

use std::time::Duration;

use meridian_service::CallContext;
use meridian_types::Millis;

use crate::env::millis;

/// Whether another node forwarded the request. A request is forwarded at most once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Forwarded {
    No,
    Yes,
}

/// Shares one timeout among the steps of a request.
pub(crate) struct Budget {
    context: CallContext,
    until: Millis,
}

impl Budget {
    pub(crate) fn new(context: &CallContext, now: Millis) -> Self {
        Self { context: *context, until: now.plus(millis(context.timeout)) }
    }

    /// The request's context with the time that is left.
    pub(crate) fn left(&self, now: Millis) -> CallContext {
        CallContext { timeout: Duration::from_millis(self.until.since(now)), ..self.context }
    }
}
