//! Applies a new catalog or new layouts, synchronously and in a fixed order.

use std::sync::Arc;

use meridian_store::{Store, StoreError};
use meridian_types::{Catalog, DcId, KeyspaceId};

use super::vnodes::VnodeMigration;
use crate::cluster::{CatalogView, ClusterView, KeyspaceView};
use crate::coordinate::Merger;
use crate::env::{ControlEvent, Env};
use crate::hints::Hints;
use crate::net::Rpc;
use crate::paxos::{ChangeObserver, Reconfiguration};
use crate::repair::RebuildState;

/// Applies a new catalog or new layouts to the subsystems that depend on them.
pub(crate) struct ChangeApplier {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) rpc: Arc<Rpc>,
    pub(crate) hints: Arc<Hints>,
    pub(crate) rebuild_state: Arc<RebuildState>,
    pub(crate) reconfiguration: Arc<Reconfiguration>,
    pub(crate) merger: Arc<Merger>,
    pub(crate) migration: Arc<VnodeMigration>,
}

impl ChangeApplier {
    /// Rebuilds the catalog view, and wakes hint expiry if a node no longer owns any vnode.
    pub(crate) fn publish_catalog(&self) {
        self.cluster.note_removed_dcs();
        self.cluster.refresh_catalog();
        self.hints.check_for_obsolete();
    }
}

impl ChangeObserver for ChangeApplier {
    fn catalog_changed(
        &self,
        before: &CatalogView,
        known: &Catalog,
        created: Option<KeyspaceId>,
    ) -> Result<(), StoreError> {
        self.cluster.refresh_topology(|| self.rpc.refresh_peers());
        self.publish_catalog();
        if !known.functions().eq(self.store.catalog().functions()) {
            self.merger.load_functions();
        }
        let view = self.cluster.catalog_snapshot();
        let ids = view.keyspaces().map(|keyspace| keyspace.def.id);
        for keyspace in ids.filter(|id| before.keyspace(*id).is_none() || created == Some(*id)) {
            if created == Some(keyspace) {
                self.store.begin(keyspace, &self.cluster.own_vnodes(keyspace))?;
            }
            let vnodes = self.cluster.own_vnodes(keyspace);
            self.rebuild_state.judge_some(keyspace, &vnodes)?;
            self.rebuild_state.report_missing(keyspace, &vnodes);
        }
        // The rebuild of a dropped keyspace ends.
        for dropped in before.keyspaces().filter(|it| self.cluster.is_dropped(it.def.id)) {
            let vnodes: Vec<_> = dropped.placement.vnode_count().vnodes().collect();
            self.rebuild_state.report_missing(dropped.def.id, &vnodes);
        }
        // Rebuilds must stop waiting for nodes that are no longer replicas.
        let is_other = |now: &&Arc<KeyspaceView>| {
            let old = before.keyspace(now.def.id);
            old.is_some_and(|old| !Arc::ptr_eq(&old.placement, &now.placement))
        };
        for keyspace in view.keyspaces().filter(is_other) {
            self.rebuild_state.judge_taken_over(keyspace.def.id)?;
        }
        self.migration.start_migrations();
        self.env.control().tell(ControlEvent::CatalogChanged);
        Ok(())
    }

    fn layouts_changed(&self, dc: DcId) {
        let version = self.cluster.layouts().version(dc);
        let name = self.cluster.topology().dc_name(dc).unwrap_or("?");
        tracing::info!(dc = name, version, "learned a new layout version");
        self.cluster.refresh_topology(|| self.rpc.refresh_peers());
        self.publish_catalog();
        self.cluster.sealed().clear();
        if dc == self.env.dc() {
            self.rebuild_state.judge_after_founding();
            self.migration.start_migrations();
        }
        self.env.control().tell(ControlEvent::CatalogChanged);
        self.reconfiguration.reconfigure_groups();
    }
}
