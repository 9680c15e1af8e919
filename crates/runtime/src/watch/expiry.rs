//! Finds when expiry changes a key in a way that its delivered state does not announce: a sibling
//! leaves a merged value, or the elements of a typed key end at different times.

use bytes::Bytes;
use meridian_crdt::typed::Timeline;
use meridian_evaluator::later_deadline;
use meridian_store::Store;
use meridian_types::Millis;

use crate::cluster::TableRef;
use crate::read::{Lifetimes, RowError};

/// The number of elements that an event shows of a typed key.
pub(super) const ELEMENTS: usize = 1_000;

/// The future of a key whose parts do not all end at its reported expiry time.
#[derive(Clone, Copy, Debug)]
pub(super) struct PartialExpiry {
    /// When its state changes next.
    pub(super) next: Millis,
    /// When its last part ends, if that is known.
    pub(super) end: Option<Millis>,
}

impl PartialExpiry {
    /// Evaluates a stored key at the time `at`, which is not after `now`. With `expiries`, its
    /// announced deadlines count too.
    pub(super) fn of(
        store: &Store,
        table: &TableRef,
        key: &Bytes,
        (at, now): (Millis, Millis),
        expiries: bool,
    ) -> Result<Option<Self>, RowError> {
        if table.is_typed() {
            return store.with_slot((table.def.id, store.vnode_of(key)), None, now, |slot| {
                let key = slot.locate(key)?;
                let lifetimes = Lifetimes::new(&slot.row(&key, b"")?, at)?;
                // Otherwise only a string matters, and whether it hides an element.
                let limit = if lifetimes.has_deadlines() { ELEMENTS + 1 } else { 2 };
                let rows = lifetimes.first(slot, &key, limit)?;
                // Elements that were not read may end at the next deadline, or never.
                let unread =
                    if rows.len() == limit { &[lifetimes.next_deadline(), None][..] } else { &[] };
                Ok(Self::of_elements(&rows.concat(), unread, expiries))
            })?;
        }
        let row = store.read(&store.row_key(&table.def, key.clone()))?.row;
        Ok(Self::of_siblings(table, row.for_readers().live(at).map(|it| it.expires), expiries))
    }

    /// As [`Self::of`], from the deadlines of a plain key's values.
    pub(super) fn of_siblings(
        table: &TableRef,
        deadlines: impl Iterator<Item = Option<Millis>>,
        expiries: bool,
    ) -> Option<Self> {
        // Siblings that are not merged each show their own deadline.
        if table.def.options.merge.is_none() && !expiries {
            return None;
        }
        first_event(&Vec::from_iter(deadlines), expiries).map(|next| Self { next, end: None })
    }

    fn of_elements(
        timelines: &[Timeline],
        unread: &[Option<Millis>],
        expiries: bool,
    ) -> Option<Self> {
        let stages = timelines.iter().flat_map(|it| &it.stages).map(|stage| stage.until);
        let mut deadlines = Vec::from_iter(stages.chain(unread.iter().copied()));
        let end = deadlines.iter().copied().reduce(later_deadline)?;
        deadlines.push(timelines.first()?.key_deadline);
        first_event(&deadlines, expiries).map(|next| Self { next, end })
    }
}

pub(super) fn first_event(deadlines: &[Option<Millis>], expiries: bool) -> Option<Millis> {
    let first = deadlines.iter().copied().flatten().min();
    first.filter(|_| expiries || deadlines.iter().any(|deadline| *deadline != first))
}

/// The earlier of two times, of which `None` never comes.
pub(super) fn earlier(one: Option<Millis>, other: Option<Millis>) -> Option<Millis> {
    one.into_iter().chain(other).min()
}
