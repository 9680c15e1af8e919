//! Names the rows that are loaded ahead of a command.

use bytes::Bytes;
use meridian_types::{RowName, TableId};

use super::table::Table;

/// Something that a command is about to read. Those of one key are neighbours in this order.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WantedRow {
    pub(crate) table: TableId,
    pub(crate) key: Bytes,
    pub(crate) subkey: Bytes,
    /// Whether a scan reads it. That seeks in every SSTable with a row of the key.
    pub(crate) is_scanned: bool,
    /// Whether the command does without the row if that has a summary.
    pub(crate) takes_outline: bool,
}

impl WantedRow {
    /// A plain row; or the head row of a typed key, and its string or else its first element.
    #[must_use]
    pub const fn key(table: TableId, key: Bytes) -> Self {
        Self::named(table, key, Bytes::new())
    }

    /// A row of a typed key that is looked up by name.
    #[must_use]
    pub const fn named(table: TableId, key: Bytes, subkey: Bytes) -> Self {
        Self { table, key, subkey, is_scanned: false, takes_outline: false }
    }

    /// A row of a typed key at which a scan starts. An empty subkey stands for [`Self::key`]
    /// and the rows beside a string.
    #[must_use]
    pub const fn scanned(table: TableId, key: Bytes, subkey: Bytes) -> Self {
        Self { table, key, subkey, is_scanned: true, takes_outline: false }
    }

    /// Says whether the row's outline is enough.
    #[must_use]
    pub fn or_outline(self, takes_outline: bool) -> Self {
        Self { takes_outline, ..self }
    }

    /// Whether both are rows of one key, which often share a block.
    #[must_use]
    pub fn shares_key(&self, other: &Self) -> bool {
        (self.table, &self.key) == (other.table, &other.key)
    }

    /// The row with this [`meridian_types::RowKey::key`].
    pub(crate) fn of_row(table: &Table, name: &Bytes) -> Option<Self> {
        let (key, subkey) = match table.is_typed() {
            true => RowName::split(name)?,
            false => (name.clone(), Bytes::new()),
        };
        Some(Self::named(table.def.id, key, subkey))
    }
}
