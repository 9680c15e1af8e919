//! Answers a retried transaction from what its first attempt wrote.

use bytes::Bytes;
use meridian_command::items::WriteAction;
use meridian_command::steps::StepAction;
use meridian_command::{Action, KeyCommand, Program, Transaction};
use meridian_crdt::typed::{Element, Subkey};
use meridian_crdt::{Context, Delta, Row};
use meridian_evaluator::{Evaluation, Settings, Snapshot, Stop, replay, saved_results};
use meridian_service::{
    Condition, ListCommand, ListOperation, Outcome, RequestError, Results, TransactionOutcome,
};
use meridian_store::{KnownWrite, SavedReply};
use meridian_types::{ConsistencyLevel, Hlc, Mutation, RowKey, RowName, WriteId, broken};
use meridian_wire::replica::decode_reply;
use meridian_wire::v1::WriteItemsResponse;
use prost::Message;

use super::snapshot::SlotSnapshot;
use super::{Evaluated, Evaluator};
use crate::cluster::TableRef;

pub(crate) fn saved_reply(outcome: &TransactionOutcome) -> SavedReply {
    let (results, bytes) = outcome.results.as_ref().map(saved_results).unzip();
    let versions = outcome.versions.clone();
    let bytes = bytes.unwrap_or(0) + size_of_val(&versions[..]);
    let saved = TransactionOutcome { results, versions, stamp: outcome.stamp, session: None };
    SavedReply { value: Box::new(saved), bytes }
}

/// The reply to an earlier attempt, from memory or from its receipt.
pub(crate) fn earlier_reply(known: &KnownWrite) -> Option<TransactionOutcome> {
    let saved = &known.reply()?.value;
    match saved.downcast_ref::<Bytes>() {
        Some(encoded) => decode_reply(encoded.clone()),
        None => saved.downcast_ref().cloned(),
    }
}

/// Whether a client may repeat a write with this ID, which then matters even if nothing was changed.
pub(crate) fn is_repeatable(id: Option<WriteId>) -> bool {
    id.is_some_and(|id| !id.is_internal()) && !broken(Mutation::ForgetEmptyWrites)
}

/// Whether a client's command has changed nothing, and must not run again.
pub(crate) fn needs_receipt(transaction: &Transaction, outcome: &TransactionOutcome) -> bool {
    is_repeatable(transaction.write_id) && is_final_and_empty(transaction, outcome)
}

/// As [`needs_receipt`], whatever the transaction's ID.
pub(crate) fn is_final_and_empty(transaction: &Transaction, outcome: &TransactionOutcome) -> bool {
    outcome.stamp == Hlc::ZERO && is_final(transaction, outcome.results.as_ref())
}

/// Whether a client's command must not run again, because a repeat could find newer data. Clients
/// repeat a false condition or an empty pop until it succeeds, and may keep their ID.
pub(super) fn is_final(transaction: &Transaction, results: Option<&Results>) -> bool {
    if transaction.read_only {
        return false;
    }
    let is_done = |pair: (&KeyCommand, &Outcome)| match pair {
        (KeyCommand::Value(it), _) if it.precondition.is_some() => false,
        (KeyCommand::Value(it), _) => match (&it.action, it.condition) {
            (action, None) => action.writes(),
            // A delete that reports whether the key existed runs as a conditional one.
            (Action::Delete { .. }, Some(Condition::Present)) => true,
            _ => false,
        },
        (KeyCommand::Change(change), Outcome::Changed(done)) => {
            change.pop.is_none() && done.applied && done.steps.iter().all(|step| step.applied)
        }
        _ => false,
    };
    match (&transaction.program, results) {
        (Program::Keys(commands), Some(Results::Outcomes(outcomes))) => {
            !commands.is_empty() && commands.iter().zip(outcomes).all(is_done)
        }
        (Program::List(list), Some(_)) => {
            matches!(list.operation, ListOperation::Remove { .. } | ListOperation::Trim { .. })
        }
        (Program::Steps { steps, .. }, Some(_)) => steps.iter().any(|step| match &step.action {
            StepAction::Item(write) => !matches!(write.action, WriteAction::Check),
            other => *other == StepAction::Delete,
        }),
        (program, Some(Results::Replies(reply))) if program.is_on_items() => {
            WriteItemsResponse::decode(reply.clone()).is_ok_and(|it| it.applied)
        }
        _ => false,
    }
}

