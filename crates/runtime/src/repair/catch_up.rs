//! Brings one vnode up to date for a request that is waiting.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::{Either, Shared, select};
use meridian_crdt::Context;
use meridian_store::Store;
use meridian_types::{KeyspaceId, Millis, NodeId, VnodeId};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::AntiEntropy;
use crate::env::{Env, Permits, Spawner, spawner};
use crate::replica::Replica;

/// How long missing writes may take to arrive by replication before they are pulled.
const GRACE_MS: u64 = 10;

/// The number of vnodes that are pulled at once. Each pull holds one page in memory.
const MAX_PULLS: usize = 8;

/// Completes when a pull has ended.
type PullEnd = Shared<oneshot::Receiver<()>>;

/// Waits for writes that a peer has, and pulls them without throttling if they do not arrive.
pub(crate) struct CatchUp {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) replica: Arc<Replica>,
    pub(crate) anti_entropy: Arc<AntiEntropy>,
    /// At most one pull per vnode and peer, which all of its waiting requests share.
    pub(crate) pulls: Mutex<BTreeMap<(KeyspaceId, VnodeId, NodeId), PullEnd>>,
    pub(crate) permits: Permits<MAX_PULLS>,
}

impl CatchUp {
    /// Returns whether the vnode has all of `wanted` by `until`. `peer` is known to have it.
    pub(crate) async fn reach(
        self: &Arc<Self>,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        wanted: &Context,
        peer: NodeId,
        until: Millis,
    ) -> bool {
        let grace = self.env.now().plus(GRACE_MS).min(until);
        if self.replica.wait_for_seen(keyspace, vnode, wanted, grace).await {
            return true;
        }
        loop {
            // A pull that was already running may have started before the peer had these writes.
            let (end, is_new) = self.pull(keyspace, vnode, peer);
            let is_late = matches!(select(end, self.env.sleep(until)).await, Either::Right(_));
            let has_all = self.store.clock(keyspace, vnode).has_all(wanted);
            if has_all || is_late || is_new {
                return has_all;
            }
        }
    }

    /// Starts a pull unless one is running, and returns whether it did.
    fn pull(
        self: &Arc<Self>,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        peer: NodeId,
    ) -> (PullEnd, bool) {
        let mut pulls = self.pulls.lock();
        if let Some(end) = pulls.get(&(keyspace, vnode, peer)) {
            return (end.clone(), false);
        }
        let (ended, end) = oneshot::channel();
        let end = end.shared();
        pulls.insert((keyspace, vnode, peer), end.clone());
        drop(pulls);
        let running =
            RunningPull { owner: Arc::clone(self), vnode: (keyspace, vnode, peer), _ended: ended };
        self.spawn(move |this| async move {
            this.anti_entropy.fill_early(peer, keyspace, vnode).await;
            let _permit = this.permits.acquire().await;
            this.anti_entropy.pull_urgently(peer, keyspace, vnode).await;
            drop(running);
        });
        (end, true)
    }
}

spawner!(CatchUp);

/// Unregisters a pull and then wakes its waiters, even if its task is cancelled.
struct RunningPull {
    owner: Arc<CatchUp>,
    vnode: (KeyspaceId, VnodeId, NodeId),
    _ended: oneshot::Sender<()>,
}

impl Drop for RunningPull {
    fn drop(&mut self) {
        self.owner.pulls.lock().remove(&self.vnode);
    }
}
