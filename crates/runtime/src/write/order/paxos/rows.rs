//! Reads and writes the rows of a key on behalf of a Paxos round.

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::{join, select};
use meridian_coordinator::PutEvent;
use meridian_crdt::{Context, Delta, Dot, Row};
use meridian_service::{CallContext, RequestError};
use meridian_store::{Changes, ChangesSince, LocalWrite, StoreError, WriteContext};
use meridian_types::{BatchId, Epoch, KeyspaceId, Millis, RowKey, VnodeId};
use tokio::sync::oneshot;

use super::SerialOps;
use super::state::{State, outline_version};
use super::target::Target;
use crate::load::Budget;
use crate::paxos::{Bid, DecidedWrite};
use crate::replica::{Update, row_write};
use crate::write::group::Group;
use crate::write::replicate::LocalState;

/// Deltas with the names of their rows.
pub(super) type Deltas = Vec<(Bytes, Delta)>;

/// Dots that wait for a sync of the WAL.
pub(super) type Unsynced =
    (Vec<(KeyspaceId, VnodeId, Dot)>, oneshot::Sender<Result<(), Arc<StoreError>>>);

/// A key as a quorum of its replicas has it.
pub(super) struct Snapshot {
    pub(super) state: State,
    /// The time by which values have expired.
    pub(super) now: Millis,
    /// The row, unless the table is typed.
    pub(super) row: Row,
    /// The reader's causal context.
    pub(super) context: Context,
    /// Dots whose effect the snapshot includes.
    pub(super) covered: Context,
    /// A claim that had ended before the rows were read.
    pub(super) after_claim: Option<BatchId>,
}

impl Snapshot {
    pub(super) fn covers(&self, write: &DecidedWrite) -> bool {
        write.dots().all(|dot| self.covered.contains(dot))
            && write.claim.as_ref().is_none_or(|claim| self.after_claim == Some(claim.batch))
    }
}

impl SerialOps {
    pub(super) async fn snapshot(
        self: &Arc<Self>,
        context: &CallContext,
        target: &Target,
    ) -> Result<Snapshot, RequestError> {
        self.snapshot_for(context, target, None).await
    }

    /// With the version of the table's lattice, the row may be an outline. That serves only a read.
    pub(super) async fn snapshot_for(
        self: &Arc<Self>,
        context: &CallContext,
        target: &Target,
        function: Option<u64>,
    ) -> Result<Snapshot, RequestError> {
        if target.table.is_typed() {
            return Box::pin(self.typed_snapshot(context, target)).await;
        }
        let (table, key, budget) =
            (&*target.table, target.name(), &Budget::new(context, self.env.now()));
        let read = |function| async move {
            let (reads, left) = (&self.read_coordinator, budget.left(self.env.now()));
            reads
                .get_past_holds(&left, table, key.clone(), target.quorum(), function)?
                .answer()
                .await
        };
        let done = self.row_reader.outline_or_row(budget, (table, key), function, read).await?;
        let (row, context) = (done.row, done.reader.unwrap_or_default());
        let (merges, now) = (table.def.options.merge.is_some(), self.env.wall());
        let state = State {
            values: self.resolver.visible_values(&row),
            merges,
            is_collection: false,
            stamp: row.entries().iter().map(|entry| entry.stamp).max().unwrap_or_default(),
            dots: row.entries().iter().map(|entry| entry.dot).collect(),
            outline_version: merges.then(|| outline_version(&row, now)),
        };
        Ok(Snapshot { state, now, row, covered: context.clone(), context, after_claim: None })
    }

    /// Whether this replica knows of a write to the key that a reader had not seen. It finds them as
    /// a watch does: in the rows of a typed key, and among the recently collected tombstones.
    pub(super) fn was_written_since(
        &self,
        target: &Target,
        seen: &Context,
    ) -> Result<bool, RequestError> {
        let RowKey { keyspace, table, vnode, ref key } = target.key.row;
        let seen = &self.store.clock(keyspace, vnode).dots().intersection(seen.dots()).into();
        let mut next = Some(Bytes::new());
        while let Some(from) = &next {
            let from = Some(from);
            let wanted = ChangesSince {
                table,
                vnode,
                seen,
                prefix: key,
                is_key: true,
                initial: false,
                from,
            };
            next = match self.store.changes_since(&wanted) {
                Ok(Changes::Page(page)) if page.keys.is_empty() => page.next,
                // A reader older than the list of collected tombstones must read again.
                Ok(_) => return Ok(true),
                Err(error) => return Err(self.store_error(target, &error)),
            };
        }
        Ok(false)
    }

