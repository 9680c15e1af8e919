//! Tracks the masks of head rows during a scan of a typed table.

use std::borrow::Cow;

use bytes::Bytes;
use meridian_crdt::typed::{Head, Mask, Part, Subkey};
use meridian_crdt::{Dot, DotSet, Entry, Row};
use meridian_lsm::Snapshot;

use super::table::Table;
use crate::error::StoreError;

/// The masks that apply to the current row. Garbage collection purges masked entries once every
/// replica knows the mask. Verification ignores them, because replicas purge at different times.
pub(crate) struct Cleared<K> {
    is_known: K,
    /// The current row's head rows: stored key, known mask, and whether the whole mask is larger.
    heads: Vec<(Bytes, Mask, bool)>,
    /// Whether the last row is the head row of a field.
    is_field: bool,
}

impl<K: Fn(Dot) -> bool> Cleared<K> {
    pub(crate) fn new(is_known: K) -> Self {
        Self { is_known, heads: Vec::new(), is_field: false }
    }

    /// Goes to a row; head rows are looked up where the walk comes to another key or field.
    pub(crate) fn go_to(
        &mut self,
        table: &Table,
        stored: &Bytes,
        at: &Snapshot,
    ) -> Result<(), StoreError> {
        let Some(subkey) = table.subkey(stored)? else {
            self.heads.clear();
            return Ok(());
        };
        self.is_field = subkey.field.is_some() && subkey.part == Part::Head;
        let key = stored.len() - subkey.to_bytes().len();
        let field = subkey.field.map(|field| key + Subkey::head(Some(field)).to_bytes().len());
        let behind = std::iter::once(key).chain(field).filter(|end| *end < stored.len());
        let before = std::mem::take(&mut self.heads);
        for head in behind.map(|end| stored.slice(..end)) {
            let known = before.iter().find(|(known, ..)| *known == head).cloned();
            self.heads.push(match known {
                Some(known) => known,
                None => {
                    let row = table.row_at(&head, at)?;
                    let told = row.entries().iter().filter(|entry| (self.is_known)(entry.dot));
                    let mask = table.mask(&head, told)?;
                    let waits = table.mask(&head, row.entries())? != mask;
                    (head, mask, waits)
                }
            });
        }
        Ok(())
    }

    /// Whether a known mask hides an entry of the row.
    pub(crate) fn hides(&self, entry: &Entry) -> bool {
        self.heads.iter().any(|(_, mask, _)| mask.hides(entry.dot))
    }

    /// The row without what was cleared.
    pub(crate) fn left_of(&self, row: Row) -> Row {
        match row.entries().iter().any(|entry| self.hides(entry)) {
            true => self.heads.iter().fold(row, |row, (_, mask, _)| mask.left_of(&row)),
            false => row,
        }
    }

    /// Everything that is hidden of the row.
    pub(crate) fn mask(&self) -> Cow<'_, Mask> {
        if let [(_, mask, _)] = &self.heads[..] {
            return Cow::Borrowed(mask);
        }
        let mut hidden = DotSet::default();
        self.heads.iter().for_each(|(_, mask, _)| hidden.union_with(mask.dots()));
        Cow::Owned(hidden.into())
    }

    /// The row as a reader sees it; see [`Mask::shown`].
    pub(crate) fn shown(&self, table: &Table, stored: &[u8], row: Row) -> Result<Row, StoreError> {
        let mask = self.mask();
        if mask.is_empty() {
            return Ok(row);
        }
        let subkey = table.subkey(stored)?.unwrap_or(Subkey::head(None));
        mask.shown(&subkey, &row).map_err(table.undecodable(stored))
    }

    /// Whether a head row masks more than every replica knows.
    pub(crate) fn waits(&self) -> bool {
        self.heads.iter().any(|(.., waits)| *waits)
    }

    /// Whether a masked entry may be purged, which needs every replica to have it. A field's clear
    /// stays while it masks more than the key's, because those writes may still arrive.
    pub(crate) fn removes(&self, entry: &Entry) -> bool {
        let covers = |(_, mask, _): &(Bytes, Mask, bool)| {
            Head::from_entry(entry).is_ok_and(|head| head.cleared.is_subset(mask.dots()))
        };
        self.hides(entry)
            && (self.is_known)(entry.dot)
            && (!self.is_field || self.heads.first().is_some_and(covers))
    }
}
