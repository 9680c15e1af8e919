//! Identifies a register and the Paxos group that decides it.

use meridian_register::Scope;
use meridian_store::VnodeRegisters;
use meridian_types::{Epoch, KeyspaceId, NodeId, RowKey, TableId, VnodeId};

/// A table ID that no table has. It names the register that holds a vnode's successor group.
pub(super) const OF_THE_VNODE: TableId = TableId(u32::MAX);

/// A key's register and its acceptors.
#[derive(Clone, Debug)]
pub(crate) struct SerialKey {
    pub(crate) row: RowKey,
    pub(crate) scope: Scope,
    /// The epoch to bootstrap with, and to try first if no group is known.
    pub(crate) epoch: Epoch,
    pub(crate) acceptors: Vec<NodeId>,
}

/// The registers of a vnode that one group decides.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RegisterGroup {
    pub(crate) keyspace: KeyspaceId,
    pub(crate) vnode: VnodeId,
    pub(crate) scope: Scope,
}

impl RegisterGroup {
    pub(super) fn of(key: &SerialKey) -> Self {
        Self { keyspace: key.row.keyspace, vnode: key.row.vnode, scope: key.scope }
    }

    pub(crate) fn kept(self) -> VnodeRegisters {
        VnodeRegisters { keyspace: self.keyspace, vnode: self.vnode, scope: self.scope as u8 }
    }
}
