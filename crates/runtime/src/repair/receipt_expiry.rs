//! Drops the receipts of writes once no attempt of them can still arrive.

use std::sync::Arc;

use futures::future::join_all;
use meridian_coordinator::dedup::REPEAT_MS;
use meridian_store::Store;
use meridian_types::Millis;

use super::PendingFloor;
use crate::cluster::ClusterView;
use crate::env::{Env, Health, Spawner, spawner};
use crate::net::Rpc;

const CHECK_EVERY_MS: u64 = 30_000;

/// With this many new receipts, about 1 GiB, the older ones no longer wait for an absent node.
const MAX_HELD: u64 = 16_000_000;

pub(crate) struct ReceiptExpiry {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) health: Arc<Health>,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) rpc: Arc<Rpc>,
    pub(crate) floor: Arc<PendingFloor>,
}

impl ReceiptExpiry {
    /// Runs until the node stops.
    pub(crate) async fn run(self: Arc<Self>) {
        loop {
            let rotated = self.env.now();
            self.env.pause(REPEAT_MS).await;
            while self.store.recent_receipts() < MAX_HELD && self.may_be_pending(rotated).await {
                self.env.pause(CHECK_EVERY_MS).await;
            }
            if let Ok(Err(error)) = self.off_thread(|this| this.store.rotate_receipts()).await {
                tracing::warn!(%error, "cannot drop the receipts of old writes");
                self.health.note_storage_error(&error);
            }
        }
    }

    /// Whether a node of this datacenter may hold a write from before a time on the monotonic clock:
    /// in a log, or because it is paused.
    async fn may_be_pending(&self, before: Millis) -> bool {
        let before = Millis(self.env.wall().0.saturating_sub(self.env.now().since(before)));
        let local =
            self.cluster.others().map(|peer| peer.id).filter(|it| self.cluster.is_near(*it));
        let floors = join_all(Vec::from_iter(local.map(|node| PendingFloor::ask(&self.rpc, node))));
        self.floor.since() < before || floors.await.into_iter().any(|floor| floor < Some(before))
    }
}

spawner!(ReceiptExpiry);
