//! Serves replica writes from other coordinators.

use std::sync::Arc;

use meridian_coordinator::message::{Refusal, ReplicaReply, ReplicaRequest, WriteDelta, Written};
use meridian_coordinator::offer::{Withdrawal, WriteAttempt};
use meridian_crdt::Delta;
use meridian_store::{Applied, StoreError};
use meridian_types::{NodeId, RowKey};
use meridian_wire::replica::PeerBody;

use super::ReplicaServer;
use crate::env::Spawner;
use crate::net::{Caller, encode};
use crate::replica::Prefetch;
use crate::replica::evaluate::WantedRows;
use crate::replica::witness::Admission;

impl ReplicaServer {
    /// Applies a replica write, forwards it within this datacenter, and acknowledges it to the
    /// coordinator.
    pub(crate) fn serve_write(
        self: &Arc<Self>,
        caller: Caller,
        write: WriteDelta,
        offer: Option<WriteAttempt>,
    ) {
        match self.prefetch_rows([(&write.row, &write.delta)].into_iter(), false) {
            None => self.apply_write(caller, write, offer),
            Some(rows) => self.spawn(move |this| async move {
                rows.wait().await;
                this.apply_write(caller, write, offer);
            }),
        }
    }

    /// Starts to load `all` rows of these deltas, or those in which they replace something. The
    /// store reads every row of a group, but stores a single delta without a context blindly, as it
    /// does all additions to a history.
    pub(crate) fn prefetch_rows<'a>(
        &self,
        writes: impl Iterator<Item = (&'a RowKey, &'a Delta)> + Clone,
        all: bool,
    ) -> Option<Prefetch> {
        let read = writes.clone().filter(|(row, delta)| {
            !delta.context.is_empty() || all && !self.replica.adds_to_history(row, delta)
        });
        let bytes = || writes.map(|(row, delta)| Self::bytes_of(row, delta)).sum::<u64>();
        let mut rows = WantedRows::new();
        read.filter_map(|(row, _)| self.store.wanted_row(row)).for_each(|it| rows.push(it));
        self.replica.disk.prefetch(&rows, || usize::try_from(bytes()).unwrap_or(usize::MAX / 2))
    }

    fn apply_write(
        self: &Arc<Self>,
        caller: Caller,
        write: WriteDelta,
        offer: Option<WriteAttempt>,
    ) {
        let (WriteDelta { row, delta, write_id, .. }, now) = (&write, self.env.wall());
        if self.replica.has_left(row.keyspace, row.vnode, write.epoch) {
            return self.write_applied(caller, write, Err(None));
        }
        self.replica.note_replicated(row, delta);
        let apply = || self.replica.timed(row, |it| it.apply(row, delta, *write_id, now));
        match self.witness.admit(&write, offer.as_ref(), now, apply) {
            Admission::Applied(applied) => self.write_applied(caller, write, applied.map_err(Some)),
            Admission::Rival(rival) => {
                self.answer_when_committed(
                    caller,
                    ReplicaReply::Named(*rival),
                    &self.store.latest(),
                );
            }
            Admission::Refused(refusal) => self.rpc.answer(caller, ReplicaReply::Refused(refusal)),
        }
    }

    pub(crate) fn serve_rival(
        self: &Arc<Self>,
        caller: Caller,
        write: &WriteDelta,
        needs_pledge: bool,
    ) {
        match self.witness.find_rival(write, needs_pledge) {
            rival @ ReplicaReply::Named(_) => {
                self.answer_when_committed(caller, rival, &self.store.latest())
            }
            denial => self.rpc.answer(caller, denial),
        }
    }

    pub(crate) fn serve_withdrawal(&self, caller: Caller, asked: &Withdrawal) {
        self.rpc.answer(caller, ReplicaReply::Withdrawn(self.witness.withdraw(asked)));
    }

    /// `applied` is `Err(None)` if the vnode has left this node.
    fn write_applied(
        self: &Arc<Self>,
        caller: Caller,
        mut write: WriteDelta,
        applied: Result<Applied, Option<StoreError>>,
    ) {
        let forward_to = std::mem::take(&mut write.forward_to);
        if !forward_to.is_empty() {
            self.forward(caller, forward_to, ReplicaRequest::Write(write.clone()));
        }
        let bytes = Self::bytes_of(&write.row, &write.delta);
        self.acknowledge(Caller { node: write.reply_to, ..caller }, &write, applied, bytes);
    }

    /// Passes a write from another datacenter to the other replicas in this one.
    pub(crate) fn forward(&self, caller: Caller, nodes: Vec<NodeId>, write: ReplicaRequest) {
        let copy = encode(caller.call, caller.trace, PeerBody::Request(write));
        for node in nodes {
            // If forwarding fails, the coordinator misses the acknowledgement and stores a hint.
            self.rpc.tell(node, caller.class, copy.clone(), "a forwarded replica write");
        }
    }

    /// The size by which a hint is charged to its sender's credit.
    pub(crate) fn bytes_of(row: &RowKey, delta: &Delta) -> u64 {
        (row.key.len() + delta.entry.value.as_ref().map_or(0, bytes::Bytes::len)) as u64
    }

    /// Tells the coordinator what became of a write of this size. `applied` is `Err(None)` if the
    /// vnode has left this node.
    pub(crate) fn acknowledge(
        self: &Arc<Self>,
        ack_to: Caller,
        write: &WriteDelta,
        applied: Result<Applied, Option<StoreError>>,
        bytes: u64,
    ) {
        let hinted = write.hinted.then_some(bytes);
        let RowKey { keyspace, vnode, table, .. } = write.row;
        let epoch = write.epoch;
        // A hint does not count towards a quorum, so it needs no epoch check.
        if hinted.is_none()
            && let Err(refusal) = self.replica.check_epoch(keyspace, vnode, epoch)
        {
            return self.rpc.answer(ack_to, ReplicaReply::Refused(refusal));
        }
        match applied {
            // The coordinator does not know that the table was dropped, and must not report
            // success.
            Ok(_) if hinted.is_none() && self.store.is_dropped(table) => {
                self.rpc.answer(ack_to, ReplicaReply::Refused(Refusal::UnknownTable(table)));
            }
            Ok(applied) => {
                let credit = hinted.map(|bytes| self.load.credit_after(bytes));
                let written = ReplicaReply::Written(Written { known: !applied.new, credit });
                self.answer_when_committed(ack_to, written, &applied.commit);
            }
            // No replica will ever apply this write, so the hint is finished.
            Err(None | Some(StoreError::Void { .. })) if hinted.is_some() => {
                let credit = hinted.map(|bytes| self.load.credit_after(bytes));
                self.rpc.answer(ack_to, ReplicaReply::Written(Written { known: true, credit }));
            }
            Err(Some(error)) => {
                self.rpc.answer(ack_to, ReplicaReply::Refused(self.replica.refusal(&error)));
            }
            // The vnode has returned since the check.
            Err(None) => self.rpc.answer(ack_to, ReplicaReply::Refused(Refusal::Overloaded)),
        }
    }
}
