//! Exports tables as logical records and imports them again (ADR 0051).

mod changes;
mod cursor;
mod export;
mod export_keys;
mod export_typed;
mod import;
mod import_items;
mod import_local;
mod import_ordered;
mod import_timelines;
mod import_typed;
mod partial;
mod previous;
mod range;
mod receipts;
mod snapshots;
mod sources;

use std::sync::Arc;

use meridian_service::RequestError;
use meridian_types::TableNameError;

use crate::cluster::{ClusterView, TableRef};
use crate::env::invalid;

pub(crate) use changes::{ChangeLister, TableActivity};
pub(crate) use export::Exporter;
pub(crate) use import::Importer;

/// Resolves a table that must still have the id with which the backup or restore began.
pub(crate) fn same_table(
    cluster: &ClusterView,
    name: &str,
    id: u32,
) -> Result<Arc<TableRef>, RequestError> {
    let name = name.parse().map_err(|why: TableNameError| invalid("table", why))?;
    let table = cluster.table(&name)?;
    if table.def.id.0 != id {
        return Err(invalid("table", format!("{name} was truncated or recreated meanwhile")));
    }
    Ok(table)
}
