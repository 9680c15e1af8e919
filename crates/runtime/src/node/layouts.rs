//! The node's public interface to layouts.

use meridian_topology::DcLayouts;
use meridian_topology::plan::{Edit, Knowledge, Plan};
use meridian_types::{DcId, KeyspaceId, VnodeId, WriteId};

use super::Node;
use crate::cluster::KnownLayouts;
use crate::migration::{ChangeError, OwnersChange};
use crate::paxos::DecideError;

impl Node {
    /// The latest layouts of a datacenter that this node knows. `None`: those that it began with.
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

    /// Has this node's datacenter decide its next layouts: what `change` makes of the latest. Where
    /// somebody else was first it is asked again, about theirs. `id` names the change: whoever was
    /// told that its end is unknown asks again with the same, and it counts once.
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
    /// What some edits would move of each keyspace, by what this node knows of its datacenter now.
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

    /// Has this node's datacenter set off for other owners. Data move by themselves from then on. `id` names
    /// the change, as in [`Self::decide_layouts`].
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
