//! Replica states, rebuilds and ownership.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_crdt::VnodeClock;
use meridian_topology::Gate;
use meridian_types::{KeyspaceId, VnodeId};

use super::Store;
use crate::error::StoreError;
use crate::recovery::ownership::Promise;
use crate::recovery::rebuild::{Before, Progress};
use crate::replica_state::{
    EndedPull, Goods, OtherReplicas, PeerStanding, ReadClass, Standing, VnodeKind, VnodeState,
};
use crate::vnode::locks::Vnodes;

impl Store {
    /// A number that changes whenever a replica state in a keyspace may have. Take it before
    /// reading one.
    #[must_use]
    pub fn states_version(&self, keyspace: KeyspaceId) -> Option<u64> {
        Some(self.owners.tables.view().keyspaces.get(&keyspace)?.published())
    }

    /// A vnode's read eligibility, read without a lock.
    #[must_use]
    pub fn standing(&self, keyspace: KeyspaceId, vnode: VnodeId) -> Standing {
        let view = self.owners.tables.view();
        view.keyspaces
            .get(&keyspace)
            .map_or_else(Vnodes::nothing_known, |vnodes| vnodes.standing(vnode))
    }

    /// Those of the vnodes that may lack acknowledged writes.
    #[must_use]
    pub fn unsound(&self, keyspace: KeyspaceId, vnodes: &[VnodeId]) -> Vec<VnodeId> {
        let view = self.owners.tables.view();
        let Some(known) = view.keyspaces.get(&keyspace) else { return vnodes.to_vec() };
        let is_sound = |vnode: &VnodeId| known.standing(*vnode).kind() == VnodeKind::Sound;
        vnodes.iter().copied().filter(|vnode| !is_sound(vnode)).collect()
    }

    /// Whether all vnodes from `first` to `last`, included, may answer a read of this class.
    #[must_use]
    pub fn all_answer(
        &self,
        keyspace: KeyspaceId,
        first: VnodeId,
        last: VnodeId,
        class: ReadClass,
    ) -> bool {
        let view = self.owners.tables.view();
        let Some(vnodes) = view.keyspaces.get(&keyspace) else { return false };
        (first.0..=last.0).all(|vnode| vnodes.standing(VnodeId(vnode)).answers(class))
    }

    /// A vnode's replica state.
    #[must_use]
    pub fn state(&self, keyspace: KeyspaceId, vnode: VnodeId) -> VnodeState {
        let life = self.owners.node.actor().incarnation;
        match self.owners.tables.vnodes_with(keyspace, &[vnode]) {
            Ok(vnodes) => vnodes.lock(vnode).state().into_owned(),
            Err(_) => VnodeState::begun(VnodeKind::Fresh, life),
        }
    }

    /// A vnode's replica state as it is reported to peers.
    #[must_use]
    pub fn peer_standing(&self, keyspace: KeyspaceId, vnode: VnodeId) -> PeerStanding {
        let life = self.owners.node.actor().incarnation;
        match self.owners.tables.vnodes_with(keyspace, &[vnode]) {
            Ok(vnodes) => vnodes.peer_standing(&vnodes.lock(vnode)),
            Err(_) => {
                let (kind, goods) = (VnodeKind::Fresh, Goods::NONE);
                PeerStanding { kind, goods, loss: life }
            }
        }
    }

    /// The state that a comparison of clocks must remember from its start.
    ///
    /// # Errors
    /// As [`Self::progress`].
    pub fn before(
        &self,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        others: &OtherReplicas,
    ) -> Result<Before, StoreError> {
        self.rebuilds().before(keyspace, vnode, others)
    }

    /// What a vnode still needs to become healthy.
    ///
    /// # Errors
    /// The keyspace or the vnode is not known here.
    pub fn progress(
        &self,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        others: &OtherReplicas,
    ) -> Result<Progress, StoreError> {
        self.rebuilds().progress(keyspace, vnode, others)
    }

    /// Computes a vnode's read eligibility from its other replicas; until then only a healthy vnode
    /// serves reads. A suspect vnode that has pulled from all of them becomes healthy.
    ///
    /// # Errors
    /// Nothing was changed, but for an error of the storage engine that says otherwise.
    pub fn judge(
        &self,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        others: &OtherReplicas,
    ) -> Result<Progress, StoreError> {
        self.rebuilds().judge(keyspace, vnode, others)
    }

