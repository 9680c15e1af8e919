//! When the values of a table with a merge function come up for a fold.
//!
//! Entries name the time of a write, so a change of the table's history applies to them at once.

use meridian_crdt::Row;
use meridian_crdt::typed::items::Position;
use meridian_types::Millis;

use crate::format::due::Slot;
use crate::format::key::subkey_of;
use crate::tables::table::Table;

/// A history spans so many windows, and a busy key is folded once in each.
const WINDOWS: u64 = 8;
const MIN_WINDOW_MS: u64 = 1_000;

/// The writes of one window share an entry.
pub(crate) fn window_ms(table: &Table) -> u64 {
    (table.settings.history_ms(&table.def.options) / WINDOWS).max(MIN_WINDOW_MS)
}

pub(crate) fn slot_of(table: &Table, written: Millis) -> Slot {
    Slot::History(Millis(written.0 - written.0 % window_ms(table)))
}

/// The times at which the values of a row were written.
pub(crate) fn written(row: &Row) -> impl Iterator<Item = Millis> {
    row.entries().iter().filter(|it| it.is_plain_value()).map(|it| it.stamp.millis())
}

/// The first entry that a row needs; the look at that one files the next. A fold takes two values,
/// but a blind write knows only its own.
pub(crate) fn slot_of_row(table: &Table, stored: &[u8], row: &Row) -> Option<Slot> {
    table.def.options.merge.as_ref()?;
    if table.is_typed() && Position::of_encoded(subkey_of(stored).ok()?)? == Position::Deleted {
        return None;
    }
    let mut times = written(row);
    let first = times.next()?;
    let (mut oldest, mut second) = (first, None);
    for time in times {
        second = Some(second.unwrap_or(Millis(u64::MAX)).min(time.max(oldest)));
        oldest = oldest.min(time);
    }
    Some(slot_of(table, second.unwrap_or(oldest)))
}
