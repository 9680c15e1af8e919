//! Evaluates a part of a transaction across slots without storing its deltas.

use meridian_crdt::typed::Format;
use meridian_evaluator::Stop;
use meridian_service::{RequestError, Transaction};
use meridian_store::StagedFor;
use meridian_types::Epoch;

use super::{Attempt, Evaluator, Uncommitted, retry, unstored};
use crate::cluster::TableRef;

impl Evaluator {
    /// Runs a transaction and reserves the dots of its deltas. The caller holds its keys, so
    /// they stay as the program saw them. Increments use the counter `lane`.
    pub(crate) fn stage(
        &self,
        table: &TableRef,
        transaction: &Transaction,
        (epoch, staged): (Epoch, StagedFor<'_>),
        lane: u64,
    ) -> Result<Attempt, RequestError> {
        let Some(first) = transaction.keys.first() else {
            let why = "a transaction needs at least one key".to_owned();
            return Err(RequestError::InvalidArgument { what: "keys", why });
        };
        let (level, now) = (transaction.consistency, self.env.wall());
        self.with_snapshot(table, (first, level), Some(epoch), now, |snapshot| {
            if let Some(retried) = retry::earlier_attempt(snapshot, transaction)? {
                return Ok(Attempt::Done(retried));
            }
            let mut settings = self.settings((table, &transaction.table), level, now);
            settings.read_only = transaction.read_only;
            settings.format = Format::InLane(lane);
            let Uncommitted { results, writes, .. } = self.run(snapshot, settings, transaction)?;
            let group = snapshot.slot.reserve(writes, staged, now);
            let group = group.map_err(|error| Stop::Aborted(snapshot.error(&error)))?;
            Ok(Attempt::Done(unstored(snapshot, results, group)))
        })
    }
}
