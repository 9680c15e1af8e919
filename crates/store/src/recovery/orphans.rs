//! Orphaned entries, whose dots the vnode clock lacks after data loss (rule 10).
//!
//! Readers of a siblings table do not see an orphan, because its context is lost. A delta or a pull
//! confirms or removes it. One that remains after a full sync with every replica exists nowhere else,
//! and gets a new dot, unless the vnode has no other replica.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use meridian_crdt::{ConflictPolicy, Entry, Row, VnodeClock};
use meridian_lsm::{Snapshot, WriteBatch};
use meridian_types::{KeyspaceId, TableId, VnodeId};

use crate::due::needs::Filed;
use crate::engine::Engine;
use crate::engine::counters::Counters;
use crate::error::StoreError;
use crate::mint::Minter;
use crate::tables::Tables;
use crate::tables::table::{Table, has_orphans, proven};
use crate::vnode::locks::Vnodes;
use crate::write::guard::VnodeGuard;

/// Rows whose loose entries are written anew under one holding of the vnode's lock, at most: some
/// ten milliseconds, and one sync.
pub const REISSUED_ROWS: usize = 1_000;

/// Fewer rows are taken if they reach this size, because they share one WAL batch.
const REISSUED_BYTES: usize = 4 << 20;

/// Where loose entries are.
type OrphanedRow = (TableId, Bytes);

/// Finds and reissues orphaned entries.
pub(crate) struct Orphans<'a> {
    pub(crate) engine: &'a Engine,
    pub(crate) tables: &'a Tables,
    pub(crate) minter: &'a Minter,
    pub(crate) counters: &'a Counters,
}

impl Orphans<'_> {
    /// Writes the loose entries of a row anew.
    pub(super) fn reissue(
        &self,
        batch: &mut WriteBatch,
        vnode: &mut VnodeGuard<'_>,
        clock: &mut VnodeClock,
        (table, key): &OrphanedRow,
    ) -> Result<(), StoreError> {
        let Some(table) = self.tables.view().tables.get(table).cloned() else { return Ok(()) };
        let row = table.row_now(key)?;
        let mut entries: Vec<Entry> = Vec::with_capacity(row.entries().len());
        for entry in row.entries() {
            if clock.contains(entry.dot) {
                entries.push(entry.clone());
            } else if entry.value.is_some() {
                let dot = self.minter.dots_after(vnode, clock).mint(row.context())?;
                clock.insert(dot);
                entries.push(Entry { dot, ..entry.clone() });
                self.counters.reissued.add();
            }
        }
        replace(batch, vnode, (&table, key), &Row::new(entries, row.context().clone()))
    }

    /// Confirms the orphans of a sole replica under their own dots, by which the deletes and TTLs of
    /// collections name them. No peer can mistake such a dot for its lost context.
    pub(super) fn adopt(
        &self,
        batch: &mut WriteBatch,
        clock: &mut VnodeClock,
        (table, key): &OrphanedRow,
    ) -> Result<(), StoreError> {
        let Some(table) = self.tables.view().tables.get(table).cloned() else { return Ok(()) };
        table.row_now(key)?.entries().iter().for_each(|entry| _ = clock.insert(entry.dot));
        table.indexes.note_change(batch, key);
        Ok(())
    }

    /// Removes the orphans of a row, as if they had never arrived.
    pub(super) fn discard(
        &self,
        batch: &mut WriteBatch,
        vnode: &mut VnodeGuard<'_>,
        (table, key): &OrphanedRow,
    ) -> Result<(), StoreError> {
        let Some(table) = self.tables.view().tables.get(table).cloned() else { return Ok(()) };
        let row = proven(table.row_now(key)?, vnode.clock());
        replace(batch, vnode, (&table, key), &row)
    }

    /// Rows of siblings tables with loose entries, behind `from`, and where to go on.
    pub(super) fn orphaned_rows(
        &self,
        vnodes: &Vnodes,
        vnode: VnodeId,
        from: Option<OrphanedRow>,
    ) -> Result<(Vec<OrphanedRow>, Option<OrphanedRow>), StoreError> {
        let (mut loose, mut bytes) = (Vec::new(), 0);
        let Some((clock, snapshot)) = self.snapshot_if_rebuilding(vnodes, vnode) else {
            return Ok((loose, None));
        };
        for table in self.tables_of(vnodes.keyspace, ConflictPolicy::Siblings) {
            let id = table.def.id;
            let range = match (self.tables.stored_range(vnode), &from) {
                (_, Some((last, _))) if *last > id => continue,
                ((_, end), Some((last, key))) if *last == id => (Bound::Excluded(key.clone()), end),
                (all, _) => all,
            };
            let mut last = Bytes::new();
            for stored in table.tree.scan(range, &snapshot) {
                let (key, value) = stored.map_err(|cause| table.failed(&last, cause))?;
                let size = key.len() + value.len();
                let row = table.set_aside.contain(&key, || table.decode(&key, Some(value)))?;
                if has_orphans(&row, &clock) {
                    loose.push((id, key.clone()));
                    bytes += size;
                    if loose.len() == REISSUED_ROWS || bytes >= REISSUED_BYTES {
                        return Ok((loose, Some((id, key))));
                    }
                }
                last = key;
            }
        }
        Ok((loose, None))
    }

    /// The dots of a vnode's entries in LWW tables that the clock does not have.
    pub(super) fn orphaned_lww_dots(
        &self,
        vnodes: &Vnodes,
        vnode: VnodeId,
    ) -> Result<VnodeClock, StoreError> {
        let mut loose = VnodeClock::default();
        let Some((clock, snapshot)) = self.snapshot_if_rebuilding(vnodes, vnode) else {
            return Ok(loose);
        };
        for table in self.tables_of(vnodes.keyspace, ConflictPolicy::Lww) {
            let mut last = Bytes::new();
            for stored in table.tree.scan(self.tables.stored_range(vnode), &snapshot) {
                let (key, value) = stored.map_err(|cause| table.failed(&last, cause))?;
                let row = table.set_aside.contain(&key, || table.decode(&key, Some(value)))?;
                let dots = row.entries().iter().map(|entry| entry.dot);
                dots.filter(|dot| !clock.contains(*dot)).for_each(|dot| _ = loose.insert(dot));
                last = key;
            }
        }
        Ok(loose)
    }

    /// The clock and the snapshot of a moment, where there may be loose entries.
    fn snapshot_if_rebuilding(
        &self,
        vnodes: &Vnodes,
        vnode: VnodeId,
    ) -> Option<(Arc<VnodeClock>, Snapshot)> {
        let locked = vnodes.lock(vnode);
        locked.may_have_orphans().then(|| (locked.clock().clone(), self.engine.snapshot()))
    }

    fn tables_of(&self, keyspace: KeyspaceId, policy: ConflictPolicy) -> Vec<Arc<Table>> {
        let tables = self.tables.of_keyspace(keyspace, None);
        tables.into_iter().filter(|table| table.policy() == policy).collect()
    }
}

/// Adds a row that has lost its orphans to a batch. It may need new entries in the due index, for
/// example if an orphan had renewed a value.
fn replace(
    batch: &mut WriteBatch,
    vnode: &mut VnodeGuard<'_>,
    (table, key): (&Table, &Bytes),
    row: &Row,
) -> Result<(), StoreError> {
    table.put(batch, key, row);
    table.indexes.note_change(batch, key);
    vnode.file_row(batch, (table, key), row, &Filed::default())
}
