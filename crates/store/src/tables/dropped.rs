//! Removes what is left of dropped tables and keyspaces.

use std::sync::Arc;

use meridian_lsm::Db;
use meridian_types::{Catalog, KeyspaceId};

use crate::error::StoreError;
use crate::format::records;
use crate::vnode::locks::Vnodes;

/// How many dropped keyspaces keep their vnodes when another is dropped.
const KEPT_KEYSPACES: usize = 8;

/// The keyspaces that were dropped last, oldest first. Background work may still be finishing on them.
#[derive(Clone, Default)]
pub(crate) struct DroppedKeyspaces(Vec<(KeyspaceId, Arc<Vnodes>)>);

impl DroppedKeyspaces {
    pub(crate) fn get(&self, keyspace: KeyspaceId) -> Option<&Arc<Vnodes>> {
        self.0.iter().find(|(id, _)| *id == keyspace).map(|(_, vnodes)| vnodes)
    }

    pub(crate) fn ids(&self) -> Vec<KeyspaceId> {
        self.0.iter().map(|(id, _)| *id).collect()
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &Arc<Vnodes>> {
        self.0.iter().map(|(_, vnodes)| vnodes)
    }

    /// Adds the keyspaces of one catalog change. Returns the earlier ones that it has released.
    pub(crate) fn extend(
        &mut self,
        dropped: impl Iterator<Item = (KeyspaceId, Arc<Vnodes>)>,
    ) -> Vec<KeyspaceId> {
        let earlier = self.0.len();
        self.0.extend(dropped);
        if self.0.len() == earlier {
            return Vec::new();
        }
        self.0.drain(..earlier.saturating_sub(KEPT_KEYSPACES)).map(|(id, _)| id).collect()
    }
}

/// The catalog to install before `next`, if that gives the id of a table in `present` to a new one.
/// It drops the old table, whose id the cluster had forgotten, so that the new one starts empty.
pub(crate) fn before_reuse(present: &Catalog, next: &Catalog) -> Option<Catalog> {
    let (in_use, mut first) = (next.tables_in_use(), None);
    for def in present.tables_in_use().into_values() {
        if in_use.contains_key(&def.id) && def.generation < next.times_dropped(&def.name) {
            first.get_or_insert_with(|| present.clone()).drop_table(&def.name);
        }
    }
    first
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
