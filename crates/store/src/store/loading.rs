//! Loading rows ahead of a command. Errors are left to the command, which reads the rows again.

use meridian_types::{RowKey, TableId};

use super::Store;
use crate::index::IndexScan;
use crate::rows::load::RowLoader;
use crate::tables::wanted::WantedRow;

impl Store {
    fn loader(&self) -> RowLoader<'_> {
        RowLoader { engine: &self.owners.engine, tables: &self.owners.tables }
    }

    /// Caches the rows that need no wait for the disk, and returns the others.
    #[doc(hidden)]
    #[must_use]
    pub fn load_at_once(&self, rows: &[WantedRow]) -> Vec<WantedRow> {
        self.loader().load_at_once(rows)
    }

    /// Caches a row, and may wait for the disk. It takes no lock.
    #[doc(hidden)]
    pub fn load(&self, wanted: &WantedRow) {
        drop(self.loader().load(wanted));
    }

    /// What to load for a row; `None` if there can be no such row.
    #[doc(hidden)]
    #[must_use]
    pub fn wanted_row(&self, row: &RowKey) -> Option<WantedRow> {
        WantedRow::of_row(&*self.owners.tables.get(row.table).ok()?, &row.key)
    }

    /// The rows against which [`Self::index_page`] will check its first entries.
    #[doc(hidden)]
    #[must_use]
    pub fn indexed_rows(&self, table: TableId, field: &str, wanted: &IndexScan) -> Vec<WantedRow> {
        self.with_indexer(table, field, |it| it.first_rows(wanted).ok())
            .flatten()
            .unwrap_or_default()
    }
}
