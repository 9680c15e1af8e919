//! The lease and the history of each vnode that transactions have used.

use std::collections::BTreeMap;
use std::sync::Arc;

use meridian_coordinator::leadership::{History, Lease, dots_of_nodes};
use meridian_crdt::{DotSet, VnodeClock};
use meridian_store::Store;
use meridian_types::{KeyspaceId, NodeId, VnodeId};
use parking_lot::Mutex;

use crate::cluster::ClusterView;
use crate::env::Env;

/// Vnodes share this many locks.
const STRIPES: usize = 1_024;

/// What this replica knows about the leaders of one vnode.
pub(super) struct LedVnode {
    pub(super) lease: Lease,
    pub(super) history: History,
}

/// The in-memory leadership state of this replica's vnodes.
///
/// Lock order: a stripe is taken before the store's vnode lock, and is held while a transaction is
/// evaluated or a group is applied.
pub(crate) struct LedVnodes {
    env: Arc<Env>,
    store: Store,
    cluster: Arc<ClusterView>,
    stripes: Vec<Mutex<BTreeMap<(KeyspaceId, VnodeId), LedVnode>>>,
}

impl LedVnodes {
    pub(crate) fn new(env: Arc<Env>, store: Store, cluster: Arc<ClusterView>) -> Self {
        let stripes = (0..STRIPES).map(|_| Mutex::default()).collect();
        Self { env, store, cluster, stripes }
    }

    /// Runs `work` under the vnode's lock.
    pub(super) fn with<T>(
        &self,
        (keyspace, vnode): (KeyspaceId, VnodeId),
        work: impl FnOnce(&mut LedVnode) -> T,
    ) -> T {
        let mut stripe = self.stripes[vnode.0 as usize % STRIPES].lock();
        work(stripe.entry((keyspace, vnode)).or_insert_with(|| {
            let history = History::new(self.local_dots(&self.store.clock(keyspace, vnode)));
            LedVnode { lease: Lease::default(), history }
        }))
    }

    /// The dots of a clock that nodes of this datacenter minted.
    pub(super) fn local_dots(&self, clock: &VnodeClock) -> DotSet {
        dots_of_nodes(clock, |node| self.cluster.is_near(node))
    }

    /// Ends the leases of a node that has become unreachable or has restarted.
    pub(crate) fn release(&self, node: NodeId) {
        let now = self.env.now();
        for stripe in &self.stripes {
            stripe.lock().values_mut().for_each(|vnode| vnode.lease.release(node, now));
        }
    }
}
