//! Evaluates a transaction whose deltas Paxos must decide before they are stored.

use bytes::Bytes;
use meridian_crdt::Delta;
use meridian_evaluator::Stop;
use meridian_service::{RequestError, Transaction};
use meridian_types::Epoch;

use super::{Attempt, Evaluator};
use crate::cluster::TableRef;

impl Evaluator {
    /// Returns the deltas with the names of their rows, and holds their dots as
    /// [`meridian_store::Store::propose`] does. The program must not increment: until the deltas
    /// are stored, this replica's counter slots would not show the increments.
    pub(crate) fn propose(
        &self,
        table: &TableRef,
        transaction: &Transaction,
        epoch: Epoch,
    ) -> Result<Attempt<Vec<(Bytes, Delta)>>, RequestError> {
        let Some(first) = transaction.keys.first() else { return Ok(Attempt::Done(Vec::new())) };
        let (level, now) = (transaction.consistency, self.env.wall());
        self.with_snapshot(table, (first, level), Some(epoch), now, |snapshot| {
            let settings = self.settings((table, &transaction.table), level, now);
            let writes = self.run(snapshot, settings, transaction)?.writes;
            snapshot
                .slot
                .propose(writes)
                .map(Attempt::Done)
                .map_err(|error| Stop::Aborted(snapshot.error(&error)))
        })
    }
}
