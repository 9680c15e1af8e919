//! Queries about which nodes own a vnode, and at which epoch.

use std::collections::BTreeSet;
use std::sync::Arc;

use meridian_node::forgetting::VnodeName;
use meridian_topology::{Reach, Replicas};
use meridian_types::{Epoch, KeyspaceId, NodeId, RowKey, VnodeId};
use parking_lot::Mutex;

use super::ClusterView;
use super::catalog::{KeyspaceView, TableRef};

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

impl ClusterView {
    /// The other replicas of a vnode, if this node is one of them, all can be reached, and nobody joins
    /// them: who does has copies of what may be forgotten here meanwhile.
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

    /// The replicas that a read is planned for. While a vnode moves these are those that hold it, until one
    /// of them says that it does not answer them alone.
    pub(crate) fn readable<'a>(&self, table: &'a TableRef, vnode: VnodeId) -> Replicas<'a> {
        let replicas = table.keyspace.placement.replicas(vnode);
        let is_sealed = || self.sealed.0.lock().contains(&(table.keyspace.def.id, vnode));
        if replicas.targets().is_empty() || is_sealed() { replicas } else { replicas.held() }
    }

    /// What a write to a node carries that is planned now.
    pub(crate) fn epoch_for(&self, keyspace: KeyspaceId, vnode: VnodeId, to: NodeId) -> Epoch {
        let (view, dc) = (self.catalog(), self.topology().dc_of(to).unwrap_or(self.env.dc()));
        let keyspace = view.keyspace(keyspace);
        keyspace.map_or(Epoch(0), |it| it.placement.replicas(vnode).epochs(Reach::Both).of(dc))
    }

    /// As [`Self::epoch_for`]; `None` if the node is none of the row's owners any more.
    pub(crate) fn epoch_for_owner(&self, row: &RowKey, to: NodeId) -> Option<Epoch> {
        let view = self.catalog();
        let changed = view.keyspace(row.keyspace).filter(|it| !it.decided.is_empty());
        let is_owner = changed.is_none_or(|keyspace| keyspace.is_owner(row.vnode, to));
        is_owner.then(|| self.epoch_for(row.keyspace, row.vnode, to))
    }

    /// The replicas of a row that can be reached, those of this datacenter first; none where the
    /// keyspace is not known here yet.
    pub(crate) fn live_replicas(&self, row: &RowKey) -> Vec<NodeId> {
        let view = self.catalog();
        let Some(keyspace) = view.keyspace(row.keyspace) else { return Vec::new() };
        let replicas = keyspace.placement.replicas(row.vnode);
        let mut nodes: Vec<NodeId> = replicas.in_dc(self.env.dc()).to_vec();
        nodes.extend(
            replicas.all().iter().filter(|&node| !replicas.in_dc(self.env.dc()).contains(node)),
        );
        nodes.sort_by_key(|&node| node != self.env.id());
        nodes.retain(|&node| self.is_alive(node));
        nodes
    }

    /// Whether a keyspace's vnodes have changed their owners since it began, in this datacenter.
    pub(crate) fn has_changed(&self, keyspace: KeyspaceId) -> bool {
        let view = self.catalog();
        view.keyspace(keyspace).is_some_and(|keyspace| keyspace.changed.is_some())
    }

    /// Whether a node holds no vnode of any keyspace, and there is one.
    pub(crate) fn holds_nothing(&self, node: NodeId) -> bool {
        let view = self.catalog();
        let holds = |it: &Arc<KeyspaceView>| it.vnodes_of_owner(node).next().is_some();
        // Who holds a keyspace that cannot be placed here is not known.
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

    /// Another number after every change of a keyspace's layouts.
    pub(crate) fn layout_of(&self, keyspace: KeyspaceId) -> Option<u64> {
        Some(self.catalog().keyspace(keyspace)?.layout())
    }

    /// The vnodes of a keyspace that both this node and a peer hold, in their order.
    pub(crate) fn shared_vnodes(&self, keyspace: KeyspaceId, peer: NodeId) -> Arc<[VnodeId]> {
        let view = self.catalog();
        let shared = view.keyspace(keyspace).and_then(|k| k.shared.with(peer));
        shared.cloned().unwrap_or_default()
    }
}
