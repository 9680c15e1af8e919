//! Queries about which nodes own a vnode, and at which epoch.

use std::collections::BTreeSet;
use std::sync::Arc;

use meridian_node::forgetting::VnodeName;
use meridian_topology::{Reach, Replicas};
use meridian_types::{Epoch, KeyspaceId, NodeId, RowKey, VnodeId};
use parking_lot::Mutex;

use super::ClusterView;
use super::catalog::{KeyspaceView, TableRef};

/// Vnodes whose migration target a replica has reported as required for quorums. Reads include that
/// target.
#[derive(Debug, Default)]
pub(crate) struct Sealed(Mutex<BTreeSet<(KeyspaceId, VnodeId)>>);

impl Sealed {
    pub(crate) fn note(&self, keyspace: KeyspaceId, vnode: VnodeId) {
        self.0.lock().insert((keyspace, vnode));
    }

    /// Forgets the reports, which apply only to the previous layout.
    pub(crate) fn clear(&self) {
        self.0.lock().clear();
    }
}

impl ClusterView {
    /// The other replicas of a vnode, provided that this node is a replica, all are reachable and
    /// none is joining. A joining replica has copies of rows that could be collected meanwhile.
    pub(crate) fn reachable_others(&self, (keyspace, vnode): VnodeName) -> Option<Vec<NodeId>> {
        let view = self.catalog();
        let replicas = view.keyspace(keyspace)?.placement.replicas(vnode);
        if !replicas.targets().is_empty() {
            return None;
        }
        let replicas = replicas.all();
        let all_here =
            replicas.contains(&self.env.id()) && replicas.iter().all(|&it| self.is_alive(it));
        all_here.then(|| replicas.iter().copied().filter(|&node| node != self.env.id()).collect())
    }

    /// The replicas that a read uses. During a migration these are the current owners, until one of
    /// them reports that they no longer suffice.
    pub(crate) fn readable<'a>(&self, table: &'a TableRef, vnode: VnodeId) -> Replicas<'a> {
        let replicas = table.keyspace.placement.replicas(vnode);
        let is_sealed = || self.sealed.0.lock().contains(&(table.keyspace.def.id, vnode));
        if replicas.targets().is_empty() || is_sealed() { replicas } else { replicas.held() }
    }

    /// The epoch that a write to `to` carries if it is planned now.
    pub(crate) fn epoch_for(&self, keyspace: KeyspaceId, vnode: VnodeId, to: NodeId) -> Epoch {
        let (view, dc) = (self.catalog(), self.topology().dc_of(to).unwrap_or(self.env.dc()));
        let keyspace = view.keyspace(keyspace);
        keyspace.map_or(Epoch(0), |it| it.placement.replicas(vnode).epochs(Reach::Both).of(dc))
    }

    /// As [`Self::epoch_for`]; `None` if the node no longer owns the row.
    pub(crate) fn epoch_for_owner(&self, row: &RowKey, to: NodeId) -> Option<Epoch> {
        let view = self.catalog();
        let changed = view.keyspace(row.keyspace).filter(|it| !it.decided.is_empty());
        let is_owner = changed.is_none_or(|keyspace| keyspace.is_owner(row.vnode, to));
        is_owner.then(|| self.epoch_for(row.keyspace, row.vnode, to))
    }

    /// The reachable replicas of a row, local ones first. Empty if this node does not know the
    /// keyspace yet.
    pub(crate) fn live_replicas(&self, row: &RowKey) -> Vec<NodeId> {
        let view = self.catalog();
        let Some(keyspace) = view.keyspace(row.keyspace) else { return Vec::new() };
        let replicas = keyspace.placement.replicas(row.vnode);
        let mut nodes: Vec<NodeId> = replicas.in_dc(self.env.dc()).to_vec();
        nodes.extend(
            replicas.all().iter().filter(|&node| !replicas.in_dc(self.env.dc()).contains(node)),
        );
        nodes.sort_by_key(|&node| {
            (!self.is_near(node), self.impaired.contains(node), node != self.env.id())
        });
        nodes.retain(|&node| self.is_alive(node));
        nodes
    }

    /// Whether any vnode of the keyspace has changed owners in this datacenter.
    pub(crate) fn has_changed(&self, keyspace: KeyspaceId) -> bool {
        let view = self.catalog();
        view.keyspace(keyspace).is_some_and(|keyspace| keyspace.changed.is_some())
    }

    /// Whether keyspaces exist and the node owns no vnode of any of them.
    pub(crate) fn holds_nothing(&self, node: NodeId) -> bool {
        let view = self.catalog();
        let holds = |it: &Arc<KeyspaceView>| it.vnodes_of_owner(node).next().is_some();
        // The owners of a keyspace that cannot be placed are unknown.
        view.keyspaces().next().is_some()
            && view.keyspaces().count() == self.store.catalog().keyspaces_in_use().len()
            && !view.keyspaces().any(holds)
    }

    /// The vnodes of a keyspace that this node holds.
    pub(crate) fn own_vnodes(&self, keyspace: KeyspaceId) -> Vec<VnodeId> {
        let view = self.catalog();
        let keyspace = view.keyspace(keyspace);
        keyspace.map(|k| k.placement.vnodes_of(self.env.id()).collect()).unwrap_or_default()
    }

    /// A number that differs after every change of a keyspace's layouts.
    pub(crate) fn layout_of(&self, keyspace: KeyspaceId) -> Option<u64> {
        Some(self.catalog().keyspace(keyspace)?.layout())
    }

    /// The vnodes of a keyspace that both this node and a peer own, in ascending order.
    pub(crate) fn shared_vnodes(&self, keyspace: KeyspaceId, peer: NodeId) -> Arc<[VnodeId]> {
        let view = self.catalog();
        let shared = view.keyspace(keyspace).and_then(|k| k.shared.with(peer));
        shared.cloned().unwrap_or_default()
    }
}
