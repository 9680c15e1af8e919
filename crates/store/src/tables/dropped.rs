//! Tables that are gone. Nothing of theirs is stored any more; what still comes for them (hints, pages of a pull, writes
//! of a batch) is taken for known, so that clocks go on as if it had been stored before.

use std::ops::Bound;

use bytes::Bytes;
use meridian_crdt::{Dot, VnodeClock};
use meridian_lsm::{Db, WriteBatch};
use meridian_types::{Catalog, RowKey, TableId};

use super::view::Place;
use crate::error::StoreError;
use crate::format::records;
use crate::rows::write::Applied;
use crate::store::{Inner, Store};

impl Store {
    /// Whether a table was dropped. One that never was is not.
    #[must_use]
    pub fn is_dropped(&self, table: TableId) -> bool {
        self.inner.view().dropped.contains(&table)
    }
}

impl Inner {
    /// Deletes the vnode records of dropped keyspaces. This runs at startup, when no background
    /// work can be updating them.
    pub(crate) fn remove_dropped_keyspaces(&self) -> Result<(), StoreError> {
        let view = self.view.load_full();
        for prefix in view.dropped_keyspaces.keys().flat_map(|id| records::keyspace_prefixes(*id)) {
            let range = (Bound::Included(Bytes::from(prefix.clone())), Bound::Unbounded);
            let (snapshot, mut batch) = (self.db.snapshot(), WriteBatch::new());
            for record in self.clocks.scan(range, &snapshot) {
                let (key, _) = record?;
                if !key.starts_with(&prefix) {
                    break;
                }
                batch.delete(&self.clocks, key);
            }
            if !batch.is_empty() {
                self.db.write(batch)?;
            }
        }
        Ok(())
    }

    /// Where a row is; `None` where its table is gone.
    pub(crate) fn locate_left(&self, row: &RowKey) -> Result<Option<Place>, StoreError> {
        match self.locate(row) {
            Err(StoreError::UnknownTable(table)) if self.view().dropped.contains(&table) => {
                Ok(None)
            }
            found => found.map(Some),
        }
    }

    /// Takes note of a write to a table that is gone.
    pub(crate) fn know(&self, row: &RowKey, dot: Dot) -> Result<Applied, StoreError> {
        let vnodes = self.vnodes(row.keyspace)?;
        vnodes.check(row.vnode)?;
        let mut vnode = vnodes.lock(row.vnode);
        self.check_open()?;
        vnodes.check_here(row.vnode)?;
        let new = !vnode.clock().contains(dot);
        if new {
            let mut clock = VnodeClock::clone(vnode.clock());
            clock.insert(dot);
            self.join_clock_in(&mut vnode, WriteBatch::new(), clock, None)?;
            // Whoever lacks the write need not look through the vnode for it.
            self.recent.applied(vnode.id(), &[dot].into_iter().collect(), row.table, &[]);
        }
        Ok(Applied { new, commit: vnode.commit() })
    }
}

/// Removes what is stored of tables that are gone.
pub(crate) fn remove(db: &Db, catalog: &Catalog) -> Result<(), StoreError> {
    for table in catalog.dropped_tables() {
        let tree = records::tree_name(table);
        if db.tree(&tree).is_some() {
            db.drop_tree(&tree)?;
            tracing::info!(%table, "removed the rows of a dropped table");
        }
    }
    Ok(())
}

/// What a write to a tree that went meanwhile means.
pub(crate) fn explained(error: meridian_lsm::Error) -> StoreError {
    match &error {
        meridian_lsm::Error::TreeDropped { tree } => {
            records::table_of_tree(tree).map_or_else(|| error.into(), StoreError::UnknownTable)
        }
        _ => error.into(),
    }
}
