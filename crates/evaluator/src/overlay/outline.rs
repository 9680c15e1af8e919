//! Uses the long rows of a lattice without reading them; see [`meridian_crdt::summary`].

use bytes::Bytes;
use meridian_crdt::typed::Subkey;
use meridian_crdt::{Context, Row};
use meridian_types::Millis;

use super::unload::Residency;
use super::{KeyId, Overlay, encode};
use crate::{Snapshot, Stop};

impl<S: Snapshot> Overlay<'_, S> {
    /// As [`Snapshot::outline`]. It lists what the program has [added](Self::append). `None` if the
    /// program has used the row in another way, and so may have changed it.
    pub(crate) fn outline(
        &self,
        (key, subkey): (KeyId, &Subkey),
        merged: Option<u64>,
    ) -> Result<Option<Row>, Stop> {
        let state = &self.keys[key];
        let read = || self.snapshot.outline(&state.located, &encode(subkey), merged);
        let Some(cached) = state.rows.find(subkey).map(|id| &state.rows[id]) else {
            return read().map(Some).map_err(Stop::Aborted);
        };
        if cached.residency != Residency::Unread {
            return Ok(None);
        }
        let stored = read().map_err(Stop::Aborted)?;
        let added = cached.pending.iter().flat_map(|it| it.row.entries());
        let listed = stored.entries().iter().chain(added).cloned();
        Ok(stored.summary().map(|summary| Row::outline(summary.clone(), listed)))
    }

    /// The outline of a row, to measure it. A row that has none is loaded instead.
    pub(crate) fn measure(&mut self, key: KeyId, subkey: &Subkey) -> Result<Option<Row>, Stop> {
        let Some(row) = self.outline((key, subkey), None)? else { return Ok(None) };
        if row.summary().is_some() {
            return Ok(Some(row));
        }
        self.admit(key, (subkey.clone(), encode(subkey)), None, row);
        Ok(None)
    }

    /// Reads a row without keeping it, so that [additions](Self::append) do not pass over its entries.
    /// `None` if the program has used it already.
    pub(crate) fn peek(&self, key: KeyId, subkey: &Subkey) -> Result<Option<Row>, Stop> {
        let state = &self.keys[key];
        let read = || self.snapshot.row(&state.located, &encode(subkey)).map_err(Stop::Aborted);
        state.rows.find(subkey).is_none().then(read).transpose()
    }

    /// Adds a value that replaces nothing to a row that was only [measured](Self::measure) or
    /// [peeked](Self::peek) at.
    pub(crate) fn append(
        &mut self,
        (key, subkey): (KeyId, &Subkey),
        entry: (Option<Bytes>, Option<Millis>),
    ) -> Result<(), Stop> {
        let used = self.keys[key].rows.find(subkey);
        debug_assert!(used.is_none_or(|id| self.keys[key].rows[id].residency == Residency::Unread));
        let name = || (subkey.clone(), encode(subkey));
        let id = used.unwrap_or_else(|| self.admit(key, name(), None, Row::default()));
        // The write must not load the row.
        self.keys[key].rows[id].residency = Residency::Resident;
        let written = self.write_entry((key, subkey), entry, Some(Context::default()));
        self.keys[key].rows[id].residency = Residency::Unread;
        written.map(|()| self.group.note_unread())
    }
}
