//! Runs commands on lists.

mod elements;

use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use meridian_crdt::typed::bounded;
use meridian_crdt::typed::list::{Side, is_position};
use meridian_crdt::typed::stream::Section;
use meridian_service::{Expiry, ListCommand, ListOperation, ListOutcome, Only, RequestError};

use self::elements::List;
use crate::bounded::Bounded;
use crate::budget::MAX_REPLY_BYTES;
use crate::check::check_count;
use crate::overlay::Overlay;
use crate::stream::Stream;
use crate::{Settings, Snapshot, Stop};

/// Checks the arguments of a command.
pub(crate) fn check(command: &ListCommand, settings: &Settings<'_>) -> Result<(), Stop> {
    let (operation, limits) = (&command.operation, &settings.limits);
    check_count(operation.values().count(), limits).map_err(Stop::Failed)?;
    for value in operation.values() {
        limits.check_value(value.len()).map_err(|error| Stop::Failed(error.into()))?;
    }
    match operation {
        ListOperation::Restore { elements } if elements.iter().any(|it| !is_position(&it.0)) => {
            Err(Stop::invalid("elements", "a list position is malformed"))
        }
        _ => Ok(()),
    }
}

/// Runs a checked command.
pub(crate) fn run<S: Snapshot>(
    overlay: &mut Overlay<'_, S>,
    ListCommand { key, operation, expiry, .. }: &ListCommand,
) -> Result<ListOutcome, Stop> {
    let mut outcome = ListOutcome::default();
    let mut list = match operation {
        ListOperation::Restore { elements }
            if elements.iter().any(|it| bounded::is_position(&it.0)) =>
        {
            outcome.changed = Bounded::open(overlay, key)?.restore(elements, *expiry)?.into();
            return Ok(outcome);
        }
        ListOperation::Restore { elements }
            if elements.iter().any(|it| Section::of(&it.0).is_some()) =>
        {
            Stream { key: overlay.key(key)?, overlay }.restore(elements, *expiry)?;
            outcome.changed = elements.len() as u64;
            return Ok(outcome);
        }
        // A queue is popped at the other end.
        ListOperation::Push { side, .. } => List::open(overlay, key, side.opposite())?,
        ListOperation::Pop { side, .. } | ListOperation::Move { from: side, .. } => {
            List::open(overlay, key, *side)?
        }
        _ => List::open(overlay, key, Side::Left)?,
    };
    // Restored elements must not make those of an existing list expire earlier.
    let joins = matches!(operation, ListOperation::Restore { .. }) && list.len() > 0;
    let only = if joins { Only::Higher } else { Only::Always };
    apply(&mut list, operation, &mut outcome)?;
    match expiry {
        Expiry::At(at) if operation.writes() => list.expire(Some(*at), &only)?,
        Expiry::Never if operation.writes() => list.expire(None, &only)?,
        _ => {}
    }
    (outcome.length, outcome.changed) = (list.len(), list.changed());
    Ok(outcome)
}

fn apply<S: Snapshot>(
    list: &mut List<'_, '_, S>,
    operation: &ListOperation,
    outcome: &mut ListOutcome,
) -> Result<(), Stop> {
    match operation {
        ListOperation::Length => {}
        ListOperation::Range { start, stop } => {
            let elements = read(list, span(*start, *stop, list.len()))?;
            outcome.values = elements.into_iter().map(|(_, value)| value).collect();
        }
        ListOperation::Find { value, from, skip, count, within } => {
            let found = find(list, (value, *from), (*skip, *count), or_all(*within))?;
            outcome.indexes = found.into_iter().map(|(index, _)| index).collect();
        }
        ListOperation::Push { only_existing: true, .. } if list.len() == 0 => {}
        ListOperation::Push { side, values, .. } => list.push(*side, values)?,
        ListOperation::Pop { side, count } => outcome.values = pop(list, *side, *count)?,
        ListOperation::PopExpected { side, value } => {
            outcome.values = pop(list, *side, 1)?;
            if outcome.values.first() != Some(value) {
                return Err(Stop::Failed(RequestError::list_changed()));
            }
        }
        ListOperation::Move { from, destination, to } => {
            let Some((position, value)) = take(list, *from, 0..1)?.pop() else { return Ok(()) };
            outcome.values = vec![value];
            // Pushing first keeps the TTL of a list that rotates its only element.
            list.push_to(destination, *to, &outcome.values)?;
            list.remove(position)?;
        }
        ListOperation::Set { index, value } => {
            for (position, _) in read(list, span(*index, *index, list.len()))? {
                list.put(position, value)?;
            }
        }
        ListOperation::Insert { side, pivot, value } => {
            for (index, _) in find(list, (pivot, Side::Left), (0, 1), u64::MAX)? {
                list.insert(index + u64::from(*side == Side::Right), value)?;
            }
        }
        ListOperation::Remove { value, from, count } => {
            for (_, position) in find(list, (value, *from), (0, *count), u64::MAX)? {
                list.remove(position)?;
            }
        }
        ListOperation::Trim { start, stop } => list.trim(span(*start, *stop, list.len()))?,
        ListOperation::Restore { elements } => {
            for (position, value) in elements {
                list.put(position.clone(), value)?;
            }
        }
        _ => return Err(Stop::invalid("operation", "this version does not support it")),
    }
    Ok(())
}

