//! Uses the long rows of a lattice without reading them; see [`meridian_crdt::summary`].

use bytes::Bytes;
use meridian_crdt::summary::Extent;
use meridian_crdt::typed::Subkey;
use meridian_crdt::{Context, Row};
use meridian_types::Millis;

use super::unload::Residency;
use super::{KeyId, Overlay, encode};
use crate::{Snapshot, Stop};

impl<S: Snapshot> Overlay<'_, S> {
    /// As [`Snapshot::outline`]. `None` if the program has used the row, and so may have changed it.
    pub(crate) fn outline(
        &self,
        (key, subkey): (KeyId, &Subkey),
        merged: Option<u64>,
    ) -> Result<Option<Row>, Stop> {
        let state = &self.keys[key];
        let read = || self.snapshot.outline(&state.located, &encode(subkey), merged);
        state.rows.find(subkey).is_none().then(read).transpose().map_err(Stop::Aborted)
    }

    /// Measures a row by its outline. A row that has none is loaded instead.
    pub(crate) fn measure(&mut self, key: KeyId, subkey: &Subkey) -> Result<Option<Extent>, Stop> {
        let Some(row) = self.outline((key, subkey), None)? else { return Ok(None) };
        if row.summary().is_some() {
            return Ok(Some(row.extent()));
        }
        self.admit(key, (subkey.clone(), encode(subkey)), None, row);
        Ok(None)
    }

    /// Adds a value that replaces nothing to a row that has just been [measured](Self::measure).
    pub(crate) fn append(
        &mut self,
        (key, subkey): (KeyId, &Subkey),
        entry: (Option<Bytes>, Option<Millis>),
    ) -> Result<(), Stop> {
        debug_assert!(self.keys[key].rows.find(subkey).is_none(), "the row must be unused");
        let id = self.admit(key, (subkey.clone(), encode(subkey)), None, Row::default());
        let written = self.write_entry((key, subkey), entry, Some(Context::default()));
        self.keys[key].rows[id].residency = Residency::Unread;
        written
    }
}
