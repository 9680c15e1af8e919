//! Does what the machine asks for that delivers hints: reads them, asks their replica which of them it
//! has by another way, sends the others, and removes what it has.

use std::sync::Arc;

use meridian_coordinator::message::{ReplicaReply, ReplicaRequest, VnodeDot, WriteDelta, Written};
use meridian_node::{HandoffEvent, NodeEvent};
use meridian_store::{Fulfilment, Hint, HintId};
use meridian_transport::Class;
use meridian_types::NodeId;
use meridian_wire::replica::PeerBody;

use crate::control::ControlEvent;
use crate::node::Inner;

/// Most bytes of hints that are loaded at a time, for one replica.
const HINT_PAGE_BYTES: usize = 4 << 20;

/// How long one hint waits for its answer. The machine gives up at about the same time.
const HINT_TIMEOUT_MS: u64 = meridian_node::limits::HINT_TIMEOUT_MS;

/// From so many hints on it is worth a question which of them are needed: it takes a round trip, and
/// a seventh of the bytes of a small hint for each.
const ASKED_FROM: usize = 8;

/// Reads hints behind `after`, and finds out which of them their replica has.
pub(crate) fn load(inner: &Arc<Inner>, target: NodeId, after: Option<HintId>, limit: usize) {
    inner.spawn(move |inner| async move {
        let read = move |inner: &Arc<Inner>| {
            let page = inner.hints.log().page(target, after, limit, HINT_PAGE_BYTES);
            // One that was damaged was given up.
            inner.tell_given_up();
            page
        };
        let event = match inner.off_thread(read).await {
            Ok(Ok(hints)) => {
                let known = known_to(&inner, target, &hints).await;
                ControlEvent::Loaded { target, after, hints, known }
            }
            Ok(Err(error)) => {
                tracing::error!(%error, "cannot read hints");
                inner.note_storage_failure(&error);
                ControlEvent::Node(NodeEvent::Handoff(HandoffEvent::LoadFailed { target }))
            }
            Err(_given_up) => {
                ControlEvent::Node(NodeEvent::Handoff(HandoffEvent::LoadFailed { target }))
            }
        };
        inner.control.tell(event);
    });
}

/// Which of these hints need not be sent. Where nothing is heard all of them are: a delta that comes
/// twice does no harm.
async fn known_to(inner: &Arc<Inner>, target: NodeId, hints: &[(HintId, Hint)]) -> Vec<HintId> {
    if hints.len() < ASKED_FROM {
        return Vec::new();
    }
    let dot = |(_, hint): &(HintId, Hint)| VnodeDot {
        keyspace: hint.row.keyspace,
        vnode: hint.row.vnode,
        dot: hint.delta.entry.dot,
    };
    let holds = ReplicaRequest::Holds(hints.iter().map(dot).collect());
    match inner.ask_about_kept(target, Class::Background, holds).await {
        Ok(ReplicaReply::Held(held)) => {
            let held = hints.iter().zip(held).filter(|(_, held)| *held);
            held.map(|((id, _), _)| *id).collect()
        }
        Ok(_) | Err(_) => Vec::new(),
    }
}

/// Sends a hint, and tells the control plane what became of it.
pub(crate) fn deliver(inner: &Arc<Inner>, target: NodeId, id: meridian_node::HintId, hint: Hint) {
    inner.spawn(move |inner| async move {
        let Some(epoch) = inner.epoch_for_owner(&hint.row, target) else {
            // The vnode has moved on, and with it whatever was acknowledged. Replicas compare the rest.
            let (known, credit) = (true, None);
            let event = HandoffEvent::Delivered { target, id, known, credit };
            return inner.control.tell(ControlEvent::Node(NodeEvent::Handoff(event)));
        };
        let write = WriteDelta {
            row: hint.row,
            delta: hint.delta,
            write_id: hint.write_id,
            forward_to: Vec::new(),
            reply_to: inner.id,
            hinted: true,
            epoch,
        };
        let body = PeerBody::Request(ReplicaRequest::Write(write));
        let answer = inner.ask(target, Class::Background, None, body, HINT_TIMEOUT_MS).await;
        let event = match answer {
            Ok(PeerBody::Reply(ReplicaReply::Written(Written { known, credit }))) => {
                HandoffEvent::Delivered { target, id, known, credit }
            }
            _ => HandoffEvent::Refused { target, id },
        };
        inner.control.tell(ControlEvent::Node(NodeEvent::Handoff(event)));
    });
}

/// Removes hints whose deltas their replica has.
pub(crate) fn remove(
    inner: &Arc<Inner>,
    target: NodeId,
    delivered: &[meridian_node::HintId],
    superseded: &[meridian_node::HintId],
) {
    let of = |ids: &[meridian_node::HintId]| ids.iter().map(|id| HintId(id.0)).collect::<Vec<_>>();
    let (delivered, superseded) = (of(delivered), of(superseded));
    inner.peers.delivered(target, delivered.len() + superseded.len());
    inner.block(move |inner| {
        let log = inner.hints.log();
        let removed = log
            .remove(target, &delivered, Fulfilment::Delivered)
            .and_then(|()| log.remove(target, &superseded, Fulfilment::Superseded));
        if let Err(error) = removed {
            tracing::error!(%error, "cannot remove delivered hints; they will be delivered again");
            inner.note_storage_failure(&error);
        }
    });
}
