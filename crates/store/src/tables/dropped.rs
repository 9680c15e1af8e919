//! Removes the trees of dropped tables.

use meridian_lsm::Db;
use meridian_types::Catalog;

use crate::error::StoreError;
use crate::format::records;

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
