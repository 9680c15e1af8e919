//! Raises the replication factors that follow the members of this node's datacenter.

use std::sync::Arc;

use meridian_coordinator::majority::Datacenters;
use meridian_topology::Plan;
use meridian_types::catalog::{FactorSource, Version};
use meridian_types::{Catalog, CatalogError, KeyspaceDef, KeyspaceId};
use meridian_wire::replica::PROTOCOL;

use super::LayoutAdmin;
use crate::admin::default_factors::{DefaultFactor, members};

/// How often the factors are compared with the number of members.
const LOOK_EVERY_MS: u64 = 1_000;

impl LayoutAdmin {
    /// Runs apart from the join, which one datacenter decides alone: a factor needs most of them.
    pub(crate) async fn raise_default_factors(self: Arc<Self>) {
        if !self.default_factor().grows {
            return;
        }
        loop {
            self.env.pause(LOOK_EVERY_MS).await;
            let catalog = self.store.catalog();
            // No topology change may begin during a rolling upgrade.
            if catalog.keyspaces().all(|def| self.due_factor(&catalog, def).is_none())
                || !self.cluster.all_speak(PROTOCOL)
            {
                continue;
            }
            let raise =
                |catalog: &mut Catalog, version| self.raise(catalog, version).map(|()| None);
            match self.schema.define(&self.env.new_call(), false, Datacenters::Most, raise).await {
                Ok(_) => tracing::info!("raising the default replication factors for new members"),
                Err(error) => tracing::debug!(%error, "cannot raise the replication factors yet"),
            }
        }
    }

    fn raise(&self, catalog: &mut Catalog, version: Version) -> Result<(), CatalogError> {
        let default = self.default_factor();
        for def in Vec::from_iter(catalog.keyspaces().cloned()) {
            if let Some(factor) = self.due_factor(catalog, &def) {
                let target = (def.name.as_str(), default.datacenter, factor);
                self.replication.set_target(catalog, target, version)?;
                default.record(catalog, def.id, FactorSource::Default);
            }
        }
        Ok(())
    }

    pub(super) fn default_factor(&self) -> DefaultFactor<'_> {
        DefaultFactor::of(self.env.options(), self.env.dc())
    }

    /// The factor that a keyspace must get here, if the catalog does not have it yet.
    pub(super) fn due_factor(&self, catalog: &Catalog, def: &KeyspaceDef) -> Option<u8> {
        self.default_factor().due(catalog, def, members(&self.cluster, self.env.dc()))
    }

    /// Announces the copies that follow a planned change, since its estimate leaves them out.
    pub(super) fn growth_notice(&self, plans: &[(KeyspaceId, Plan)]) -> Option<String> {
        let members = plans.first()?.1.topology.nodes_in(self.env.dc()).count();
        let (default, catalog) = (self.default_factor(), self.store.catalog());
        let rising =
            catalog.keyspaces().filter(|def| default.due(&catalog, def, members).is_some());
        let names = Vec::from_iter(rising.map(|def| def.name.as_str()));
        (!names.is_empty()).then(|| {
            format!(
                "the replication factor of {} then rises to {}, so each node needs room for all \
                 their data",
                names.join(", "),
                default.with_members(members)
            )
        })
    }
}
