//! Typed keys.

use meridian_crdt::typed::label::Trace;
use meridian_crdt::typed::{Kind, Selection, Subkey};
use meridian_crdt::{DotSet, VnodeClock};
use meridian_types::{Epoch, Millis, TableDef, TableId, VnodeId};

use super::Store;
use crate::collections::cache_build::Counted;
use crate::collections::slot::SlotTransaction;
use crate::error::StoreError;
use crate::vnode::overwritten::OverwrittenExpiry;
use crate::watch::changes::{ChangePage, ChangesSince};

impl Store {
    /// The writes to each key of a page, and whether some may be missing. It can shorten the page.
    #[doc(hidden)]
    pub fn traces(
        &self,
        wanted: &ChangesSince<'_>,
        page: &mut ChangePage,
    ) -> Result<Vec<(Vec<Trace>, bool)>, StoreError> {
        if page.keys.is_empty() { Ok(Vec::new()) } else { self.changes().traces(wanted, page) }
    }

    /// When a missing key expired, if that was between two times.
    #[doc(hidden)]
    pub fn expired_at(
        &self,
        table: TableId,
        key: &[u8],
        between: (Millis, Millis),
    ) -> Result<Option<Millis>, StoreError> {
        self.changes().expired_at((table, self.vnode_of(key)), key, between)
    }

    /// The expiries that writes beyond `seen` have erased. They are recorded from the first call on.
    #[doc(hidden)]
    pub fn overwritten_expiries(
        &self,
        place: (TableId, VnodeId),
        seen: &VnodeClock,
        now: Millis,
    ) -> Result<Vec<OverwrittenExpiry>, StoreError> {
        self.changes().overwritten_expiries(place, seen, now)
    }

    /// The rows of a key to which any of `dots` was applied. Returns `None` if the index of recent
    /// dots lacks one of them.
    #[must_use]
    pub fn rows_written_by(
        &self,
        table: &TableDef,
        key: &[u8],
        dots: &DotSet,
    ) -> Option<Vec<Subkey>> {
        if dots.is_empty() {
            return Some(Vec::new());
        }
        let place = self.owners.tables.locate_head(table, key).ok()?;
        let rows = self.owners.recent.rows_of((table.keyspace, place.vnode), dots)?;
        let of_key = rows.iter().filter(|(of, row)| *of == table.id && row.starts_with(&place.key));
        of_key.map(|(_, row)| Subkey::from_bytes(&row.slice(place.key.len()..)).ok()).collect()
    }

    /// Counts a key's elements. A large key is scanned once, and writes then keep its count
    /// current.
    ///
    /// # Errors
    /// A row that cannot be read.
    pub fn count(&self, table: &TableDef, key: &[u8], now: Millis) -> Result<Counted, StoreError> {
        self.cache_builder().count(table, key, now)
    }

    /// Counts a key's elements of one kind and caches the number, however small it is, for
    /// [`crate::SlotTransaction::cached_count`].
    ///
    /// # Errors
    /// A row cannot be read.
    pub fn cache_count(
        &self,
        table: &TableDef,
        key: &[u8],
        kind: Kind,
        now: Millis,
    ) -> Result<(), StoreError> {
        self.cache_builder().cache_count(table, key, kind, now)
    }

    /// Builds the member index of a key, unless it can already serve the selection.
    ///
    /// # Errors
    /// A row that cannot be read.
    pub fn arrange(
        &self,
        table: &TableDef,
        key: &[u8],
        kind: Kind,
        selection: &Selection,
    ) -> Result<(), StoreError> {
        self.cache_builder().arrange(table, key, kind, selection)
    }

    /// Selects and counts the members of a key of this kind. Returns `None` if [`Self::arrange`]
    /// must run first.
    ///
    /// # Errors
    /// A row that cannot be read.
    pub fn select(
        &self,
        table: &TableDef,
        key: &[u8],
        (kind, selection): (Kind, &Selection),
        now: Millis,
    ) -> Result<Option<Counted>, StoreError> {
        self.cache_builder().select(table, key, (kind, selection), now)
    }

    /// Locks a vnode of a table and runs `body` on it. `body` must not call the store in any other
    /// way. `epoch` is the layout that the caller planned with, as in [`crate::LocalWrite::epoch`].
    ///
    /// # Errors
    /// The table is unknown, the store is closed or the layout is outdated. `body` has not run.
    pub fn with_slot<T>(
        &self,
        (table, vnode): (TableId, VnodeId),
        epoch: Option<Epoch>,
        now: Millis,
        body: impl FnOnce(&mut SlotTransaction<'_>) -> T,
    ) -> Result<T, StoreError> {
        self.slots().with_slot((table, vnode), epoch, now, body)
    }
}
