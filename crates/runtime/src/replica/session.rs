//! Waits until this replica has the writes that a session has seen.

use std::sync::Arc;

use futures::future::{Either, select};
use meridian_coordinator::message::PageRequest;
use meridian_crdt::Context;
use meridian_store::Awaited;
use meridian_types::{KeyspaceId, Millis, VnodeId};
use tokio::sync::oneshot;

use super::Replica;

/// How long a replica that is behind waits for what a session has seen: a few times what a write
/// takes to the other replicas of a datacenter, and less than a reader waits before it asks one more.
const SESSION_WAIT_MS: u64 = 50;

impl Replica {
    /// When this node gives up waiting for what a session has seen.
    pub(crate) fn session_wait(&self) -> Millis {
        self.env.now().plus(SESSION_WAIT_MS)
    }

    /// Waits until a vnode has what a session has seen of it; whether it came to that.
    pub(crate) async fn wait_for_seen(
        self: &Arc<Self>,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        seen: &Context,
        until: Millis,
    ) -> bool {
        let (sender, receiver) = oneshot::channel();
        // Whoever waits may have given up.
        let tell = Box::new(move || {
            let _ = sender.send(());
        });
        match self.store.when_seen(keyspace, vnode, seen, tell) {
            Awaited::IsThere => true,
            Awaited::Full => false,
            Awaited::Waits(number) => {
                let told = select(receiver, self.env.sleep(until)).await;
                let is_there = matches!(told, Either::Left((Ok(()), _)));
                if !is_there {
                    self.store.stop_waiting(keyspace, vnode, number);
                }
                is_there
            }
        }
    }

    /// As [`Self::wait_for_seen`], for all vnodes that a page is asked of.
    pub(crate) async fn wait_for_page(self: &Arc<Self>, request: &PageRequest) -> bool {
        let until = self.session_wait();
        for (vnode, seen) in &request.seen {
            if !self.wait_for_seen(request.keyspace, *vnode, seen, until).await {
                return false;
            }
        }
        true
    }
}
