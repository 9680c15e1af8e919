//! Brings rows into the caches without the vnode lock, ahead of the command that reads them.

use std::ops::Bound;

use bytes::Bytes;
use meridian_crdt::typed::Kind;

use crate::engine::Engine;
use crate::error::StoreError;
use crate::format::key::{self, StoredKey, end_behind};
use crate::tables::Tables;
use crate::tables::table::Table;
use crate::tables::wanted::WantedRow;

/// Reads rows only to cache them.
pub(crate) struct RowLoader<'a> {
    pub(crate) engine: &'a Engine,
    pub(crate) tables: &'a Tables,
}

impl RowLoader<'_> {
    /// A row in the row cache counts as loaded, so that a hot key costs one lookup.
    pub(crate) fn load_unless_cached(&self, wanted: &WantedRow) -> Result<(), StoreError> {
        let (table, stored) = (self.tables.get(wanted.table)?, self.stored_key(wanted));
        let is_key = table.is_typed() && wanted.subkey.is_empty();
        // A head row is small and often used, so it can stay cached long after the key's string.
        if table.tree.has_cached(&stored) && (!is_key || table.tree.has_cached(&string_of(&stored)))
        {
            return Ok(());
        }
        self.read(&table, wanted, &stored)
    }

    pub(crate) fn load(&self, wanted: &WantedRow) -> Result<(), StoreError> {
        self.read(&*self.tables.get(wanted.table)?, wanted, &self.stored_key(wanted))
    }

    fn stored_key(&self, WantedRow { key, subkey, .. }: &WantedRow) -> StoredKey {
        let mut stored = key::encode(self.tables.token(key).high(), key);
        stored.extend_from_slice(subkey);
        stored
    }

    fn read(&self, table: &Table, wanted: &WantedRow, stored: &[u8]) -> Result<(), StoreError> {
        let (tree, head) = (&table.tree, &stored[..stored.len() - wanted.subkey.len()]);
        let seek = |start| {
            let range = (start, Bound::Excluded(end_behind(head)));
            tree.scan_cached(range, &self.engine.snapshot()).next().transpose().map(drop)
        };
        if wanted.is_scanned && !wanted.subkey.is_empty() {
            // The row is cached last, so that it does not pass for loaded after a declined seek.
            seek(Bound::Included(Bytes::copy_from_slice(stored)))?;
        }
        tree.get_latest(stored)?;
        // The row cache remembers an empty key in the entry of its head, so that came first.
        if table.is_typed() && wanted.subkey.is_empty() {
            if tree.get_latest(&string_of(head))?.is_none() {
                seek(Bound::Excluded(Bytes::copy_from_slice(head)))?;
            } else if wanted.is_scanned {
                seek(Bound::Included([head, &[Kind::Value as u8 + 1]].concat().into()))?;
            }
        }
        Ok(())
    }
}

/// The stored key of the row in which a typed key has its string.
fn string_of(head: &[u8]) -> StoredKey {
    key::concat([head, &[Kind::Value as u8]])
}
