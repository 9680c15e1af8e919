//! The check at the door: whether a request is begun.

use std::sync::Arc;

use meridian_service::{CallContext, Effect, Outcome, Request, RequestError};
use meridian_types::{ConsistencyLevel, Mutation, WriteId, broken};

use super::{Budget, Handed};
use crate::admission::{Admission, MAX_BYTES, Overloaded, WEIGHT};
use crate::in_flight::{MAX_BYTES_IN_FLIGHT, MAX_IN_FLIGHT};
use crate::node::Inner;
use crate::put::millis;

/// The first pause after a request met other owners than this node knew, in milliseconds: some round trips
/// inside a datacenter. It doubles.
const OWNERS_PAUSE_MS: u64 = 5;

/// A request that was let in, until it is answered or given up.
struct Permit<'a> {
    admission: &'a Admission,
    bytes: u64,
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        self.admission.ended(self.bytes);
    }
}

impl Inner {
    /// Serves a request, unless it cannot be answered in time: then nothing is done for it. What
    /// asks about the cluster always gets in: those who look after an overloaded node need it.
    pub(crate) async fn admit_and_serve(
        self: &Arc<Self>,
        mut context: CallContext,
        request: Request,
        handed: Handed,
    ) -> Result<Outcome, RequestError> {
        if !request.is_of_data() {
            return self.serve(context, request, handed).await;
        }
        let _permit = self.admit(&context, &request)?;
        if !self.clock.is_confirmed() {
            context = Box::pin(self.await_clock(&context, handed)).await?;
        }
        if self.catalog.load().has_changed || !self.cluster.is_informed() {
            return Box::pin(self.serve_again(context, request, handed)).await;
        }
        self.serve(context, request, handed).await
    }

    /// Serves a request once more where the key's owners were not those that this node knew. By then it
    /// has learned who they are, or asks all that they may be.
    async fn serve_again(
        self: &Arc<Self>,
        context: CallContext,
        mut request: Request,
        handed: Handed,
    ) -> Result<Outcome, RequestError> {
        // So that what a first try has minted is found by the next one.
        if let Some(write_id) = write_id_of(&mut request) {
            write_id.get_or_insert_with(|| WriteId(self.fresh_uuid()));
        }
        let budget = Budget::new(&context, self.host.now());
        let (mut pause, mut unsure) = (OWNERS_PAUSE_MS, None);
        loop {
            let left = budget.left(self.host.now());
            let result = self.serve(left, request.clone(), handed).await;
            let stale = match &result {
                Err(RequestError::OwnersChanged { write, .. }) => !write || may_be_named(&request),
                _ => false,
            };
            if !stale || millis(budget.left(self.host.now()).timeout) <= pause {
                // That the last try did nothing says nothing of those before.
                return result.map_err(|error| match error.effect() {
                    Effect::NotApplied => unsure.unwrap_or(error),
                    _ => error,
                });
            }
            unsure = unsure.or(result.err().filter(|error| error.effect() != Effect::NotApplied));
            self.host.pause(pause).await;
            pause *= 2;
        }
    }

    /// Waits for the clock check of a starting node, and returns the time that is left.
    pub(super) async fn await_clock(
        &self,
        context: &CallContext,
        handed: Handed,
    ) -> Result<CallContext, RequestError> {
        let budget = Budget::new(context, self.host.now());
        self.clock.usable(handed == Handed::On, context.timeout).await.map_err(|why| {
            let why = format!("{}: {why}; the request had no effect", self.name_of(self.id));
            let level = self.options.default_consistency;
            RequestError::Failed { level, acks: Vec::new(), why, write: false }
        })?;
        Ok(budget.left(self.host.now()))
    }

    fn admit(&self, context: &CallContext, request: &Request) -> Result<Permit<'_>, RequestError> {
        let bytes = WEIGHT * request.keys() as u64 + request.bytes() as u64;
        let admission = &self.admission;
        let now = self.host.now();
        match admission.admit(bytes, millis(context.timeout), now) {
            Ok(()) => Ok(Permit { admission, bytes }),
            Err(why) => {
                self.metrics.admission().refused.inc();
                Err(overloaded(why))
            }
        }
    }

    /// Refuses a request when too many wait already.
    pub(crate) fn check_room(&self) -> Result<(), RequestError> {
        if self.exchanges.has_room() {
            return Ok(());
        }
        let (queue, limit) = if self.exchanges.len() < MAX_IN_FLIGHT {
            ("bytes in flight", MAX_BYTES_IN_FLIGHT)
        } else {
            ("requests in flight", MAX_IN_FLIGHT)
        };
        Err(RequestError::Overloaded { queue, limit })
    }

    /// Refuses a step of a request that has no time left: nobody waits for what it would do.
    pub(crate) fn check_time(
        &self,
        context: &CallContext,
        level: ConsistencyLevel,
    ) -> Result<(), RequestError> {
        if !context.timeout.is_zero() || broken(Mutation::WorkPastDeadline) {
            return Ok(());
        }
        self.metrics.admission().late.inc();
        Err(RequestError::Timeout { level, acks: Vec::new(), write: false })
    }
}

/// Where a request that writes one key has the write's name.
fn write_id_of(request: &mut Request) -> Option<&mut Option<WriteId>> {
    match request {
        Request::Put(put) => Some(&mut put.item.write_id),
        Request::Delete(delete) => Some(&mut delete.write_id),
        Request::Change(change) => Some(&mut change.write_id),
        Request::InSession(inside) => write_id_of(&mut inside.request),
        _ => None,
    }
}

/// Whether a second try finds what the first one did by its name: one that takes members would take others.
fn may_be_named(request: &Request) -> bool {
    match request {
        Request::Change(change) => change.pop.is_none(),
        Request::InSession(inside) => may_be_named(&inside.request),
        _ => true,
    }
}

fn overloaded(why: Overloaded) -> RequestError {
    let (queue, limit) = match why {
        Overloaded::Bytes => ("bytes of requests that wait", MAX_BYTES),
        Overloaded::Wait { at_most_ms } => ("milliseconds that it may wait", at_most_ms),
    };
    RequestError::Overloaded { queue, limit: usize::try_from(limit).unwrap_or(usize::MAX) }
}
