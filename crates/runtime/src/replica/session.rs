//! Waits until this replica has the writes that a session has seen.

use std::sync::Arc;

use futures::future::{Either, select};
use meridian_coordinator::message::PageRequest;
use meridian_crdt::Context;
use meridian_service::RequestError;
use meridian_store::Awaited;
use meridian_types::{ConsistencyLevel, KeyspaceId, Millis, VnodeId};
use tokio::sync::oneshot;

use super::Replica;

/// How long a lagging replica waits to catch up with a session: a few times the local replication
/// delay, and less than the hedge delay.
const SESSION_WAIT_MS: u64 = 50;

impl Replica {
    /// The time at which this node stops waiting to catch up with a session.
    pub(crate) fn session_wait(&self) -> Millis {
        self.env.now().plus(SESSION_WAIT_MS)
    }

    /// Waits until a vnode has the session's writes. Returns whether it does.
    pub(crate) async fn wait_for_seen(
        self: &Arc<Self>,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        seen: &Context,
        until: Millis,
    ) -> bool {
        let (sender, receiver) = oneshot::channel();
        // The caller may have stopped waiting.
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

    /// Waits for a session's writes before a write at `level`, and refuses that write without them.
    pub(crate) async fn require_seen(
        self: &Arc<Self>,
        (keyspace, vnode): (KeyspaceId, VnodeId),
        seen: &Context,
        level: ConsistencyLevel,
    ) -> Result<(), RequestError> {
        let has_all = self.wait_for_seen(keyspace, vnode, seen, self.session_wait()).await;
        if has_all { Ok(()) } else { Err(RequestError::SessionBehind { level }) }
    }

    /// As [`Self::wait_for_seen`], for all vnodes of a page.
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
