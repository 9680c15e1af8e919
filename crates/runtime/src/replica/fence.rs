//! The epoch fence: which requests this replica serves while vnodes migrate
//! (`docs/internals/topology-changes.md`).

use meridian_coordinator::message::Refusal;
use meridian_topology::{Admission, Gate};
use meridian_types::{Epoch, KeyspaceId, ReadClass, VnodeId};

use super::Replica;
use crate::cluster::KeyspaceView;

impl Replica {
    /// Whether this node is receiving a vnode and has not pulled it yet. Such a vnode needs no
    /// rebuild.
    pub(crate) fn is_joining(&self, keyspace: KeyspaceId, vnode: VnodeId) -> bool {
        let view = self.cluster.catalog();
        let Some(of) = view.keyspace(keyspace).filter(|it| it.changed.is_some()) else {
            return false;
        };
        let ownership = of.placement.replicas(vnode).ownership(self.env.dc());
        let target =
            ownership.filter(|it| !it.held.contains(self.env.id())).and_then(|it| it.target);
        let complete = self.store.gate(keyspace, vnode).map_or(Epoch(0), |gate| gate.complete);
        target.is_some_and(|target| target.contains(self.env.id()) && complete < target.since)
    }

    /// Whether this replica's acknowledgement counts for a request planned at this epoch. Writes
    /// and repairs check *after* they are applied, so that a pull after sealing includes everything
    /// that was acknowledged.
    pub(crate) fn check_epoch(
        &self,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        epoch: Epoch,
    ) -> Result<(), Refusal> {
        let gate = self.gate(keyspace, vnode);
        refused(epoch, gate.map_or(Admission::Accept, |gate| gate.admit(epoch)))
    }

    /// As [`Self::check_epoch`], for a read.
    pub(super) fn admit_read(
        &self,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        epoch: Epoch,
        class: ReadClass,
    ) -> Result<(), Refusal> {
        let Some(gate) = self.gate(keyspace, vnode) else { return Ok(()) };
        let is_alone = class == ReadClass::One;
        refused(epoch, if is_alone { gate.admit_alone() } else { gate.admit(epoch) })
    }

    /// Whether the vnode has left this node as of the request's epoch, so that nothing stored here
    /// would count.
    pub(crate) fn has_left(&self, keyspace: KeyspaceId, vnode: VnodeId, epoch: Epoch) -> bool {
        let view = self.cluster.catalog();
        let Some(keyspace_view) = view.keyspace(keyspace).filter(|it| it.changed.is_some()) else {
            return false;
        };
        match self.store.gate(keyspace, vnode) {
            Some(gate) => gate.fence == Gate::CLOSED.fence,
            None => self.stranger(keyspace_view, vnode).is_some_and(|gate| epoch < gate.fence),
        }
    }

    /// Whether this replica still has what it stored under an epoch. A seal takes nothing away.
    pub(super) fn has_held_since(
        &self,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        epoch: Epoch,
    ) -> bool {
        let has_stayed = || {
            self.store.gate(keyspace, vnode).is_some_and(|gate| gate.complete <= epoch)
                && !self.has_left(keyspace, vnode, epoch)
                && !self.is_joining(keyspace, vnode)
        };
        self.check_epoch(keyspace, vnode, epoch).is_ok() || has_stayed()
    }

    /// The fence of a vnode; `None` if all epochs are accepted.
    fn gate(&self, keyspace: KeyspaceId, vnode: VnodeId) -> Option<Gate> {
        let view = self.cluster.catalog();
        let keyspace_view = view.keyspace(keyspace).filter(|it| it.changed.is_some())?;
        self.store.gate(keyspace, vnode).or_else(|| self.stranger(keyspace_view, vnode))
    }

    /// The fence of a vnode that this node does not own.
    fn stranger(&self, keyspace: &KeyspaceView, vnode: VnodeId) -> Option<Gate> {
        keyspace.changed.filter(|_| !keyspace.is_owner(vnode, self.env.id())).map(Gate::of_stranger)
    }
}

fn refused(asked: Epoch, admission: Admission) -> Result<(), Refusal> {
    match admission {
        Admission::Accept => Ok(()),
        Admission::StaleEpoch { needs } => Err(Refusal::StaleEpoch { asked, has: needs }),
        Admission::Incomplete => Err(Refusal::Rebuilding),
    }
}
