//! Secondary indexes. The settings of a table define them, and a field identifies one.

use bytes::Bytes;
use meridian_types::{Millis, TableId};

use super::Store;
use crate::error::StoreError;
use crate::format::index::EARLY_RENEWALS;
use crate::index::{IndexMerge, IndexPage, IndexScan, IndexState};

impl Store {
    /// The table and field of every index.
    #[must_use]
    pub fn indexed_fields(&self) -> Vec<(TableId, String)> {
        let mut fields = Vec::new();
        for table in self.owners.tables.view().tables.values() {
            fields.extend(table.indexes.all().iter().map(|it| (table.def.id, it.field.clone())));
        }
        fields
    }

    /// Whether storing these rows, each a key and a value, would add over `limit` bytes of entries
    /// to a table's indexes. The key of an item is the name of its row.
    #[doc(hidden)]
    #[must_use]
    pub fn index_entries_exceed(
        &self,
        table: TableId,
        rows: &[(Bytes, Bytes)],
        limit: usize,
    ) -> bool {
        self.owners.tables.get(table).is_ok_and(|table| table.indexes.exceed(rows, limit))
    }

    /// The state of an index, if this node has it.
    #[must_use]
    pub fn index_state(&self, table: TableId, field: &str) -> Option<IndexState> {
        self.with_indexer(table, field, |indexer| indexer.state())
    }

    /// The first entries of a range; `None` unless this node has built the index. With a merge
    /// function they include those of merged values, and [`Self::merge_index`] must have finished.
    ///
    /// # Errors
    /// The index or a row cannot be read.
    pub fn index_page(
        &self,
        table: TableId,
        field: &str,
        wanted: &IndexScan,
        merge: Option<&dyn IndexMerge>,
    ) -> Result<Option<IndexPage>, StoreError> {
        unless_dropped(self.with_indexer(table, field, |indexer| match merge {
            Some(merge) => indexer.merged_page(wanted, merge),
            None => indexer.page(wanted),
        }))
    }

    /// Whether this node is sure to have the value of each of its renewals. If not, a value that has
    /// expired on another replica may be live, and this node has no entry for it.
    ///
    /// # Errors
    /// As [`Self::index_page`].
    pub fn has_renewed_values(
        &self,
        table: TableId,
        field: &str,
        now: Millis,
    ) -> Result<bool, StoreError> {
        let page =
            self.index_page(table, field, &IndexScan::new(EARLY_RENEWALS, 1, Some(now)), None)?;
        Ok(page.is_some_and(|page| page.entries.is_empty() && page.last.is_none()))
    }

    /// Indexes the merged values of some rows, unless at most `tolerated` rows wait for that.
    /// Returns false once it has caught up.
    ///
    /// # Errors
    /// As [`Self::maintain_index`].
    pub fn merge_index(
        &self,
        table: TableId,
        field: &str,
        merge: &dyn IndexMerge,
        tolerated: usize,
    ) -> Result<bool, StoreError> {
        unless_dropped(self.with_indexer(table, field, |it| it.merge_step(merge, tolerated)))
    }

    /// Does one short step of an index's build or cleanup. Returns true if the next one is due at
    /// once; otherwise it is due in about a second.
    ///
    /// # Errors
    /// The disk failed or is full. The step can be repeated.
    pub fn maintain_index(&self, table: TableId, field: &str) -> Result<bool, StoreError> {
        unless_dropped(self.with_indexer(table, field, |indexer| indexer.step()))
    }
}

fn unless_dropped<T: Default>(result: Option<Result<T, StoreError>>) -> Result<T, StoreError> {
    match result {
        None | Some(Err(StoreError::Storage(meridian_lsm::Error::TreeDropped { .. }))) => {
            Ok(T::default())
        }
        Some(result) => result,
    }
}
