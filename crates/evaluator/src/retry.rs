//! Replies to retried writes, which are never evaluated twice.
//!
//! The replica that evaluated a write saves its reply. A replica that only received the deltas can
//! derive the reply of simple writes; for others it must report that the reply is unknown.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use meridian_command::{Action, KeyCommand, ValueCommand};
use meridian_crdt::typed::{Element, Kind, Operation, label};
use meridian_crdt::{Context, Delta, Row};
use meridian_service::{
    Change, ChangeOutcome, KeyElement, Only, Outcome, PutOutcome, Results, Shows, Step,
    StepOutcome, TouchOutcome,
};
use meridian_types::{Hlc, RowKey, RowName};

use crate::change::removes;

/// The approximate size of an outcome or a step's outcome in memory, without its values.
const OUTCOME_BYTES: usize = 96;

/// Derives the reply of a program from the deltas that it wrote, if they determine it.
#[must_use]
pub fn replay(commands: &[KeyCommand], group: &[(RowKey, Delta)]) -> Option<Results> {
    let stamp = group.iter().map(|(_, delta)| delta.entry.stamp).max()?;
    // A part of a batch that found nothing to change has only left a trace.
    if let [(row, _)] = group
        && RowName::split(&row.key)?.1.starts_with(label::PREFIX)
    {
        return commands.iter().map(replay_unchanged).collect::<Option<_>>().map(Results::Outcomes);
    }
    let put = |existed| Outcome::Put(PutOutcome { applied: true, existed, context: None, stamp });
    let outcome = match commands {
        [KeyCommand::Value(command)] => match command.action {
            Action::Get => return None,
            Action::Put { .. } => put(None),
            // A delete writes only if the key exists.
            Action::Delete { .. } => put(Some(true)),
            Action::Touch(_) => Outcome::Touched(TouchOutcome { existed: true, changed: true }),
        },
        [KeyCommand::Change(change)] => Outcome::Changed(replay_change(change, group, stamp)?),
        _ => return replay_puts(commands, group).map(Results::Outcomes),
    };
    Some(Results::Outcomes(vec![outcome]))
}

/// Handles a delete that found nothing.
fn replay_unchanged(command: &KeyCommand) -> Option<Outcome> {
    let KeyCommand::Value(ValueCommand { action: Action::Delete { .. }, condition, .. }) = command
    else {
        return None;
    };
    let applied = condition.is_none();
    Some(Outcome::Put(PutOutcome { applied, existed: Some(false), ..PutOutcome::default() }))
}

/// Handles the part of an atomic batch: unconditional puts of distinct keys.
fn replay_puts(commands: &[KeyCommand], group: &[(RowKey, Delta)]) -> Option<Vec<Outcome>> {
    let mut stamps: BTreeMap<Bytes, Hlc> = BTreeMap::new();
    for (row, delta) in group {
        let stamp = stamps.entry(RowName::split(&row.key)?.0).or_default();
        *stamp = delta.entry.stamp.max(*stamp);
    }
    let mut keys = BTreeSet::new();
    let mut outcomes = Vec::with_capacity(commands.len());
    for command in commands {
        let KeyCommand::Value(item @ ValueCommand { condition: None, .. }) = command else {
            return None;
        };
        if matches!(item.action, Action::Get | Action::Touch(_)) || !keys.insert(&item.key) {
            return None;
        }
        let written = stamps.get(&item.key).copied();
        let (existed, stamp) =
            (item.value().is_none().then_some(written.is_some()), written.unwrap_or_default());
        outcomes.push(Outcome::Put(PutOutcome { applied: true, existed, context: None, stamp }));
    }
    Some(outcomes)
}