const fn or_all(limit: u64) -> u64 {
    if limit == 0 { u64::MAX } else { limit }
}

/// The indexes from `start` to `stop` that a list has. Negative ones count from the right.
fn span(start: i64, stop: i64, len: u64) -> Range<u64> {
    let absolute = |index: i64| i128::from(index) + if index < 0 { i128::from(len) } else { 0 };
    let clamp = |index: i128| u64::try_from(index.max(0)).unwrap_or(len).min(len);
    let start = clamp(absolute(start));
    start..clamp(absolute(stop) + 1).max(start)
}

/// The positions and values at some distances from one end, nearest first.
fn take<S: Snapshot>(
    list: &mut List<'_, '_, S>,
    side: Side,
    distances: Range<u64>,
) -> Result<Vec<(Bytes, Bytes)>, Stop> {
    let (mut elements, mut bytes) = (Vec::new(), 0);
    list.walk(side, distances, |position, value| {
        bytes += value.len();
        elements.push((position, value));
        if bytes > MAX_REPLY_BYTES { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })?;
    if bytes > MAX_REPLY_BYTES {
        return Err(Stop::Failed(RequestError::AnswerFull { limit: MAX_REPLY_BYTES }));
    }
    list.charge_reply(bytes);
    Ok(elements)
}

/// The positions and values at some indexes, read from the nearer end.
fn read<S: Snapshot>(
    list: &mut List<'_, '_, S>,
    indexes: Range<u64>,
) -> Result<Vec<(Bytes, Bytes)>, Stop> {
    let from_right = list.len() - indexes.end..list.len() - indexes.start;
    if indexes.start <= from_right.start || indexes.end - indexes.start > elements::LONG_WALK {
        return take(list, Side::Left, indexes);
    }
    let mut elements = take(list, Side::Right, from_right)?;
    elements.reverse();
    Ok(elements)
}

fn pop<S: Snapshot>(
    list: &mut List<'_, '_, S>,
    side: Side,
    count: u64,
) -> Result<Vec<Bytes>, Stop> {
    let popped = take(list, side, 0..count)?.into_iter();
    popped.map(|(position, value)| list.remove(position).map(|()| value)).collect()
}

/// The indexes and positions of up to `count` matches, after skipping `skip` of them.
fn find<S: Snapshot>(
    list: &mut List<'_, '_, S>,
    (wanted, from): (&Bytes, Side),
    (mut skip, count): (u64, u64),
    within: u64,
) -> Result<Vec<(u64, Bytes)>, Stop> {
    let (last, mut distance, mut found) = (list.len().saturating_sub(1), 0, Vec::new());
    list.walk(from, 0..within, |position, value| {
        let index = if from == Side::Left { distance } else { last.saturating_sub(distance) };
        distance += 1;
        match skip.checked_sub(1) {
            _ if value != *wanted => {}
            Some(left) => skip = left,
            None => found.push((index, position)),
        }
        match found.len() as u64 == or_all(count) {
            true => ControlFlow::Break(()),
            false => ControlFlow::Continue(()),
        }
    })?;
    Ok(found)
}
