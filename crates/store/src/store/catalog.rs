//! The catalog and the ring.

use std::sync::Arc;

use bytes::Bytes;
use meridian_topology::VnodeCount;
use meridian_types::{Catalog, KeyspaceId, RowKey, TableDef, TableId, VnodeId};

use super::Store;
use crate::error::StoreError;
use crate::recovery::split::count_after;

impl Store {
    /// The name of a row; in a typed table its key is a [`meridian_types::RowName`].
    #[must_use]
    pub fn row_key(&self, table: &TableDef, key: Bytes) -> RowKey {
        self.owners.tables.row_key(table, key)
    }

    /// Durably adopts the newer definitions of another catalog, and returns whether there were any.
    /// After an error none is visible, and the call can be repeated.
    ///
    /// # Errors
    /// Metadata or storage refuse. Nobody sees the new definitions then; joining again is harmless.
    pub fn join_catalog(&self, other: &Catalog) -> Result<bool, StoreError> {
        let has_changed = self.owners.tables.join_catalog(other)?;
        for table in self.owners.tables.pinned_view().tables.values().filter(|_| has_changed) {
            // A failure only costs a pass over the table later.
            drop(self.owners.due.note_if_empty(table));
        }
        Ok(has_changed)
    }

    /// Whether a table existed and was dropped.
    #[must_use]
    pub fn is_dropped(&self, table: TableId) -> bool {
        self.owners.tables.view().dropped.contains(&table)
    }

    /// Whether collection in a keyspace needs sweep reports.
    #[must_use]
    pub fn has_typed_tables(&self, keyspace: KeyspaceId) -> bool {
        let view = self.owners.tables.view();
        view.tables.values().any(|table| table.def.keyspace == keyspace && table.is_typed())
    }

    /// The catalog.
    #[must_use]
    pub fn catalog(&self) -> Arc<Catalog> {
        self.owners.tables.view().catalog.clone()
    }

    /// A table of the catalog.
    #[must_use]
    pub fn table(&self, id: TableId) -> Option<Arc<TableDef>> {
        self.owners.tables.view().tables.get(&id).map(|table| table.def.clone())
    }

    /// The vnode that a key lies in.
    #[must_use]
    pub fn vnode_of(&self, key: &[u8]) -> VnodeId {
        self.owners.tables.vnode_of(key)
    }

    /// How often this store's ring has been doubled.
    #[must_use]
    pub fn splits(&self) -> u8 {
        self.owners.node.splits()
    }

    /// The number of vnodes of this store's ring.
    #[must_use]
    pub fn vnode_count(&self) -> VnodeCount {
        self.owners.tables.count()
    }

    /// Records durably that the ring is to have `splits` splits. The store keeps working on its
    /// present ring until [`Self::split`] or the next start.
    ///
    /// # Errors
    /// The ring would be too large, or the metadata store failed. In the second case the split may
    /// have been recorded.
    pub fn record_split(&self, splits: u8) -> Result<(), StoreError> {
        count_after(self.owners.tables.count(), splits.saturating_sub(self.splits()))?;
        let _one_at_a_time = self.owners.tables.lock_catalog()?;
        self.owners.node.record_split(splits)
    }
}
