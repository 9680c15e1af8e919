//! Brings rows into the caches without the vnode lock, ahead of the command that reads them.

use std::ops::Bound;

use bytes::Bytes;
use meridian_crdt::typed::Kind;
use meridian_vfs::at_once;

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
    /// Returns the rows that need the disk. Neighbours with one key share the work of locating it.
    pub(crate) fn load_at_once(&self, rows: &[WantedRow]) -> Vec<WantedRow> {
        let (view, mut missing) = (self.tables.view(), Vec::new());
        for rows in rows.chunk_by(WantedRow::shares_key) {
            let Some(table) = view.tables.get(&rows[0].table) else { continue };
            let head = self.head_of(&rows[0]);
            for wanted in rows.iter().filter(|it| !is_cached(table, &head, it)) {
                if at_once(|| self.read(table, &head, wanted)).is_none() {
                    missing.push(wanted.clone());
                }
            }
        }
        missing
    }

    pub(crate) fn load(&self, wanted: &WantedRow) -> Result<(), StoreError> {
        self.read(&*self.tables.get(wanted.table)?, &self.head_of(wanted), wanted)
    }

    fn head_of(&self, WantedRow { key, .. }: &WantedRow) -> StoredKey {
        key::encode(self.tables.token(key).high(), key)
    }

    fn read(&self, table: &Table, head: &[u8], wanted: &WantedRow) -> Result<(), StoreError> {
        let (tree, stored) = (&table.tree, &key::concat([head, &wanted.subkey]));
        if wanted.takes_outline && table.summaries.load(stored)? {
            return Ok(());
        }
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

/// A row in the row cache counts as loaded, so that a hot key costs one lookup.
fn is_cached(table: &Table, head: &[u8], WantedRow { subkey, .. }: &WantedRow) -> bool {
    let tree = &table.tree;
    if !subkey.is_empty() {
        return tree.has_cached(&key::concat([head, subkey]));
    }
    // A head row is small and often used, so it can stay cached long after the key's string.
    tree.has_cached(head) && (!table.is_typed() || tree.has_cached(&string_of(head)))
}

/// The stored key of the row in which a typed key has its string.
fn string_of(head: &[u8]) -> StoredKey {
    key::concat([head, &[Kind::Value as u8]])
}
