//! Refuses a write of items whose index entries would occupy its vnode for too long.
//!
//! This runs before the write is decided. A replica stores whatever has been decided, in pieces.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_command::items::Write;
use meridian_crdt::typed::items::row_name;
use meridian_service::RequestError;
use meridian_store::Store;
use meridian_types::{TableId, TableName};

use crate::env::invalid;
use crate::replica::Replica;

const MAX_ENTRY_BYTES: usize = 256 << 20;

/// The values that a request puts into a table with indexes.
pub(super) struct IndexedPuts<'a> {
    store: &'a Store,
    table: TableId,
    /// Each with the name of its row.
    values: Vec<(Bytes, Bytes)>,
}

impl<'a> IndexedPuts<'a> {
    /// Takes writes with their partition keys. Returns `None` if the table has no index.
    pub(super) fn of<'w>(
        replica: &'a Replica,
        name: &TableName,
        writes: impl Iterator<Item = (&'w Bytes, &'w Write)>,
    ) -> Option<Self> {
        let catalog = replica.cluster.catalog();
        let table = catalog.table(name).filter(|it| it.settings.indexes().next().is_some())?;
        let (policy, mut values) = (table.item_policy?, BTreeMap::new());
        for (partition, write) in writes {
            if let Some(value) = write.value() {
                values.insert(row_name(policy, partition, &write.sort_key), value.clone());
            }
        }
        Some(Self { store: &replica.store, table: table.def.id, values: Vec::from_iter(values) })
    }

    pub(super) fn check(self) -> Result<(), RequestError> {
        if !self.store.index_entries_exceed(self.table, &self.values, MAX_ENTRY_BYTES) {
            return Ok(());
        }
        let why = format!(
            "their values would add more than {} MiB of entries to the table's indexes; nothing \
             was written; send fewer items at a time",
            MAX_ENTRY_BYTES >> 20
        );
        Err(invalid("writes", why))
    }
}