    /// Joins the clock that the peer had when a pull began, and advances the replica state. All
    /// rows must be joined first. A full sync also adopts the orphaned entries of LWW tables, which
    /// have no context to lose.
    ///
    /// # Errors
    /// As [`Self::judge`]; a row that cannot be read.
    pub fn pull_ended(
        &self,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        pull: &EndedPull,
        peer: &VnodeClock,
        others: &OtherReplicas,
    ) -> Result<Progress, StoreError> {
        self.rebuilds().pull_ended(keyspace, vnode, pull, peer, others)
    }

    /// Durably lets these vnodes serve reads from their current data. Those that are rebuilding
    /// keep pulling. After an error some may be accepted.
    ///
    /// # Errors
    /// As [`Self::pull_ended`]; some of the vnodes may have been accepted.
    pub fn accept_loss(
        &self,
        keyspace: KeyspaceId,
        accepted: &[VnodeId],
    ) -> Result<(), StoreError> {
        self.rebuilds().accept_loss(keyspace, accepted)
    }

    /// Completes a rebuild that has synced with every replica. Orphaned values get new dots and are
    /// synced before they are visible; orphaned tombstones are dropped. If the rebuild has
    /// restarted, nothing changes. After an error some rows may be rewritten.
    ///
    /// # Errors
    /// As [`Store::judge`]; a row that cannot be read. Some of the rows may have been written.
    pub fn end_rebuild(
        &self,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        others: &OtherReplicas,
    ) -> Result<Progress, StoreError> {
        self.rebuilds().end_rebuild(keyspace, vnode, others)
    }

    /// Records a comparison of clocks as an empty pull of each vnode that is not rebuilding. Only a
    /// vnode that becomes healthy is written; the others are compared again after a restart.
    ///
    /// # Errors
    /// As [`Self::judge`]; some of the vnodes may have been noted.
    pub fn compared(
        &self,
        keyspace: KeyspaceId,
        shown: &BTreeMap<VnodeId, EndedPull>,
        others: &dyn Fn(VnodeId) -> OtherReplicas,
    ) -> Result<(), StoreError> {
        self.rebuilds().compared(keyspace, shown, others)
    }

    /// Marks the fresh vnodes of a keyspace as healthy, because it was created during this
    /// incarnation.
    ///
    /// # Errors
    /// As [`Self::judge`]; some of the vnodes may have begun.
    pub fn begin(&self, keyspace: KeyspaceId, begun: &[VnodeId]) -> Result<(), StoreError> {
        self.rebuilds().begin(keyspace, begun)
    }

    /// A vnode's epoch fence, read without a lock; `None` if its owners never changed while it was
    /// here.
    #[must_use]
    pub fn gate(&self, keyspace: KeyspaceId, vnode: VnodeId) -> Option<Gate> {
        self.owners.tables.view().keyspaces.get(&keyspace)?.gate(vnode)
    }

    /// How often a vnode was dropped since the start. A pull must stop if this changes, because its
    /// earlier rows are gone.
    #[must_use]
    pub fn drops(&self, keyspace: KeyspaceId, vnode: VnodeId) -> u64 {
        self.owners.tables.view().keyspaces.get(&keyspace).map_or(0, |vnodes| vnodes.drops(vnode))
    }

    /// The ownership records of a keyspace.
    ///
    /// # Errors
    /// A record that cannot be read.
    pub fn promises(&self, keyspace: KeyspaceId) -> Result<Vec<(VnodeId, Bytes)>, StoreError> {
        self.ownership().promises(keyspace)
    }

    /// Stores a vnode's ownership record, and returns whether that made the vnode healthy. It is
    /// durable after the next [`Self::sync`]. An interrupted [`Self::drop_vnode`] is completed first.
    ///
    /// # Errors
    /// Nothing was changed, but for an error of the storage engine that says otherwise.
    pub fn promise(
        &self,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        promise: Promise<'_>,
    ) -> Result<bool, StoreError> {
        self.ownership().finish_drop(keyspace, vnode)?;
        if promise.sound {
            self.rebuilds().discard_orphans(keyspace, vnode)?;
        }
        self.ownership().promise(keyspace, vnode, promise)
    }

    /// Deletes the rows, clock and ownership record of a vnode that has moved away. Its epoch fence
    /// must be durably closed. Repeat the call after an error or crash.
    ///
    /// # Errors
    /// The clock and some of the rows may be gone. The vnode then counts as rebuilding.
    pub fn drop_vnode(&self, keyspace: KeyspaceId, vnode: VnodeId) -> Result<(), StoreError> {
        self.ownership().drop_vnode(keyspace, vnode)
    }
}
