//! The node's public interface to layouts.

use meridian_topology::DcLayouts;
use meridian_topology::plan::{Edit, Knowledge, Plan};
use meridian_types::{DcId, KeyspaceId, VnodeId, WriteId};

use super::Node;
use crate::cluster::KnownLayouts;
use crate::migration::{ChangeError, OwnersChange};
use crate::paxos::DecideError;

impl Node {
    /// The latest known layouts of a datacenter, or `None` while it has its initial layouts.
    #[must_use]
    pub fn layouts(&self, dc: DcId) -> Option<KnownLayouts> {
        self.subsystems.cluster.layouts().of(dc).cloned()
    }

    /// Whether this node holds a vnode, by the layouts that it knows.
    #[must_use]
    pub fn holds(&self, keyspace: KeyspaceId, vnode: VnodeId) -> bool {
        let view = self.subsystems.cluster.catalog();
        let keyspace = view.keyspace(keyspace);
        keyspace.is_some_and(|it| it.placement.replicas(vnode).contains(self.subsystems.env.id()))
    }

    /// Decides the next layouts of this node's datacenter by applying `change` to the latest ones.
    /// If another proposal wins, `change` is applied again to its result. `id` identifies the
    /// change, so a retry after an unknown outcome takes effect only once.
    ///
    /// # Errors
    /// See [`DecideError`], which says whether anything was changed.
    pub async fn decide_layouts<E>(
        &self,
        id: WriteId,
        change: impl Fn(&DcLayouts) -> Result<DcLayouts, E>,
    ) -> Result<KnownLayouts, DecideError<E>> {
        self.subsystems.layout_chain.decide_layouts(id, change).await
    }
}

impl Node {
    /// Plans the migrations that the edits would cause in each keyspace, from this node's current
    /// view of its datacenter.
    ///
    /// # Errors
    /// See [`ChangeError`].
    pub fn plan_owners(
        &self,
        edits: &[Edit],
        known: &Knowledge,
    ) -> Result<Vec<(KeyspaceId, Plan)>, ChangeError> {
        self.subsystems.topology_changes.plan_owners(edits, known)
    }

    /// Starts a topology change in this node's datacenter. The data then migrates automatically.
    /// `id` identifies the change, as in [`Self::decide_layouts`].
    ///
    /// # Errors
    /// See [`DecideError`], which says whether anything was changed.
    pub async fn change_owners(
        &self,
        id: WriteId,
        change: &OwnersChange,
    ) -> Result<KnownLayouts, DecideError<ChangeError>> {
        self.subsystems.topology_changes.change_owners(id, change).await
    }
}
