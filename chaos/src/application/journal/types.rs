//! Finds the writes that a concurrent write of another type hides on a typed table.

use std::collections::BTreeMap;

use super::{Adds, Damage, Effect, Entry, Journal, Loss, Row, Suspect, Timeline, Type, Unrecorded};
use crate::history::{Cause, FindingKind};

const OTHER_TYPE: &str = "the two writes have different types, and one hides the other";

/// A write of a key, and the field or member that it changes.
type Write<'a> = (Option<&'a [u8]>, &'a Entry);

/// The most serious case of each key.
pub(super) fn hidden(
    journal: &Journal,
    table: Unrecorded<'_>,
    timeline: &Timeline<'_>,
) -> Vec<Damage> {
    let rows = Vec::from_iter(journal.rows_of(table.table).take_while(|_| table.is_typed));
    let keys = rows.chunk_by(|a, b| a.0.key == b.0.key).filter_map(|rows| {
        let writes = rows.iter().flat_map(|&(row, entries)| {
            entries.iter().map(move |it| (row.sort_key.as_deref(), it))
        });
        let mut writes = Vec::from_iter(writes);
        writes.sort_by_key(|it| it.1.order());
        let (field, (loss, lost, winner)) = Key { journal, table, timeline, writes }.worst()?;
        let row = Row { sort_key: field.map(<[u8]>::to_vec), ..rows[0].0.clone() };
        let writes = [winner.found("won", timeline), lost.found("discarded", timeline)];
        let damage = Damage::new(&row, FindingKind::DiscardedWrites, loss, OTHER_TYPE, writes);
        Some(damage.caused_by(Some(Cause::OtherType)))
    });
    keys.collect()
}

/// The writes of a key and of all its parts, in their order.
struct Key<'a> {
    journal: &'a Journal,
    table: Unrecorded<'a>,
    timeline: &'a Timeline<'a>,
    writes: Vec<Write<'a>>,
}

impl<'a> Key<'a> {
    /// Also returns the field, if the types are those of one.
    fn worst(&self) -> Option<(Option<&'a [u8]>, Suspect<'a>)> {
        let Self { journal, timeline, writes, .. } = self;
        // For the key and each field, the last write of each datacenter and type.
        let mut places: BTreeMap<_, BTreeMap<(_, (Type, bool)), usize>> = BTreeMap::new();
        let mut worst: Option<(_, Suspect<'a>)> = None;
        for (at, &(part, write)) in writes.iter().enumerate() {
            let (of_key, of_field) = match write.effect {
                Effect::Update { adds: Adds::No, types, .. } if types.0 != Type::Bounded => {
                    continue;
                }
                Effect::Assign { types, .. } | Effect::Update { types, .. } => types,
                _ => continue,
            };
            for (place, of) in [(None, of_key)].into_iter().chain(of_field.map(|it| (part, it))) {
                // A string comes before the increments that it may hide.
                let rank = (of, of == Type::Value && write.effect.is_update());
                let latest = places.entry(place).or_default();
                for (&(_, other_rank), &other_at) in latest.iter().filter(|it| it.0.1 != rank) {
                    let other = writes[other_at].1;
                    let [winner, lost] =
                        if rank < other_rank { [write, other] } else { [other, write] };
                    let most =
                        if of == other_rank.0 { hides_increments(winner) } else { Loss::Certain };
                    let known = worst.map_or(Loss::Harmless, |it| it.1.0);
                    if most > known && !journal.has_seen(write, other, timeline) {
                        let loss = most.min(self.judge(place, [other_at, at]));
                        worst =
                            if loss > known { Some((place, (loss, lost, winner))) } else { worst };
                    }
                }
                latest.insert((timeline.dc(write), rank), at);
            }
        }
        worst
    }

    /// Whether the writes at two positions were concurrent, and both still there when they met.
    fn judge(&self, place: Option<&[u8]>, positions: [usize; 2]) -> Loss {
        let Self { journal, table, timeline, writes } = self;
        let pair @ [first, second] = positions.map(|at| writes[at].1);
        let meet = timeline.meet(pair);
        let has_expired = |it: &Entry| table.deadline(it).is_some_and(|end| end <= meet);
        let mut is_certain = pair.iter().all(|it| it.is_acknowledged() && it.certainty() == Loss::Certain)
            && timeline.has_missed(second, first)
            // A client that has failed over may have meant to replace its own value.
            && !(first.has_process_of(second) && timeline.explains_move(first, second))
            && !journal.truncations.may_be_within(table.table, first.attempt.began, meet);
        for at in positions {
            let (own, write) = writes[at];
            let later = writes[at + 1..].iter().take_while(|it| it.1.attempt.began < meet);
            let mut later = later.filter(|(_, it)| timeline.may_follow(it, write));
            let ends = |&&(part, it): &&Write<'_>| match it.effect {
                Effect::Assign { .. } => part.is_none() || part == place,
                Effect::Update { .. } | Effect::Grant | Effect::Decide => false,
                Effect::Expire(_) => has_expired(it) || has_expired(write),
                _ => place.is_none() || part.is_none() || part == place,
            };
            match later.find(ends) {
                None if own.is_none() && has_expired(write) => return Loss::Harmless,
                None => {}
                Some(&(part, it)) => {
                    let is_whole = it.replaces() && (part.is_none() || part == place);
                    if is_whole && it.is_acknowledged() && journal.has_seen(it, write, timeline) {
                        return Loss::Harmless;
                    }
                    is_certain = false;
                }
            }
        }
        // A pop that was already waiting may have taken one of them.
        let is_taken = |&(_, it): &Write<'_>| {
            it.effect.removes_some() && pair.iter().any(|write| timeline.may_follow(it, write))
        };
        match is_certain && !writes[..positions[1]].iter().any(is_taken) {
            true => journal.unless_blind(pair, timeline),
            false => Loss::UnknownType,
        }
    }
}

/// Increments are added to a number, and hidden by any other string.
fn hides_increments(assignment: &Entry) -> Loss {
    let Effect::Assign { text, hash: Some(_), .. } = &assignment.effect else {
        return Loss::UnknownType;
    };
    let is_integer = text.parse::<i64>().is_ok_and(|it| it.to_string() == *text);
    match text.parse::<f64>() {
        Ok(number) if is_integer || number.is_finite() && number.to_string() == *text => {
            Loss::Harmless
        }
        Ok(_) => Loss::UnknownType,
        Err(_) => Loss::Certain,
    }
}
