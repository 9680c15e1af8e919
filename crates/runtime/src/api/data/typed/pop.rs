//! Takes members away from a set or a sorted set: the replica that leads the change chooses them, in its
//! turn, and removes them by their names.

use std::borrow::Cow;
use std::sync::Arc;

use meridian_crdt::typed::{Kind, Operation, Part, Selection, Span, Subkey};
use meridian_service::{Change, Effect, End, Only, Pop, RequestError, Shows, Step};
use meridian_store::Look;
use meridian_types::Millis;

use super::lead::rows_of;
use super::{TypedWrites, Witness};
use crate::cluster::TableRef;
use crate::replica::MAX_ARRANGED;

/// A key before its change.
pub(super) struct Looked<'a> {
    /// What is done, by names.
    pub(super) change: Cow<'a, Change>,
    /// The rows that were looked at.
    pub(super) subkeys: Vec<Subkey>,
    /// Which of them is each step's.
    pub(super) places: Vec<usize>,
    pub(super) key: Look,
}

impl TypedWrites {
    /// Looks at what a change is about. `None` where the members to be taken are not known: see
    /// [`Self::arrange`].
    pub(super) fn look_for<'a>(
        &self,
        table: &TableRef,
        change: &'a Change,
        known: Option<Witness>,
        now: Millis,
    ) -> Result<Option<Looked<'a>>, RequestError> {
        let not_changed = |error| self.not_changed(&error, change.consistency);
        let Some(pop) = change.pop else {
            let (mut subkeys, places) = rows_of(&change.steps);
            subkeys.extend(known.map(|witness| witness.row));
            let key = self.store.look(&table.def, &change.key, &subkeys, now);
            let (change, key) = (Cow::Borrowed(change), key.map_err(not_changed)?);
            return Ok(Some(Looked { change, subkeys, places, key }));
        };
        let (kind, selection) = (change.kind.unwrap_or(Kind::Set), self.selection(pop));
        let found = self.store.look_for(&table.def, &change.key, (kind, &selection), now);
        let Some((subkeys, key)) = found.map_err(not_changed)? else { return Ok(None) };
        let removal = |subkey: &Subkey| {
            let operation = match &subkey.part {
                Part::Row(Kind::SortedSet, member) => Operation::Unscore(member.clone()),
                Part::Row(_, member) => Operation::Remove(member.clone()),
                Part::Head => return None,
            };
            Some(Step { field: None, operation, only: Only::Present })
        };
        let steps = subkeys.iter().filter_map(removal).collect();
        // Another try may choose others, so these steps have no names.
        let change = Change { steps, shows: Shows::Before, write_id: None, ..change.clone() };
        let places = (0..subkeys.len()).collect();
        Ok(Some(Looked { change: Cow::Owned(change), subkeys, places, key }))
    }

    fn selection(&self, Pop { end, count }: Pop) -> Selection {
        let span = match end {
            End::Random => Span::Random { seed: self.env.random(), repeats: false },
            End::Lowest | End::Highest => Span::All,
        };
        Selection { span, reversed: end == End::Highest, skip: 0, count: count as u64 }
    }

    /// Finds the members that a change is to take some of: for the so many-th time.
    pub(super) async fn arrange_for(
        self: &Arc<Self>,
        table: &TableRef,
        change: &Change,
        time: usize,
    ) -> Result<(), RequestError> {
        let Some(pop) = change.pop.filter(|_| time <= MAX_ARRANGED) else {
            let queue = "sets whose members are taken at the same time";
            return Err(RequestError::Overloaded { queue, limit: MAX_ARRANGED });
        };
        let (kind, selection) = (change.kind.unwrap_or(Kind::Set), self.selection(pop));
        self.replica.arrange(&table.def, &change.key, kind, &selection).await.map_err(|refusal| {
            let (why, effect) = (refusal.to_string(), Effect::NotApplied);
            RequestError::Storage { why, effect }
        })
    }
}

/// Refuses to take what nothing can be taken from.
pub(super) fn check_pop(change: &Change, pop: Pop) -> Result<(), RequestError> {
    let refused = |why: String| Err(RequestError::InvalidArgument { what: "pop", why });
    match (change.kind, pop.end) {
        _ if !change.steps.is_empty() => refused("cannot be combined with steps".to_owned()),
        _ if pop.count > Pop::MAX_COUNT => {
            refused(format!("{} members; at most {} are allowed", pop.count, Pop::MAX_COUNT))
        }
        (Some(Kind::SortedSet), End::Lowest | End::Highest) | (Some(Kind::Set), End::Random) => {
            Ok(())
        }
        (kind, end) => refused(format!(
            "cannot pop {end:?} from {kind:?}; a set pops any member, a sorted set its \
                 lowest or highest"
        )),
    }
}
