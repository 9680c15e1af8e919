//! Which entries of the due index a row needs.
//!
//! A replica refuses no write for what it derives from it. A value that cannot be decoded therefore
//! only makes its row wait, and the collector reports it.

use meridian_crdt::typed::items::Position;
use meridian_crdt::typed::{Expiry, Head, Kind, Leftovers, Subkey, TOMBSTONE_EXPIRY};
use meridian_crdt::{ConflictPolicy, DotSet, Entry, Renewal, Row};
use meridian_types::{Hlc, Millis, Mutation, broken};
use smallvec::SmallVec;

use super::{DueIndex, history};
use crate::format::due::Slot;
use crate::format::key::{is_head, subkey_of};
use crate::tables::table::Table;

pub(crate) type Slots = SmallVec<Slot, 2>;
pub(crate) type Deadlines = SmallVec<Millis, 2>;

/// What the index has already been told of a row that is about to change.
#[derive(Default)]
pub(crate) struct Filed {
    /// Whether the row has an entry for its context, which goes with the context.
    pub(crate) has_context: bool,
    /// What a head row masks.
    cleared: DotSet,
    deadlines: Deadlines,
}

impl Filed {
    pub(crate) fn of(table: &Table, stored: &[u8], row: &Row) -> Self {
        let is_head = !row.entries().is_empty() && table.may_clear(stored).unwrap_or(false);
        let head = is_head.then(|| Head::of(row.entries()).ok()).flatten();
        Self {
            has_context: !row.context().is_empty(),
            cleared: head.map(|head| head.cleared).unwrap_or_default(),
            deadlines: deadlines(table, stored, row),
        }
    }

    pub(crate) fn has_deadline(&self) -> bool {
        !self.deadlines.is_empty()
    }
}

impl DueIndex {
    /// The entries that a row needs beyond those of its earlier version. For a blind write, the row
    /// holds only the new entry.
    pub(crate) fn slots(&self, table: &Table, stored: &[u8], row: &Row, before: &Filed) -> Slots {
        let mut slots = Slots::new();
        let mut waits = row.entries().iter().any(is_never_shown);
        if table.is_typed() {
            waits |= add_typed(&mut slots, stored, row, before).unwrap_or(true);
        }
        if waits && !broken(Mutation::DueIndexSkipsTombstones) {
            slots.push(Slot::Waiting);
        }
        if !row.context().is_empty() {
            slots.push(Slot::Context);
        }
        slots.extend(history::slot_of_row(table, stored, row));
        let new = deadlines(table, stored, row).into_iter();
        for deadline in new.filter(|it| before.deadlines.binary_search(it).is_err()) {
            let slot = self.slot_of(deadline, written(row).unwrap_or_default(), stored);
            if slots.last() != Some(&slot) && !broken(Mutation::DueIndexSkipsDeadlines) {
                slots.push(slot);
            }
        }
        slots
    }

    pub(crate) fn slot_of(&self, deadline: Millis, written: Millis, stored: &[u8]) -> Slot {
        Slot::of_deadline(deadline, written, self.group_of(stored))
    }
}

/// Adds the entries that only typed rows need. Returns whether the row waits, if it can be decoded.
fn add_typed(slots: &mut Slots, stored: &[u8], row: &Row, before: &Filed) -> Option<bool> {
    // A row that a join has removed may have been the last one of its head.
    if row.entries().is_empty() {
        return Some(true);
    }
    let (_, Some((kind, member))) = subkey_of(stored).and_then(Subkey::parse).ok()? else {
        let cleared = Head::of(row.entries()).ok()?.cleared;
        slots.extend((!cleared.is_subset(&before.cleared)).then_some(Slot::Sweep));
        return Some(true);
    };
    match Position::of(member).filter(|_| kind == Kind::LIST) {
        Some(Position::Deleted) => Some(true),
        Some(Position::Item(policy, _)) => {
            Some(policy == ConflictPolicy::Lww && row.entries().len() > 1)
        }
        None => {
            let leftovers = Leftovers::of((kind, member), row.entries()).ok()?;
            leftovers.foldable.iter().for_each(|actor| slots.push(Slot::Counter(*actor)));
            Some(leftovers.is_deleted)
        }
    }
}

/// Whether an entry is a tombstone, a renewal or a fold record.
fn is_never_shown(entry: &Entry) -> bool {
    entry.value.is_none() || entry.expires.is_some_and(|at| at <= TOMBSTONE_EXPIRY)
}

/// Whether renewals or fold records decide when the values of a row expire.
pub(crate) fn is_annotated(row: &Row) -> bool {
    row.entries().iter().any(|entry| entry.expires == Some(Renewal::EXPIRES))
}

/// The times at which something of a row expires, in ascending order.
pub(crate) fn deadlines(table: &Table, stored: &[u8], row: &Row) -> Deadlines {
    let own = |row: &Row| -> Deadlines {
        row.entries().iter().filter(|it| it.value.is_some()).filter_map(|it| it.expires).collect()
    };
    let mut deadlines = match row.entries() {
        entries if table.is_typed() && is_head(stored) => {
            Expiry::deadlines_of(entries).unwrap_or_default().into()
        }
        entries if entries.iter().all(|it| it.expires.is_none()) => return Deadlines::new(),
        _ if !is_annotated(row) => own(row),
        // A blind write cannot see the values that it renews.
        [entry] => entry.renewal().and_then(|it| it.until()).into_iter().collect(),
        _ => own(&row.renewed()),
    };
    deadlines.retain(|at| *at > TOMBSTONE_EXPIRY);
    deadlines.sort_unstable();
    deadlines.dedup();
    deadlines
}

/// The time of a row's last write. A tombstone that only carries a receipt has none.
pub(crate) fn written(row: &Row) -> Option<Millis> {
    row.entries().iter().map(|entry| entry.stamp).max().filter(|it| it.0 > 0).map(Hlc::millis)
}
