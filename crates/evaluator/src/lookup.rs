//! Finds the data type of a key or field.
//!
//! The type is that of the first visible row. Concurrent writers may have left rows of several
//! types, so a visible row decides only when no row of a lower type is visible.

use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use meridian_crdt::typed::{Kind, Part, Subkey, label};

use crate::overlay::{KeyId, Overlay, Range, single_row};
use crate::{Snapshot, Stop};

/// After this many tombstones of one type, the lookup tries the witness and the cached count.
const TOMBSTONES_BEFORE_SHORTCUT: usize = 16;

enum Found {
    Row(Kind, Bytes),
    Tombstones(Kind, Bytes),
}

impl<S: Snapshot> Overlay<'_, S> {
    /// The key's data type. `likely` is a row that the caller needs anyway: if it is visible, the
    /// scan is short or unnecessary.
    pub(crate) fn kind(
        &mut self,
        key: KeyId,
        likely: Option<&Subkey>,
    ) -> Result<Option<Kind>, Stop> {
        if self.keys[key].expiry.has_ended() {
            return Ok(None);
        }
        if let Some(kind) = self.keys[key].memo.kind {
            return Ok(kind);
        }
        let value = single_row(None, Kind::Value);
        let likely = likely.filter(|likely| likely.part != Part::Head).unwrap_or(&value);
        let kind = match self.is_visible(key, likely)?.then(|| likely.kind()).flatten() {
            Some(Kind::Value) => Some(Kind::Value),
            at_most if self.is_known_empty(key, at_most) => at_most,
            at_most => self.first_kind_in(key, Range::all(None).before(at_most))?.or(at_most),
        };
        self.keys[key].memo.kind = Some(kind);
        Ok(kind)
    }

    /// The lowest type above `kind` that has a visible row. No row of `kind` is read.
    pub(crate) fn first_kind_after(
        &mut self,
        key: KeyId,
        kind: Kind,
    ) -> Result<Option<Kind>, Stop> {
        let start = Bound::Included(Bytes::from(vec![kind as u8 + 1]));
        self.first_kind_in(key, Range { start, ..Range::all(None) })
    }

    fn first_kind_in(&mut self, key: KeyId, mut range: Range) -> Result<Option<Kind>, Stop> {
        let mut tried = None;
        loop {
            let mut tombstones = 0;
            let found = self.scan(key, &range, |row| {
                let Some(kind) = row.subkey.kind() else { return ControlFlow::Continue(()) };
                tombstones += 1;
                if row.visible.is_some() {
                    ControlFlow::Break(Found::Row(kind, row.encoded))
                } else if tombstones >= TOMBSTONES_BEFORE_SHORTCUT && tried != Some(kind) {
                    ControlFlow::Break(Found::Tombstones(kind, row.encoded))
                } else {
                    ControlFlow::Continue(())
                }
            })?;
            match found {
                None => return Ok(None),
                Some(Found::Row(kind, subkey)) => {
                    if tried.is_some() {
                        self.snapshot.set_witness(&self.keys[key].located, &subkey);
                    }
                    return Ok(Some(kind));
                }
                Some(Found::Tombstones(kind, last)) => {
                    tried = Some(kind);
                    range.start = match self.has_elements(key, kind)? {
                        Some(true) => return Ok(Some(kind)),
                        Some(false) => Bound::Included(Bytes::from(vec![kind as u8 + 1])),
                        None => Bound::Excluded(last),
                    };
                }
            }
        }
    }

    /// Whether a row of this kind is visible, if that is known without a scan.
    fn has_elements(&mut self, key: KeyId, kind: Kind) -> Result<Option<bool>, Stop> {
        if let Some(count) = self.known_count(key, kind)? {
            return Ok(Some(count > 0));
        }
        let witness = self.snapshot.witness(&self.keys[key].located);
        let witness = witness.and_then(|encoded| Subkey::from_bytes(&encoded).ok());
        match witness.filter(|witness| witness.kind() == Some(kind)) {
            Some(witness) => Ok(self.visible(key, &witness)?.map(|_| true)),
            None => Ok(None),
        }
    }

    /// The data type of a map's field. `likely` is as in [`Self::kind`].
    pub(crate) fn field_kind(
        &mut self,
        key: KeyId,
        field: &Bytes,
        likely: Option<&Subkey>,
    ) -> Result<Option<Kind>, Stop> {
        if self.is_visible(key, &single_row(Some(field.clone()), Kind::Value))? {
            return Ok(Some(Kind::Value));
        }
        if !self.field_has_head(key, field)? {
            return Ok(None);
        }
        let at_most = match likely {
            Some(row @ Subkey { part: Part::Row(kind, _), .. }) => {
                self.visible(key, row)?.map(|_| *kind)
            }
            _ => None,
        };
        let range = Range::all(Some(field.clone())).before(at_most);
        let first = self.scan(key, &range, |row| match (row.visible, row.subkey.part) {
            (Some(_), Part::Row(kind, _)) => ControlFlow::Break(kind),
            _ => ControlFlow::Continue(()),
        })?;
        Ok(first.or(at_most))
    }

    /// Whether a key that shows a value has any other row.
    pub(crate) fn has_rows_beside_value(&mut self, key: KeyId) -> Result<bool, Stop> {
        if !self.keys[key].head_row().entries().is_empty() {
            return Ok(true);
        }
        let start = Bound::Included(Bytes::from_static(&[Kind::Value as u8 + 1]));
        let range = Range { field: None, start, end: Some(Bytes::from_static(label::PREFIX)) };
        Ok(self.scan(key, &range, |_| ControlFlow::Break(()))?.is_some())
    }
}
