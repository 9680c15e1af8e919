//! Drops keyspaces.

use std::sync::Arc;

use meridian_coordinator::majority::Datacenters;
use meridian_service::{CallContext, RequestError};
use meridian_store::Store;
use meridian_types::catalog::Version;
use meridian_types::key::check_keyspace_name;
use meridian_types::{Catalog, CatalogError, KeyspaceId};
use meridian_wire::operations::{DropKeyspaceRequest, DropKeyspaceResponse};

use super::Schema;
use crate::cluster::ClusterView;
use crate::env::Env;

/// Validates the drop of a keyspace and commits it to the catalog.
pub(crate) struct KeyspaceAdmin {
    env: Arc<Env>,
    store: Store,
    cluster: Arc<ClusterView>,
    schema: Arc<Schema>,
}

impl KeyspaceAdmin {
    pub(crate) fn new(
        env: Arc<Env>,
        store: Store,
        cluster: Arc<ClusterView>,
        schema: Arc<Schema>,
    ) -> Self {
        Self { env, store, cluster, schema }
    }

    pub(crate) async fn drop_keyspace(
        self: Arc<Self>,
        context: CallContext,
        request: DropKeyspaceRequest,
    ) -> Result<DropKeyspaceResponse, RequestError> {
        let DropKeyspaceRequest { name, if_exists } = request;
        check_keyspace_name(&name).map_err(|why| invalid(why.to_string()))?;
        if self.env.options().initial_catalog.keyspace(&name).is_some() {
            return Err(invalid(format!("`{name}` is a system keyspace and cannot be dropped")));
        }
        let Some(id) = self.store.catalog().keyspace(&name).map(|def| def.id) else {
            return match if_exists {
                true => Ok(DropKeyspaceResponse { dropped: false }),
                false => Err(invalid(format!("`{name}` does not exist"))),
            };
        };
        if self.is_migrating(id) {
            return Err(invalid(format!(
                "vnodes of `{name}` are moving; wait for the topology change to finish, or end it \
                 with `meridian layout stop`"
            )));
        }
        // A concurrent drop and creation must not cost the new keyspace its data.
        let define = |catalog: &mut Catalog, _: Version| -> Result<_, CatalogError> {
            if catalog.keyspace(&name).is_some_and(|def| def.id == id) {
                catalog.drop_keyspace(&name);
            }
            Ok(None)
        };
        self.schema.define(&context, false, Datacenters::All, define).await?;
        if self.store.catalog().keyspace(&name).is_some() {
            return Err(invalid(format!(
                "`{name}` was dropped and created again by another request; the new one is unchanged"
            )));
        }
        Ok(DropKeyspaceResponse { dropped: true })
    }

    fn is_migrating(&self, keyspace: KeyspaceId) -> bool {
        let view = self.cluster.catalog();
        view.keyspace(keyspace).is_some_and(|it| it.decided.values().any(|it| !it.is_settled()))
    }
}

fn invalid(why: String) -> RequestError {
    RequestError::InvalidArgument { what: "keyspace", why }
}
