//! Copies of writes that other nodes minted.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use meridian_coordinator::message::{Refusal, ReplicaReply, ReplicaRequest, WriteDelta, Written};
use meridian_store::{Applied, StoreError};
use meridian_types::RowKey;
use meridian_wire::replica::PeerBody;

use super::{Asker, encode};
use crate::node::Inner;
use crate::shares::Work;

impl Inner {
    /// Applies a copy of a write, passes it on inside this datacenter, and acknowledges it to
    /// whoever collects the acks.
    pub(super) fn take_copy(self: &Arc<Self>, asker: Asker, write: WriteDelta) {
        let (WriteDelta { row, delta, write_id, .. }, now) = (&write, self.host.wall());
        if self.has_left(row.keyspace, row.vnode, write.epoch) {
            return self.copy_applied(asker, write, Err(None));
        }
        match self.timed(row, |store| store.apply_at_once(row, delta, *write_id, now)) {
            Some(applied) => self.copy_applied(asker, write, applied.map_err(Some)),
            None => self.wait_for_disk(move |inner| {
                let WriteDelta { row, delta, write_id, .. } = &write;
                let applied = inner.timed(row, |store| store.apply(row, delta, *write_id, now));
                inner.copy_applied(asker, write, applied.map_err(Some));
            }),
        }
    }

    /// `applied`: `Err(None)` where the vnode has left this node.
    fn copy_applied(
        self: &Arc<Self>,
        asker: Asker,
        mut write: WriteDelta,
        applied: Result<Applied, Option<StoreError>>,
    ) {
        let forward_to = std::mem::take(&mut write.forward_to);
        let hinted = write.hinted.then(|| hint_bytes(&write));
        let RowKey { keyspace, vnode, table, .. } = write.row;
        let epoch = write.epoch;
        let ack_to = Asker { node: write.reply_to, ..asker };
        if !forward_to.is_empty() {
            let body = PeerBody::Request(ReplicaRequest::Write(write));
            let copy = encode(asker.call, asker.trace, body);
            for node in forward_to {
                // A copy that cannot be passed on is missed by whoever collects the acks, and
                // becomes a hint there.
                if let Err(why) = self.send(node, asker.class, copy.clone()) {
                    tracing::debug!(
                        peer = %self.name_of(node), ?why,
                        "cannot forward a replica write"
                    );
                }
            }
        }
        // A hint is no acknowledgement.
        if hinted.is_none()
            && let Err(refusal) = self.check_epoch(keyspace, vnode, epoch)
        {
            return self.answer(ack_to, ReplicaReply::Refused(refusal));
        }
        match applied {
            // Its coordinator has not heard of that yet, and must not tell anybody that it was written.
            Ok(_) if hinted.is_none() && self.store.is_dropped(table) => {
                self.answer(ack_to, ReplicaReply::Refused(Refusal::UnknownTable(table)));
            }
            Ok(applied) => {
                let credit = hinted.map(|bytes| self.credit_after(bytes));
                let written = ReplicaReply::Written(Written { known: !applied.new, credit });
                self.answer_when_settled(ack_to, written, &applied.commit);
            }
            // Nobody will ever have it: the hint has done what it could.
            Err(None | Some(StoreError::Void { .. })) if hinted.is_some() => {
                let credit = hinted.map(|bytes| self.credit_after(bytes));
                self.answer(ack_to, ReplicaReply::Written(Written { known: true, credit }));
            }
            Err(Some(error)) => {
                self.answer(ack_to, ReplicaReply::Refused(self.refusal(&error)));
            }
            // It has come back since it was looked at.
            Err(None) => self.answer(ack_to, ReplicaReply::Refused(Refusal::Overloaded)),
        }
    }

    /// How many hints the asker may have under way after this one: none where hints have had their
    /// share, or while pulls bring what they would bring, so that it pauses.
    fn credit_after(&self, bytes: u64) -> u32 {
        if self.host.now().0 < self.hints_wait.load(Ordering::Relaxed) {
            return 0;
        }
        match self.shares.take(Work::Hints, bytes, self.host.now()) {
            0 => self.hint_credit.get(),
            _ => 0,
        }
    }
}

fn hint_bytes(write: &WriteDelta) -> u64 {
    let value = write.delta.entry.value.as_ref().map_or(0, bytes::Bytes::len);
    (write.row.key.len() + value) as u64
}