impl Evaluator {
    /// The result of an earlier attempt that changed nothing, on a table that is not typed.
    pub(crate) fn earlier_without_writes(
        &self,
        table: &TableRef,
        transaction: &Transaction,
    ) -> Option<Evaluated> {
        let (key, id) = (transaction.keys.first()?, transaction.write_id?);
        let known = self.store.recall_command((table.def.id, &key[..], id), self.env.wall()).0?;
        let outcome = Ok(earlier_reply(&known).filter(|it| needs_receipt(transaction, it))?);
        let (clock, commit) =
            self.store.clock_with_commit(table.def.keyspace, self.store.vnode_of(key))?;
        Some(Evaluated { outcome, group: Vec::new(), commit, clock, retried: true })
    }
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
    let group = match &known {
        None => return Ok(None),
        Some(KnownWrite::Delta(_)) => Vec::new(),
        Some(KnownWrite::Group(known)) => known.deltas.clone(),
    };
    let saved = known.as_ref().and_then(earlier_reply);
    let replayed = || {
        let results = replay(transaction.program.key_commands()?, &group)
            .filter(|_| !transaction.with_versions)?;
        let stamp = group.iter().map(|(_, delta)| delta.entry.stamp).max()?;
        Some(TransactionOutcome { results: Some(results), stamp, ..TransactionOutcome::default() })
    };
    let outcome = saved.or_else(replayed).ok_or_else(|| reply_lost(transaction.consistency));
    let (commit, clock) = (slot.last_commit(true), slot.clock().clone());
    Ok(Some(Evaluated { outcome, group, commit, clock, retried: true }))
}

/// As [`earlier_attempt`], for a part of a transaction across slots. Its reply is never saved.
pub(super) fn earlier_part(
    snapshot: &mut SlotSnapshot<'_, '_>,
    settings: Settings<'_>,
    transaction: &Transaction,
) -> Result<Option<Evaluated>, Stop> {
    let mut earlier = match earlier_attempt(snapshot, transaction)? {
        Some(earlier) if earlier.outcome.is_err() && !earlier.group.is_empty() => earlier,
        other => return Ok(other),
    };
    let results = match &transaction.program {
        Program::Steps { .. } => Results::Replies(Bytes::new()),
        // The halves of a move report the present length, and the element that was pushed.
        Program::List(list)
            if matches!(
                list.operation,
                ListOperation::PopExpected { .. } | ListOperation::Push { .. }
            ) =>
        {
            let nothing =
                ListCommand::new(list.key.clone(), ListOperation::Range { start: 1, stop: 0 });
            let mut results = Evaluation::new(snapshot, settings).run_list(&nothing)?;
            if let Results::List(outcome) = &mut results {
                outcome.values = earlier.group.iter().filter_map(pushed_element).collect();
                outcome.changed = outcome.values.len().max(1) as u64;
            }
            results
        }
        _ => return Ok(Some(earlier)),
    };
    let stamp = earlier.group.iter().map(|(_, delta)| delta.entry.stamp).max().unwrap_or_default();
    earlier.outcome =
        Ok(TransactionOutcome { results: Some(results), stamp, ..TransactionOutcome::default() });
    Ok(Some(earlier))
}

fn pushed_element((row, delta): &(RowKey, Delta)) -> Option<Bytes> {
    let subkey = Subkey::from_bytes(&RowName::split(&row.key)?.1).ok()?;
    subkey.list_position()?;
    match Element::of(&subkey, &Row::new([delta.entry.clone()], Context::default())) {
        Ok(Some(Element::Value(value))) => Some(value),
        _ => None,
    }
}

/// The error of a retry that must not run, and whose first reply is unknown.
pub(crate) fn reply_lost(level: ConsistencyLevel) -> RequestError {
    let why = "an earlier attempt of this write was evaluated, but its reply is no longer available; \
               read the key to see the result";
    RequestError::Failed { level, acks: Vec::new(), why: why.to_owned(), write: true }
}
