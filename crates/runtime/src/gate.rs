//! Whose requests this replica answers while vnodes change their owners (`docs/internals/topology-changes.md`).

use std::collections::BTreeSet;
use std::sync::Arc;

use meridian_coordinator::Failure;
use meridian_coordinator::message::Refusal;
use meridian_topology::{Admission, Gate, Reach, Replicas};
use meridian_types::{Epoch, KeyspaceId, NodeId, ReadClass, RowKey, VnodeId};
use parking_lot::Mutex;

use crate::catalog::{KeyspaceView, TableRef};
use crate::node::Inner;

/// Vnodes of which a replica has said that others rely on their target: reads ask that, too.
#[derive(Debug, Default)]
pub(crate) struct Sealed(Mutex<BTreeSet<(KeyspaceId, VnodeId)>>);

impl Sealed {
    pub(crate) fn note(&self, keyspace: KeyspaceId, vnode: VnodeId) {
        self.0.lock().insert((keyspace, vnode));
    }

    /// Another layout is known: what was said of the one before counts no more.
    pub(crate) fn clear(&self) {
        self.0.lock().clear();
    }
}

impl Inner {
    /// The replicas that a read is planned for. While a vnode moves these are those that hold it, until one
    /// of them says that it does not answer them alone.
    pub(crate) fn readable<'a>(&self, table: &'a TableRef, vnode: VnodeId) -> Replicas<'a> {
        let replicas = table.keyspace.placement.replicas(vnode);
        let is_sealed = || self.sealed.0.lock().contains(&(table.keyspace.def.id, vnode));
        if replicas.targets().is_empty() || is_sealed() { replicas } else { replicas.held() }
    }

    /// Whether this node is about to take a vnode over and has not pulled it yet. Nothing is to be made good
    /// of it until then.
    pub(crate) fn is_joining(&self, keyspace: KeyspaceId, vnode: VnodeId) -> bool {
        let view = self.catalog.load();
        let Some(of) = view.keyspace(keyspace).filter(|it| it.changed.is_some()) else {
            return false;
        };
        let ownership = of.placement.replicas(vnode).ownership(self.dc);
        let target = ownership.filter(|it| !it.held.contains(self.id)).and_then(|it| it.target);
        let complete = self.store.gate(keyspace, vnode).map_or(Epoch(0), |gate| gate.complete);
        target.is_some_and(|target| target.contains(self.id) && complete < target.since)
    }

    /// What a write to a node carries that is planned now.
    pub(crate) fn epoch_for(&self, keyspace: KeyspaceId, vnode: VnodeId, to: NodeId) -> Epoch {
        let (view, dc) = (self.catalog.load(), self.topology().dc_of(to).unwrap_or(self.dc));
        let keyspace = view.keyspace(keyspace);
        keyspace.map_or(Epoch(0), |it| it.placement.replicas(vnode).epochs(Reach::Both).of(dc))
    }

    /// As [`Self::epoch_for`]; `None` if the node is none of the row's owners any more.
    pub(crate) fn epoch_for_owner(&self, row: &RowKey, to: NodeId) -> Option<Epoch> {
        let view = self.catalog.load();
        let changed = view.keyspace(row.keyspace).filter(|it| !it.decided.is_empty());
        let is_owner = changed.is_none_or(|keyspace| keyspace.is_owner(row.vnode, to));
        is_owner.then(|| self.epoch_for(row.keyspace, row.vnode, to))
    }

    /// A request failed. If that is because a replica knows newer owners, the next one asks them all, and
    /// this node learns who they are.
    pub(crate) fn note_owners(self: &Arc<Self>, row: &RowKey, failure: &Failure) {
        let Some(node) = failure.knows_newer_owners() else { return };
        self.sealed.note(row.keyspace, row.vnode);
        if let Some(dc) = self.topology().dc_of(node).filter(|_| node != self.id) {
            self.ask_for_layouts(node, dc);
        }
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
    pub(crate) fn admit_read(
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
    pub(crate) fn has_left(&self, keyspace: KeyspaceId, vnode: VnodeId, epoch: Epoch) -> bool {
        let view = self.catalog.load();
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
        let view = self.catalog.load();
        let keyspace_view = view.keyspace(keyspace).filter(|it| it.changed.is_some())?;
        self.store.gate(keyspace, vnode).or_else(|| self.stranger(keyspace_view, vnode))
    }

    /// The gate of a vnode that is not this node's.
    fn stranger(&self, keyspace: &KeyspaceView, vnode: VnodeId) -> Option<Gate> {
        keyspace.changed.filter(|_| !keyspace.is_owner(vnode, self.id)).map(Gate::of_stranger)
    }
}

fn refused(asked: Epoch, admission: Admission) -> Result<(), Refusal> {
    match admission {
        Admission::Accept => Ok(()),
        Admission::StaleEpoch { needs } => Err(Refusal::StaleEpoch { asked, has: needs }),
        Admission::Incomplete => Err(Refusal::Rebuilding),
    }
}
