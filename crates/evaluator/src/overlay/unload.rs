//! Bounds the stored values that a program keeps in memory.
//!
//! A small command can use many large rows, as a touch or a delete does. The rows beyond an allowance
//! are *transient*: between two steps they keep only their dots and pending writes, and their stored
//! values are read again when they are needed.
//!
//! INVARIANT: nobody holds the [`RowId`] of a transient row across [`Overlay::unload`].

use std::borrow::Cow;

use bytes::Bytes;
use meridian_crdt::typed::Part;
use meridian_crdt::{ConflictPolicy, Context, Delta, Entry, Row};

use super::rows::{CachedRow, RowId};
use super::{KeyId, KeyState, Overlay};
use crate::{Snapshot, Stop};

/// A program keeps so many bytes of stored values to its end.
const RESIDENT_BYTES: usize = 8 << 20;

/// A row with fewer bytes of values costs about as much without them.
const MIN_TRANSIENT_BYTES: usize = 512;

/// Whether a cached row has its stored values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Residency {
    Resident,
    /// Transient, and whole at present.
    Loaded,
    /// Transient, with empty values in place of the stored ones.
    Unloaded,
    /// Transient, and without any stored entry: the program has only [added](Overlay::append) some.
    Unread,
}

impl Residency {
    pub(super) const fn is_whole(self) -> bool {
        matches!(self, Self::Resident | Self::Loaded)
    }
}

/// The memory that the cached rows of a program take.
#[derive(Debug, Default)]
pub(super) struct Residents {
    bytes: usize,
    loaded: Vec<(KeyId, RowId)>,
}

impl Residents {
    /// Accounts for a row that was read for the first time. Every step may need a head row.
    pub(super) fn admit(
        &mut self,
        (key, id): (KeyId, RowId),
        cached: &mut CachedRow,
        value_bytes: usize,
    ) {
        if cached.subkey.part == Part::Head
            || value_bytes < MIN_TRANSIENT_BYTES
            || self.bytes + value_bytes <= RESIDENT_BYTES
        {
            self.bytes += value_bytes;
        } else {
            cached.residency = Residency::Loaded;
            self.loaded.push((key, id));
        }
    }
}

/// `row`, with the values that `stored` has for the same dots.
pub(super) fn with_values_of(row: &Row, stored: &Row) -> Row {
    let entries = row.entries().iter().map(|it| stored.entry(it.dot).unwrap_or(it).clone());
    let mut filled = Row::new(entries, row.context().clone());
    filled.copy_write_contexts(row);
    filled
}

fn with_additions(mut row: Row, additions: &Row) -> Row {
    for entry in additions.entries().iter().cloned() {
        let delta = Delta { entry, context: Context::default() };
        row.apply_keeping_context(ConflictPolicy::Siblings, delta);
    }
    row
}

/// Short values go too, because each keeps the buffer of the whole row alive.
pub(super) fn without_values(row: &Row) -> Row {
    let emptied = |it: &Entry| Entry { value: it.value.as_ref().map(|_| Bytes::new()), ..*it };
    Row::new(row.entries().iter().map(emptied), row.context().clone())
}

impl CachedRow {
    fn set_stored(&mut self, stored: Row, residency: Residency) {
        if let Some(pending) = &mut self.pending {
            pending.row = match self.residency {
                Residency::Unread => with_additions(stored.clone(), &pending.row),
                _ => with_values_of(&pending.row, &stored),
            };
        }
        (self.stored, self.residency) = (stored, residency);
    }

    /// Drops the stored values of a transient row.
    pub(super) fn unload(&mut self) {
        if matches!(self.residency, Residency::Loaded | Residency::Unloaded) {
            self.set_stored(without_values(&self.stored), Residency::Unloaded);
        }
    }
}

impl<S: Snapshot> Overlay<'_, S> {
    /// Drops the stored values of all transient rows.
    pub(crate) fn unload(&mut self) {
        self.unload_except(None);
    }

    pub(super) fn unload_except(&mut self, used: Option<(KeyId, RowId)>) {
        for (key, id) in self.residents.loaded.extract_if(.., |it| Some(*it) != used) {
            self.keys[key].rows[id].unload();
        }
    }

    /// Makes a cached row whole.
    pub(super) fn reload(&mut self, key: KeyId, id: RowId) -> Result<(), Stop> {
        let state = &mut self.keys[key];
        if !state.rows[id].residency.is_whole() {
            let stored = self.snapshot.row(&state.located, &state.rows[id].encoded);
            state.rows[id].set_stored(stored.map_err(Stop::Aborted)?, Residency::Loaded);
            self.residents.loaded.push((key, id));
        }
        Ok(())
    }
}

/// A whole cached row for a scan, which leaves an unloaded one as it is.
pub(super) fn whole<'r, S: Snapshot>(
    snapshot: &S,
    state: &KeyState<S::Key>,
    cached: &'r CachedRow,
) -> Result<Cow<'r, CachedRow>, Stop> {
    if cached.residency.is_whole() {
        return Ok(Cow::Borrowed(cached));
    }
    let stored = snapshot.row(&state.located, &cached.encoded).map_err(Stop::Aborted)?;
    let mut copy = cached.clone();
    copy.set_stored(stored, Residency::Loaded);
    Ok(Cow::Owned(copy))
}
