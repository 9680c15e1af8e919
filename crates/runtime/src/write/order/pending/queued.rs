//! Lets a command that reads a key wait for the key's writes in the write-behind queues.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures::future::try_join_all;
use meridian_service::{AdminCall, CallContext, RequestError};
use meridian_store::HintId;
use meridian_types::{NodeId, RowKey};
use meridian_wire::replica::PeerCall;
use tokio::sync::Notify;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::PendingWrites;
use crate::cluster::TableRef;
use crate::env::{Striped, millis};
use crate::net::operation_failed;

/// How often a waiting command checks the queue.
const POLL_MS: u64 = 10;

/// The rows of this node's intents. The size limit of their log bounds it.
#[derive(Default)]
pub(crate) struct QueuedRows {
    intents: Striped<BTreeSet<(u64, HintId)>>,
    /// Whether it includes the intents from before this process started.
    is_complete: AtomicBool,
    /// Asks for a delivery round without the usual pause.
    pub(crate) awaited: Notify,
}

fn hash_of(row: &RowKey) -> u64 {
    xxh3_64_with_seed(&row.key, row.table.0.into())
}

impl QueuedRows {
    pub(crate) fn insert(&self, row: &RowKey, id: HintId) {
        let hash = hash_of(row);
        self.intents.lock(hash).insert((hash, id));
    }

    pub(crate) fn remove(&self, row: &RowKey, id: HintId) {
        let hash = hash_of(row);
        self.intents.lock(hash).remove(&(hash, id));
    }

    pub(in crate::write) fn mark_complete(&self) {
        self.is_complete.store(true, Ordering::Release);
    }

    /// The newest intent of a row, up to `last`.
    fn newest(&self, hash: u64, last: HintId) -> Option<HintId> {
        self.intents.lock(hash).range((hash, HintId(0))..=(hash, last)).next_back().map(|it| it.1)
    }
}

impl PendingWrites {
    /// Waits until the live nodes of this datacenter have delivered their queued writes of a key.
    /// All are asked, because a key's queue moves when nodes fail or return.
    pub(crate) async fn await_queues(
        self: &Arc<Self>,
        call: &CallContext,
        table: &TableRef,
        key: Bytes,
    ) -> Result<(), RequestError> {
        let row = self.store.row_key(&table.def, key);
        // Without a live replica, the command fails by itself.
        if !table.keyspace.placement.replicas(row.vnode).in_dc(self.env.dc()).is_empty()
            || self.cluster.live_replicas(&row).is_empty()
        {
            return Ok(());
        }
        let hash = hash_of(&row);
        let operation = &AdminCall::from(PeerCall::AwaitQueue(hash));
        let ask = |node: NodeId| async move {
            if node == self.env.id() {
                return self.await_own_queue(call, hash).await;
            }
            let reply = pin!(self.rpc.forward_operation(call, node, operation, true));
            match self.rpc.unless_silent(node, reply).await {
                Some(Err(error)) if self.cluster.is_alive(node) => Err(error),
                _ => Ok(()),
            }
        };
        let nodes = self.cluster.topology().nodes_in(self.env.dc()).map(|node| node.id);
        let live = Vec::from_iter(nodes.filter(|node| self.cluster.is_alive(*node)));
        try_join_all(live.into_iter().map(ask)).await.map(drop)
    }

    /// Waits for the intents of a row that this node holds now. It leaves a quarter of the time to
    /// the command.
    pub(crate) async fn await_own_queue(
        &self,
        call: &CallContext,
        hash: u64,
    ) -> Result<(), RequestError> {
        let (until, mut last) =
            (self.env.now().plus(millis(call.timeout) / 4 * 3), HintId(u64::MAX));
        loop {
            if self.queued.is_complete.load(Ordering::Acquire) {
                let Some(newest) = self.queued.newest(hash, last) else { return Ok(()) };
                if std::mem::replace(&mut last, newest) != newest {
                    self.queued.awaited.notify_one();
                }
            }
            if self.env.now() >= until {
                let why = format!(
                    "{} has not delivered its write-behind queue yet; the request had no effect",
                    self.cluster.name_of(self.env.id())
                );
                return Err(operation_failed(why, false));
            }
            self.env.pause(POLL_MS).await;
        }
    }
}
