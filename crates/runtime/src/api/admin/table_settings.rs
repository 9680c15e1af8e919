//! Reads and changes the settings of tables.

use std::sync::Arc;

use meridian_cache::Policy;
use meridian_coordinator::majority::Datacenters;
use meridian_service::{CallContext, RequestError};
use meridian_store::Store;
use meridian_types::catalog::Version;
use meridian_types::{Catalog, TableName, TableNameError, TableSettings};
use meridian_wire::operations::{
    AlterTableSettingsRequest, GetTableSettingsRequest, TableSettingsResponse,
};

use super::Schema;
use crate::cluster::ClusterView;

/// Validates table settings and commits them to the catalog.
pub(crate) struct SettingsAdmin {
    store: Store,
    cluster: Arc<ClusterView>,
    schema: Arc<Schema>,
}

impl SettingsAdmin {
    pub(crate) fn new(store: Store, cluster: Arc<ClusterView>, schema: Arc<Schema>) -> Self {
        Self { store, cluster, schema }
    }

    pub(crate) async fn get(
        self: Arc<Self>,
        _context: CallContext,
        request: GetTableSettingsRequest,
    ) -> Result<TableSettingsResponse, RequestError> {
        self.response(&table_name(&request.table)?, false)
    }

    pub(crate) async fn alter(
        self: Arc<Self>,
        context: CallContext,
        request: AlterTableSettingsRequest,
    ) -> Result<TableSettingsResponse, RequestError> {
        let AlterTableSettingsRequest { table, set, reset } = request;
        let name = table_name(&table)?;
        self.cluster.known_table(&name)?;
        let values = set.iter().map(|(name, value)| (name, Some(value.as_str())));
        for (name, value) in values.chain(reset.iter().map(|name| (name, None))) {
            TableSettings::check(name, value).map_err(|why| invalid(why.to_string()))?;
        }
        let alter = |catalog: &mut Catalog, version| {
            catalog.alter_table_settings(&name, &set, &reset, version)
        };
        let mut altered = Catalog::clone(&self.store.catalog());
        let changed = alter(&mut altered, Version::default());
        if let Some(def) = altered.table(&name) {
            Policy::of(def, &altered.table_settings(&name)).map_err(invalid)?;
        }
        // Also without a change, because this node's catalog may be out of date.
        let define = |catalog: &mut Catalog, version| {
            alter(catalog, version);
            Ok(None)
        };
        // An invalidation promises that no datacenter serves the old entries.
        let invalidates = set.contains_key(TableSettings::L2_GENERATION);
        let needs = if invalidates { Datacenters::All } else { Datacenters::Most };
        self.schema.define(&context, false, needs, define).await?;
        self.response(&name, changed)
    }

    fn response(
        &self,
        name: &TableName,
        changed: bool,
    ) -> Result<TableSettingsResponse, RequestError> {
        let settings = self.cluster.known_table(name)?.settings.values().clone();
        Ok(TableSettingsResponse { settings, changed })
    }
}

fn table_name(text: &str) -> Result<TableName, RequestError> {
    let invalid =
        |why: TableNameError| RequestError::InvalidArgument { what: "table", why: why.to_string() };
    text.parse().map_err(invalid)
}

fn invalid(why: String) -> RequestError {
    RequestError::InvalidArgument { what: "settings", why }
}
