//! Serves requests about pending writes.

use std::sync::Arc;

use bytes::Bytes;
use meridian_coordinator::message::{
    LoggedBatch, Refusal, ReplicaReply, ReplicaRequest, Reserve, VnodeDot, WriteDelta, Written,
};
use meridian_coordinator::stage::Inquiry;
use meridian_crdt::Delta;
use meridian_store::{BatchError, Reserved, Reserving};
use meridian_types::{Hlc, KeptAs, NodeId, RowKey};

use super::PendingWrites;
use crate::env::Spawner;
use crate::load::holder_of;
use crate::net::Caller;
use crate::write::order::batchlog::BatchlogError;

impl PendingWrites {
    /// Answers a request about a pending write in a new task, because most wait for the disk.
    pub(crate) fn pending_asked(self: &Arc<Self>, caller: Caller, request: ReplicaRequest) {
        let Ok(permit) = self.load.peer_limits.pending.try_claim(holder_of(caller.node), 1) else {
            return self.rpc.answer(caller, ReplicaReply::Refused(Refusal::Overloaded));
        };
        self.spawn(move |this| async move {
            let reply = this.serve_pending(caller.node, request).await;
            this.rpc.answer(caller, reply);
            drop(permit);
        });
    }

    /// Serves a request about a pending write, which may come from this node.
    pub(super) async fn serve_pending(
        self: &Arc<Self>,
        from: NodeId,
        request: ReplicaRequest,
    ) -> ReplicaReply {
        let served = match request {
            ReplicaRequest::Reserve(reserve) => self.reserve_dot(from, reserve, None).await,
            ReplicaRequest::ReserveLate(reserve, accepted) => {
                self.reserve_dot(from, reserve, Some(accepted)).await
            }
            ReplicaRequest::Write(write) => self.apply_own(write, Vec::new()).await,
            ReplicaRequest::WriteGroup(group) => self.apply_own(group.last, group.earlier).await,
            ReplicaRequest::StillNeeded { kept_as, dot } => {
                self.still_needs(from, kept_as, dot).await.map(ReplicaReply::Needed)
            }
            ReplicaRequest::Inquire(inquiry) => self.inquire(from, inquiry).await,
            ReplicaRequest::Holds(dots) => self.held(dots).await,
            ReplicaRequest::FindRival { write, .. } => match self.replica.find_rival(&write) {
                ReplicaReply::Named(rival) => self.named(rival).await,
                denial => Ok(denial),
            },
            ReplicaRequest::KeepBatch(batch) => self.log_batch(from, batch).await,
            other => {
                Err(Refusal::Malformed(format!("{other:?} is not a request about a pending write")))
            }
        };
        served.unwrap_or_else(ReplicaReply::Refused)
    }

    async fn reserve_dot(
        self: &Arc<Self>,
        keeper: NodeId,
        reserve: Reserve,
        accepted: Option<Hlc>,
    ) -> Result<ReplicaReply, Refusal> {
        let Reserve { row, write_id, kept_as, holders, over_what_is_here, seen, fingerprint } =
            reserve;
        if let Some(seen) = &seen {
            let until = self.replica.session_wait();
            if !self.replica.wait_for_seen(row.keyspace, row.vnode, seen, until).await {
                return Err(Refusal::Behind);
            }
        }
        let earlier = (write_id, fingerprint.as_ref());
        if let Some(delta) = self.store.earlier_stripped(&row, earlier, self.env.wall()) {
            return self.named(delta).await;
        }
        let (row, must_win) = (&row, seen.is_some());
        let asked =
            Reserving { row, write_id, keeper, kept_as, holders, over_what_is_here, must_win };
        let reserved = self.store.reserve_as_of(asked, accepted, self.env.wall());
        match reserved.map_err(|error| self.replica.refusal(&error))? {
            Reserved::Dot { dot, context, not_below } => {
                Ok(ReplicaReply::Reserved { dot, context, not_below })
            }
            Reserved::Written { delta, .. } => self.named(delta).await,
        }
    }

    async fn apply_own(
        self: &Arc<Self>,
        last: WriteDelta,
        earlier: Vec<(Bytes, Delta)>,
    ) -> Result<ReplicaReply, Refusal> {
        let WriteDelta { row, delta, write_id, .. } = last;
        let earlier =
            earlier.into_iter().map(|(key, delta)| (RowKey { key, ..row.clone() }, delta));
        let group: Vec<_> = earlier.chain([(row.clone(), delta)]).collect();
        let now = self.env.wall();
        let applied = self.replica.timed(&row, |store| store.apply_group(&group, write_id, now));
        let applied = applied.map_err(|error| self.replica.refusal(&error))?;
        self.replica.committed(&applied.commit).await?;
        Ok(ReplicaReply::Written(Written { known: !applied.new, credit: None }))
    }

    async fn inquire(
        self: &Arc<Self>,
        from: NodeId,
        inquiry: Inquiry,
    ) -> Result<ReplicaReply, Refusal> {
        if inquiry.part.is_none() {
            return self.batchlog.inquire(inquiry).map_err(|it| Refusal::Storage(it.to_string()));
        }
        let _turn = self.load.peer_limits.inquiries.claim(holder_of(from), 1).await;
        self.try_off_thread(move |this| this.batchlog.inquire(inquiry))
            .await
            .map_err(Refusal::Storage)
    }

    async fn held(self: &Arc<Self>, dots: Vec<VnodeDot>) -> Result<ReplicaReply, Refusal> {
        let held = self.off_thread(move |this| {
            let dots: Vec<_> = dots.iter().map(|one| (one.keyspace, one.vnode, one.dot)).collect();
            this.store.holds(&dots).map_err(|error| this.replica.refusal(&error))
        });
        let held = held.await.map_err(|aborted| Refusal::Storage(aborted.to_string()))?;
        held.map(ReplicaReply::Held)
    }

    /// The delta of an earlier attempt may leave this node once it is in the WAL.
    async fn named(&self, delta: Delta) -> Result<ReplicaReply, Refusal> {
        self.replica.committed(&self.store.latest()).await?;
        Ok(ReplicaReply::Named(delta))
    }

    async fn log_batch(
        self: &Arc<Self>,
        from: NodeId,
        batch: LoggedBatch,
    ) -> Result<ReplicaReply, Refusal> {
        let kept = self.off_thread(move |this| this.batchlog.keep(&batch, from, this.env.wall()));
        match kept.await.map_err(|aborted| Refusal::Storage(aborted.to_string()))? {
            Ok(None) => Ok(ReplicaReply::BatchKept),
            Ok(Some(earlier)) => Ok(ReplicaReply::KeptBefore(earlier)),
            Err(BatchlogError::Released) => Err(Refusal::GivenUp),
            Err(BatchlogError::Log(BatchError::Full { .. })) => Err(Refusal::Overloaded),
            Err(BatchlogError::Log(error)) => {
                self.health.note_storage_error(&error);
                Err(Refusal::Storage(error.to_string()))
            }
        }
    }

    async fn still_needs(
        self: &Arc<Self>,
        from: NodeId,
        kept_as: KeptAs,
        dot: VnodeDot,
    ) -> Result<bool, Refusal> {
        let _turn = self.load.peer_limits.inquiries.claim(holder_of(from), 1).await;
        let needed = self.try_off_thread(move |this| match kept_as {
            KeptAs::Intent(number) => this
                .intent_calls
                .needs(&**this.hints.log(), number, dot)
                .map_err(|it| it.to_string()),
            KeptAs::Batch(id) => this.batchlog.needs(id, dot).map_err(|it| it.to_string()),
        });
        needed.await.map_err(Refusal::Storage)
    }
}
