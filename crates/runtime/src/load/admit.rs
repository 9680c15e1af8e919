//! Checks before a request starts: capacity, remaining time and a usable clock.

use meridian_service::{CallContext, RequestError};
use meridian_types::{ConsistencyLevel, Millis, Mutation, broken};

use super::Load;
use super::admission::{Admission, Overloaded, WEIGHT};
use super::budget::{Budget, Forwarded};
use crate::env::millis;

/// An admitted request, until it is answered or abandoned.
pub(crate) struct Permit<'a> {
    admission: &'a Admission,
    bytes: u64,
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        self.admission.ended(self.bytes);
    }
}

impl Load {
    /// Waits for the clock check of a starting node, and returns the time that is left.
    pub(crate) async fn await_clock(
        &self,
        context: &CallContext,
        forwarded: Forwarded,
    ) -> Result<CallContext, RequestError> {
        let budget = Budget::new(context, self.env.now());
        self.env.clock().usable(forwarded == Forwarded::Yes, context.timeout).await.map_err(
            |why| {
                let why = format!("{}: {why}; the request had no effect", self.cluster.own_name());
                let level = self.env.options().default_consistency;
                RequestError::Failed { level, acks: Vec::new(), why, write: false }
            },
        )?;
        Ok(budget.left(self.env.now()))
    }

    /// Admits a request with this many keys and bytes.
    pub(crate) fn admit(
        &self,
        context: &CallContext,
        (keys, bytes): (usize, usize),
        now: Millis,
    ) -> Result<Permit<'_>, RequestError> {
        let bytes = WEIGHT * keys as u64 + bytes as u64;
        let admission = &self.admission;
        match admission.admit(bytes, millis(context.timeout), now) {
            Ok(()) => Ok(Permit { admission, bytes }),
            Err(why) => {
                self.env.metrics().admission().refused.inc();
                Err(overloaded(why, admission.max_bytes()))
            }
        }
    }

    /// Refuses a step of a write that is out of time, or that a pause has interrupted.
    pub(crate) fn check_step(
        &self,
        budget: &Budget,
        level: ConsistencyLevel,
    ) -> Result<(), RequestError> {
        self.check_time(&budget.left(self.env.now()), level)?;
        super::interruption::check(&self.env, budget, level)
    }

    /// Refuses a step of a request whose deadline has passed.
    pub(crate) fn check_time(
        &self,
        context: &CallContext,
        level: ConsistencyLevel,
    ) -> Result<(), RequestError> {
        if !context.timeout.is_zero() || broken(Mutation::WorkPastDeadline) {
            return Ok(());
        }
        self.env.metrics().admission().late.inc();
        Err(RequestError::Timeout { level, acks: Vec::new(), write: false })
    }
}

fn overloaded(why: Overloaded, max_bytes: u64) -> RequestError {
    let (queue, limit) = match why {
        Overloaded::Bytes => ("bytes of requests that wait", max_bytes),
        Overloaded::Wait { at_most_ms } => ("milliseconds that it may wait", at_most_ms),
    };
    RequestError::Overloaded { queue, limit: usize::try_from(limit).unwrap_or(usize::MAX) }
}
