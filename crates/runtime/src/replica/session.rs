//! Waits until this replica has the writes that a read must see.

use futures::future::{Either, select};
use meridian_coordinator::message::{PageRequest, Refusal};
use meridian_crdt::Context;
use meridian_service::RequestError;
use meridian_service::pool::{Holder, Pool};
use meridian_store::{Awaited, MAX_WAITING};
use meridian_types::{ConsistencyLevel, KeyspaceId, Millis, ReadClass, RowKey, Token, VnodeId};
use tokio::sync::oneshot;

use super::{EarlierParts, Replica};
use crate::env::{account, millis};

/// How long a lagging replica waits to catch up with a session: a few times the local replication
/// delay, and less than the hedge delay.
const SESSION_WAIT_MS: u64 = 50;

/// Shares the store's room for waiting readers.
pub(super) fn session_waits() -> Pool {
    Pool::with_reserve("session waits", MAX_WAITING / 5 * 4, MAX_WAITING / 5)
}

/// Ends a wait in the store, also when its request is cancelled.
struct StopWaiting<F: Fn()>(F);

impl<F: Fn()> Drop for StopWaiting<F> {
    fn drop(&mut self) {
        self.0();
    }
}

impl Replica {
    /// The time at which this node stops waiting to catch up with a session.
    pub(crate) fn session_wait(&self) -> Millis {
        self.env.now().plus(SESSION_WAIT_MS)
    }

    /// Waits until a vnode has the session's writes. Returns whether it does.
    pub(crate) async fn wait_for_seen(
        &self,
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
                let _stop = StopWaiting(|| self.store.stop_waiting(keyspace, vnode, number));
                let holder =
                    account::holder().unwrap_or_else(|| self.awaited_source(keyspace, vnode, seen));
                let Ok(_permit) = self.session_waits.try_claim(holder, 1) else { return false };
                matches!(select(receiver, self.env.sleep(until)).await, Either::Left((Ok(()), _)))
            }
        }
    }

    /// The holder of a wait whose user is unknown. Waits pile up only for the writes of a node that is
    /// cut off or far behind, so they count against that node, and leave room for all others.
    fn awaited_source(&self, keyspace: KeyspaceId, vnode: VnodeId, seen: &Context) -> Holder {
        let missing = seen.stripped(&self.store.clock(keyspace, vnode));
        let node = missing.dots().actors().next().map(|(actor, _)| actor.node);
        Holder::of((keyspace, node))
    }

    /// Waits for a session's writes before a write at `level`, and refuses that write without them.
    pub(crate) async fn require_seen(
        &self,
        (keyspace, vnode): (KeyspaceId, VnodeId),
        seen: &Context,
        level: ConsistencyLevel,
    ) -> Result<(), RequestError> {
        let has_all = self.wait_for_seen(keyspace, vnode, seen, self.session_wait()).await;
        if has_all { Ok(()) } else { Err(RequestError::SessionBehind { level }) }
    }

    /// Whether a read needs no [`Self::wait_for_row`].
    pub(crate) fn is_row_ready(
        &self,
        row: &RowKey,
        isolation: Option<ReadClass>,
        seen: Option<&Context>,
    ) -> bool {
        self.parts_on(row, isolation).is_none()
            && seen.is_none_or(|seen| self.store.has_seen(row.keyspace, row.vnode, seen))
            && self.summaries.pending(row, &self.env).is_none()
    }

    fn parts_on(&self, row: &RowKey, isolation: Option<ReadClass>) -> Option<EarlierParts> {
        self.unapplied.before_read((row.keyspace, row.vnode), (row.table, &row.key), isolation?)
    }

    /// Waits for the staged parts that an isolated read of a plain row must see, for its session, and
    /// for a summary that is being made.
    pub(crate) async fn wait_for_row(
        &self,
        row: &RowKey,
        isolation: Option<ReadClass>,
        seen: Option<&Context>,
    ) -> Result<(), Refusal> {
        self.wait_for_summary(row).await;
        self.wait_for_parts(self.parts_on(row, isolation)).await?;
        let Some(seen) = seen else { return Ok(()) };
        let has_all = self.wait_for_seen(row.keyspace, row.vnode, seen, self.session_wait()).await;
        has_all.then_some(()).ok_or(Refusal::Behind)
    }

    async fn wait_for_parts(&self, parts: Option<EarlierParts>) -> Result<(), Refusal> {
        let Some(parts) = parts else { return Ok(()) };
        let until = self.env.now().plus(millis(self.env.options().request_timeout));
        parts.wait(until).await.then_some(()).ok_or(Refusal::DeadlinePassed)
    }

    /// Whether a page needs no [`Self::wait_for_page`].
    pub(crate) fn is_page_ready(&self, request: &PageRequest) -> bool {
        request.seen.is_empty() && self.parts_before(request).is_none()
    }

    fn parts_before(&self, request: &PageRequest) -> Option<EarlierParts> {
        let place = |token| {
            (request.keyspace, self.cluster.topology().vnode_of(Token(u128::from(token) << 64)))
        };
        let places =
            place(request.after.as_ref().map_or(0, |after| after.token))..=place(request.until);
        self.unapplied.among(places, request.class, |hold| hold.table == request.table)
    }

    /// Waits for the staged parts in a page's vnodes, and for what its session has seen of them.
    pub(crate) async fn wait_for_page(&self, request: &PageRequest) -> Result<(), Refusal> {
        self.wait_for_parts(self.parts_before(request)).await?;
        let until = self.session_wait();
        for (vnode, seen) in &request.seen {
            if !self.wait_for_seen(request.keyspace, *vnode, seen, until).await {
                return Err(Refusal::Behind);
            }
        }
        Ok(())
    }
}
