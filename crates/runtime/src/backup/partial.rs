//! Recognises rows that may show one part of a batch, whose rest the replicas have yet to receive.

use bytes::Bytes;
use meridian_crdt::typed::items::Position;
use meridian_crdt::typed::{Kind, Part, Subkey, needs_reset};
use meridian_crdt::{DotSet, Row};

/// Writes that the replicas must have between them, so that every batch in this row is whole.
///
/// Repair copies rows rather than batches, but leaves its source's clock in each row's context
/// ([`Row::join_answer`]). That clock includes the entry, unlike a writer's context, and the rest of
/// the entry's batch, which has the same actor.
pub(super) fn required_writes(subkey: &Bytes, row: &Row) -> DotSet {
    let (context, mut required) = (row.context().dots(), DotSet::default());
    if !context.is_empty() && repeats_earlier_writes(subkey, row) {
        return context.counted();
    }
    for dot in row.entries().iter().map(|entry| entry.dot) {
        if let Some(seen) = context.counters(dot.actor).filter(|it| it.highest() >= dot.counter) {
            required.insert_counters(dot.actor, seen);
        }
    }
    required
}

/// A write to a head row, to the range tombstones or to a counter in a collection repeats the
/// earlier ones, and so can deliver a part of their batches.
fn repeats_earlier_writes(subkey: &Bytes, row: &Row) -> bool {
    *subkey == Position::Deleted.encoded()
        || Subkey::from_bytes(subkey).is_ok_and(|subkey| match subkey.part {
            Part::Head => true,
            Part::Row(Kind::Value, _) if subkey.field.is_none() => false,
            Part::Row(..) => needs_reset(&subkey, row).unwrap_or(true),
        })
}