/// Handles one step, or a `Set` with its expiry. Whether an overwritten value existed is unknown,
/// and reported as false; steps whose reply depends on that are refused.
fn replay_change(change: &Change, group: &[(RowKey, Delta)], stamp: Hlc) -> Option<ChangeOutcome> {
    let (step, expiry) = match &change.steps[..] {
        _ if change.shows == Shows::Before => return None,
        [step] => (step, None),
        [
            step @ Step { operation: Operation::Set(_), only: Only::Always, .. },
            Step { operation: Operation::Expire(at), only: Only::Always, .. },
        ] => (step, Some(at)),
        _ => return None,
    };
    let subkey = step.operation.subkey(step.field.clone());
    let existed = match (&step.operation, &step.field) {
        (Operation::Clear | Operation::Expire(_), _) => true,
        (operation, _) if removes(operation) => true,
        (Operation::Set(_), Some(_))
        | (Operation::Insert(_) | Operation::InsertForGood(_) | Operation::Score(..), _) => {
            return None;
        }
        _ => false,
    };
    let name = RowName::join(&change.key, &subkey.to_bytes());
    let written = group.iter().rfind(|(row, _)| row.key == name).map(|(_, delta)| delta);
    let mut element = None;
    if !existed {
        let row = Row::new([written?.entry.clone()], Context::default());
        element = Element::of(&subkey, &row).ok()?.filter(|_| change.shows == Shows::After);
    }
    // The deltas of a deleted or expiring collection do not tell its type.
    let value = RowName::join(&change.key, &[Kind::Value as u8]);
    let is_string = group.iter().any(|(row, _)| row.key == value);
    let kind = subkey.kind().or(change.kind).or(is_string.then_some(Kind::Value));
    if kind.is_none() && step.operation == Operation::Clear {
        return None;
    }
    let done = StepOutcome { applied: true, existed, changed: true, element };
    let expired = expiry.map(|at| StepOutcome {
        applied: true,
        existed: true,
        changed: at.is_some(),
        element: None,
    });
    let steps = std::iter::once(done).chain(expired).collect();
    Some(ChangeOutcome { applied: true, kind: kind.filter(|_| existed), steps, stamp })
}

/// A copy of a reply that shares no buffer with the storage engine, and its size in memory.
#[must_use]
pub fn saved_results(results: &Results) -> (Results, usize) {
    map_values(results, |value| *value = Bytes::copy_from_slice(value))
}

/// The approximate size of results in memory.
#[must_use]
pub fn results_bytes(results: &Results) -> usize {
    map_values(results, |_| {}).1
}

fn map_values(results: &Results, change: fn(&mut Bytes)) -> (Results, usize) {
    let (mut results, mut bytes) = (results.clone(), 0);
    let mut count = 0;
    let mut copy = |value: &mut Bytes| {
        bytes += value.len();
        change(value);
    };
    match &mut results {
        Results::Replies(replies) => copy(replies),
        Results::List(list) => {
            list.values.iter_mut().for_each(copy);
            count = 1 + list.values.len();
        }
        Results::Outcomes(outcomes) => {
            for outcome in outcomes {
                count += 1 + visit_values(outcome, &mut copy);
            }
        }
    }
    (results, bytes + count * OUTCOME_BYTES)
}

/// Visits the values of an outcome, and returns the number of its parts.
fn visit_values(outcome: &mut Outcome, visit: &mut impl FnMut(&mut Bytes)) -> usize {
    match outcome {
        Outcome::Got(got) => {
            got.values.iter_mut().for_each(|read| visit(&mut read.value));
            got.values.len()
        }
        Outcome::MultiGot(all) => {
            let values = all.iter_mut().flatten().flat_map(|got| &mut got.values);
            values.for_each(|read| visit(&mut read.value));
            all.len()
        }
        Outcome::Changed(done) => {
            let elements = done.steps.iter_mut().filter_map(|step| step.element.as_mut());
            elements.for_each(|element| visit_element(element, visit));
            done.steps.len()
        }
        Outcome::Key(found) => {
            for KeyElement { field, element, .. } in &mut found.elements {
                field.iter_mut().for_each(&mut *visit);
                visit_element(element, visit);
            }
            found.elements.len()
        }
        Outcome::Batch(batch) => batch.results.len(),
        _ => 0,
    }
}

fn visit_element(element: &mut Element, visit: &mut impl FnMut(&mut Bytes)) {
    match element {
        Element::Value(bytes) | Element::Member(bytes) | Element::Scored(bytes, _) => visit(bytes),
        Element::Versions(versions) => versions.iter_mut().for_each(visit),
        Element::On | Element::Registers(..) => {}
    }
}