    /// The deltas that apply an update to the snapshot. Their dots are held.
    pub(super) fn stage(
        &self,
        target: &Target,
        snapshot: &Snapshot,
        update: Update,
    ) -> Result<Deltas, RequestError> {
        debug_assert!(snapshot.row.summary().is_none(), "an outline serves only a read");
        self.check_replica(target)?;
        if target.table.is_typed() {
            return self.stage_typed(target, update);
        }
        let context = WriteContext::Seen(snapshot.context.clone());
        let Some(write) = row_write(update, &snapshot.row, context, snapshot.now) else {
            return Ok(Vec::new());
        };
        let write = LocalWrite { epoch: Some(self.epoch_here(target)), ..write };
        let delta = self.replica.timed(&target.key.row, |store| {
            store.propose(&target.key.row, write, snapshot.state.stamp, self.env.wall())
        });
        Ok(vec![(target.name().clone(), delta.map_err(|it| self.store_error(target, &it))?)])
    }

    /// Applies decided deltas at a quorum. The early commits of the `bid` that proposed them count.
    pub(super) async fn commit(
        self: &Arc<Self>,
        budget: &Budget,
        target: &Target,
        deltas: &Deltas,
        mut bid: Bid,
    ) -> Result<(), RequestError> {
        let (left, level) = (budget.left(self.env.now()), target.quorum());
        let group = Group { writes: rows_of(target, deltas), write_id: None };
        // The first poll applies the group here, before the sync begins.
        let written = async {
            let Some(deltas) = group.deltas() else { return Ok(()) };
            let decided = LocalState::Decided { level };
            let replicating = self.write_coordinator.replicate(&left, deltas, decided);
            let call = replicating.call;
            let early = pin!(async {
                while let Some((call, from)) = call.zip(bid.next_early_ack().await) {
                    self.write_coordinator.step_put(call, PutEvent::ReplicaAcked { from });
                }
                pending().await
            });
            select(pin!(replicating.acknowledged()), early).await.factor_first().0
        };
        let (written, durable) = join(written, self.make_durable(target, deltas)).await;
        written.and(durable)
    }

    /// Syncs deltas that this node has applied. The votes alone would not survive a power cut of
    /// all replicas for long, because a dot that no replica has becomes void.
    pub(super) async fn make_durable(
        self: &Arc<Self>,
        target: &Target,
        deltas: &Deltas,
    ) -> Result<(), RequestError> {
        let RowKey { keyspace, vnode, .. } = target.key.row;
        let dots: Vec<_> = deltas.iter().map(|(_, it)| (keyspace, vnode, it.entry.dot)).collect();
        let (store, (reply, synced)) = (self.store.clone(), oneshot::channel());
        let serve = move |group: Vec<Unsynced>| {
            let dots = Vec::from_iter(group.iter().flat_map(|(dots, _)| dots).copied());
            let result = store.holds(&dots).map(drop).map_err(Arc::new);
            // A round may have been cancelled.
            group.into_iter().for_each(|(_, reply)| drop(reply.send(result.clone())));
        };
        self.syncs
            .push(self.rpc.rounds().of_vnode(vnode), (dots, reply), serve)
            .or(Err(target.timeout(true)))?;
        let synced = synced.await.or(Err(RequestError::Stopping))?;
        synced.map_err(|error| self.store_error(target, &error))
    }

    /// Applies committed deltas to this replica. If that fails, repair brings them.
    pub(super) fn apply_here(&self, target: &Target, deltas: &Deltas) {
        if let Err(error) = self.store.apply_group(&rows_of(target, deltas), None, self.env.wall())
        {
            tracing::debug!(%error, "cannot apply a decided write");
        }
    }

    /// Frees the dots of deltas that will never be applied, or have been.
    pub(super) fn release(&self, target: &Target, deltas: &Deltas) {
        let RowKey { keyspace, vnode, .. } = target.key.row;
        for (_, delta) in deltas {
            if let Err(error) = self.store.release_dot(keyspace, vnode, delta.entry.dot) {
                tracing::debug!(%error, "cannot release the dot of a Paxos proposal");
            }
        }
    }

    /// Only a replica can reserve dots.
    pub(super) fn check_replica(&self, target: &Target) -> Result<(), RequestError> {
        match target.key.acceptors.contains(&self.env.id()) {
            true => Ok(()),
            false => Err(RequestError::OwnersChanged { level: target.level(), write: false }),
        }
    }

    pub(super) fn epoch_here(&self, target: &Target) -> Epoch {
        self.cluster.epoch_for(target.key.row.keyspace, target.key.row.vnode, self.env.id())
    }

    pub(super) fn store_error(&self, target: &Target, error: &StoreError) -> RequestError {
        self.replica.request_error(error, target.level())
    }
}

fn rows_of(target: &Target, deltas: &Deltas) -> Vec<(RowKey, Delta)> {
    let row = |name: &Bytes| RowKey { key: name.clone(), ..target.key.row };
    deltas.iter().map(|(name, delta)| (row(name), delta.clone())).collect()
}
