//! Serves replica writes from other coordinators.

use std::sync::Arc;

use meridian_coordinator::leadership::GroupWrite;
use meridian_coordinator::message::{Refusal, ReplicaReply, ReplicaRequest, WriteDelta, Written};
use meridian_coordinator::offer::{Withdrawal, WriteAttempt};
use meridian_crdt::{Context, Delta};
use meridian_store::{Applied, StoreError};
use meridian_types::{ConflictPolicy, NodeId, RowKey};
use meridian_wire::replica::PeerBody;

use super::ReplicaServer;
use crate::env::{Spawner, millis};
use crate::net::{Caller, encode};
use crate::replica::Prefetch;
use crate::replica::evaluate::WantedRows;
use crate::replica::witness::Admission;

/// A write that a coordinator has sent.
struct Incoming {
    /// The coordinator, also if another replica has forwarded the write.
    caller: Caller,
    write: WriteDelta,
    offer: Option<WriteAttempt>,
    /// Every delta of the write, if it is a group.
    group: Vec<(RowKey, Delta)>,
}

impl Incoming {
    fn deltas(&self) -> impl Iterator<Item = (&RowKey, &Delta)> + Clone {
        let single = self.group.is_empty().then_some((&self.write.row, &self.write.delta));
        self.group.iter().map(|(row, delta)| (row, delta)).chain(single)
    }
}

impl ReplicaServer {
    /// Forwards a replica write within this datacenter, applies it, and acknowledges it.
    pub(crate) fn serve_write(
        self: &Arc<Self>,
        caller: Caller,
        mut write: WriteDelta,
        offer: Option<WriteAttempt>,
    ) {
        let forward_to = std::mem::take(&mut write.forward_to);
        self.forward(caller, forward_to, || ReplicaRequest::Write(write.clone()));
        let caller = Caller { node: write.reply_to, ..caller };
        self.load_and_apply(Incoming { caller, write, offer, group: Vec::new() });
    }

    /// As [`Self::serve_write`], for deltas that apply together.
    pub(crate) fn serve_group(self: &Arc<Self>, caller: Caller, mut group: GroupWrite) {
        let forward_to = std::mem::take(&mut group.last.forward_to);
        self.forward(caller, forward_to, || ReplicaRequest::WriteGroup(Box::new(group.clone())));
        let GroupWrite { last: write, earlier } = group;
        let named = |(key, delta)| (RowKey { key, ..write.row.clone() }, delta);
        let last = (write.row.clone(), write.delta.clone());
        let group = earlier.into_iter().map(named).chain([last]).collect();
        let caller = Caller { node: write.reply_to, ..caller };
        self.load_and_apply(Incoming { caller, write, offer: None, group });
    }

    /// Later requests may overtake one that waits here, as they could on the network.
    fn load_and_apply(self: &Arc<Self>, incoming: Incoming) {
        // Groups of plain rows come from restores, which must not fill the row cache.
        let all = incoming.group.len() > 1
            && (self.store.table(incoming.write.row.table))
                .is_some_and(|it| it.options.policy == ConflictPolicy::Typed);
        let may_wait = !incoming.write.hinted;
        match self.prefetch_rows(incoming.deltas(), all) {
            None => self.apply_write(incoming, may_wait),
            Some(rows) => self.spawn(move |this| async move {
                rows.wait().await;
                this.apply_write(incoming, may_wait);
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
        let mut rows = WantedRows::new();
        read.filter_map(|(row, _)| self.store.wanted_row(row)).for_each(|it| rows.push(it));
        self.replica.disk.prefetch(&rows, || bytes_of(writes))
    }

    /// A write that comes too early for this replica `may_wait` until its coordinator stores a hint.
    /// The level may need this replica, and the end of a pull or another write lifts the refusal.
    fn apply_write(self: &Arc<Self>, incoming: Incoming, may_wait: bool) {
        let Incoming { caller, write, offer, group } = &incoming;
        let (WriteDelta { row, delta, write_id, .. }, now) = (write, self.env.wall());
        if self.replica.has_left(row.keyspace, row.vnode, write.epoch) {
            return self.acknowledge(&incoming, Err(None));
        }
        self.replica.note_replicated(row, delta);
        let apply = || {
            self.replica.timed(row, |store| match group.is_empty() {
                true => store.apply(row, delta, *write_id, now),
                false => store.apply_group(group, *write_id, now),
            })
        };
        match self.witness.admit(write, offer.as_ref(), now, apply) {
            Admission::Applied(Err(StoreError::BehindPull { keyspace, vnode, dot }))
                if may_wait =>
            {
                let until = self.env.now().plus(millis(self.env.options().hint_after));
                let mut awaited = Context::default();
                awaited.insert(dot);
                self.spawn(move |this| async move {
                    this.replica.wait_for_seen(keyspace, vnode, &awaited, until).await;
                    this.apply_write(incoming, false);
                });
            }
            Admission::Applied(applied) => self.acknowledge(&incoming, applied.map_err(Some)),
            Admission::Rival(rival) => {
                let reply = ReplicaReply::Named(*rival);
                self.answer_when_committed(*caller, reply, &self.store.latest());
            }
            Admission::Refused(refusal) => self.rpc.answer(*caller, ReplicaReply::Refused(refusal)),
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

    /// Passes a write from another datacenter to the other replicas in this one.
    fn forward(&self, caller: Caller, nodes: Vec<NodeId>, write: impl FnOnce() -> ReplicaRequest) {
        if nodes.is_empty() {
            return;
        }
        let copy = encode(caller.call, caller.trace, PeerBody::Request(write()));
        for node in nodes {
            // If forwarding fails, the coordinator misses the acknowledgement and stores a hint.
            self.rpc.tell(node, caller.class, copy.clone(), "a forwarded replica write");
        }
    }

    /// Tells the coordinator what became of a write. `applied` is `Err(None)` if the vnode has left
    /// this node.
    fn acknowledge(
        self: &Arc<Self>,
        incoming: &Incoming,
        applied: Result<Applied, Option<StoreError>>,
    ) {
        let (ack_to, write) = (incoming.caller, &incoming.write);
        // A hint is charged to its sender's credit.
        let hinted = write.hinted.then(|| bytes_of(incoming.deltas()) as u64);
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

fn bytes_of<'a>(writes: impl Iterator<Item = (&'a RowKey, &'a Delta)>) -> usize {
    let value = |delta: &Delta| delta.entry.value.as_ref().map_or(0, bytes::Bytes::len);
    writes.map(|(row, delta)| row.key.len() + value(delta)).sum()
}
