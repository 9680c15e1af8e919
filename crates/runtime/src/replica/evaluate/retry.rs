//! Answers a retried transaction from what its first attempt wrote.

use meridian_evaluator::{Snapshot, Stop, replay, saved_results};
use meridian_service::{RequestError, Transaction, TransactionOutcome};
use meridian_store::{KnownWrite, SavedReply};
use meridian_types::ConsistencyLevel;

use super::Evaluated;
use super::snapshot::SlotSnapshot;

pub(crate) fn saved_reply(outcome: &TransactionOutcome) -> SavedReply {
    let (results, bytes) = outcome.results.as_ref().map(saved_results).unzip();
    let versions = outcome.versions.clone();
    let bytes = bytes.unwrap_or(0) + size_of_val(&versions[..]);
    let saved = TransactionOutcome { results, versions, stamp: outcome.stamp, session: None };
    SavedReply { value: Box::new(saved), bytes }
}

/// The result of an earlier attempt with the same write ID, if this replica has its deltas.
pub(super) fn earlier_attempt(
    snapshot: &SlotSnapshot<'_, '_>,
    transaction: &Transaction,
) -> Result<Option<Evaluated>, Stop> {
    let Some(id) = transaction.write_id.filter(|_| !transaction.read_only) else { return Ok(None) };
    let slot = &*snapshot.slot;
    // A replica that only received the group knows it by the first key that was written.
    let mut known = None;
    for key in &transaction.keys {
        let key = snapshot.locate(key).map_err(Stop::Failed)?;
        known = known.or_else(|| slot.known_write(id, &key));
    }
    let (group, saved) = match &known {
        None => return Ok(None),
        Some(KnownWrite::Delta(_)) => (Vec::new(), None),
        Some(KnownWrite::Group(known)) => (known.deltas.clone(), known.reply.as_ref()),
    };
    let saved = saved.and_then(|reply| reply.value.downcast_ref::<TransactionOutcome>()).cloned();
    let replayed = || {
        let results =
            replay(&transaction.program, &group).filter(|_| !transaction.with_versions)?;
        let stamp = group.iter().map(|(_, delta)| delta.entry.stamp).max()?;
        Some(TransactionOutcome { results: Some(results), stamp, ..TransactionOutcome::default() })
    };
    let outcome = saved.or_else(replayed).ok_or_else(|| reply_lost(transaction.consistency));
    let (commit, clock) = (slot.last_commit(true), slot.clock().clone());
    Ok(Some(Evaluated { outcome, group, commit, clock, retried: true }))
}

/// The error of a retry that must not run, and whose first reply is unknown.
pub(crate) fn reply_lost(level: ConsistencyLevel) -> RequestError {
    let why = "an earlier attempt of this write was evaluated, but its reply is no longer available; \
               read the key to see the result";
    RequestError::Failed { level, acks: Vec::new(), why: why.to_owned(), write: true }
}
