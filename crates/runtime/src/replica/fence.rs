//! Whose requests this replica answers while vnodes change their owners (`docs/internals/topology-changes.md`).

use meridian_coordinator::message::Refusal;
use meridian_topology::{Admission, Gate};
use meridian_types::{Epoch, KeyspaceId, ReadClass, VnodeId};

use super::Replica;
use crate::cluster::KeyspaceView;

impl Replica {
    /// Whether this node is about to take a vnode over and has not pulled it yet. Nothing is to be made good
    /// of it until then.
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

    /// Whether an acknowledgement of this replica counts for a request that was planned with this layout.
    ///
    /// For a write or a repair it is asked *after* that was applied: so whoever pulls since the vnode was
    /// sealed gets what was acknowledged.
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

    /// Whether the vnode has left this node, as far as whoever planned with this layout can know: what is
    /// stored here now is nobody's.
    pub(super) fn has_left(&self, keyspace: KeyspaceId, vnode: VnodeId, epoch: Epoch) -> bool {
        let view = self.cluster.catalog();
        let Some(keyspace_view) = view.keyspace(keyspace).filter(|it| it.changed.is_some()) else {
            return false;
        };
        match self.store.gate(keyspace, vnode) {
            Some(gate) => gate.fence == Gate::CLOSED.fence,
            None => self.stranger(keyspace_view, vnode).is_some_and(|gate| epoch < gate.fence),
        }
    }

    /// What is promised of a vnode; `None` where everybody is answered.
    fn gate(&self, keyspace: KeyspaceId, vnode: VnodeId) -> Option<Gate> {
        let view = self.cluster.catalog();
        let keyspace_view = view.keyspace(keyspace).filter(|it| it.changed.is_some())?;
        self.store.gate(keyspace, vnode).or_else(|| self.stranger(keyspace_view, vnode))
    }

    /// The gate of a vnode that is not this node's.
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
