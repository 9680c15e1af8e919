//! Encodes messages and replies to the requests of peers.

use bytes::Bytes;
use meridian_coordinator::message::{Refusal, ReplicaReply, ReplicaRequest};
use meridian_topology::Gate;
use meridian_transport::Class;
use meridian_types::{Epoch, Millis, Mutation, NodeId, RequestId, broken};
use meridian_wire::replica::{PeerBody, PeerMessage, annex, with_mark};

use super::Rpc;
use super::forward::Reports;
use super::in_flight::Call;
use crate::env::account;

/// The sender of a request, and the link class on which to reply.
#[derive(Clone, Copy)]
pub(crate) struct Caller {
    pub(crate) node: NodeId,
    pub(crate) class: Class,
    pub(crate) call: Call,
    /// The ID of the client request, if there is one.
    pub(crate) trace: Option<RequestId>,
    /// When the sender stops waiting; `None` if it wants the reply however late.
    pub(crate) deadline: Option<Millis>,
}

/// Encodes a message.
pub(crate) fn encode(call: Call, trace: Option<RequestId>, body: PeerBody) -> Bytes {
    PeerMessage { call, trace, deadline_ms: None, body }.encode_entry()
}

/// Encodes a request whose sender waits for `left_ms`.
pub(crate) fn encode_by(
    call: Call,
    trace: Option<RequestId>,
    left_ms: u64,
    body: PeerBody,
) -> Bytes {
    let deadline_ms = Some(u32::try_from(left_ms).unwrap_or(u32::MAX));
    let message = PeerMessage { call, trace, deadline_ms, body };
    match names_user(&message.body).then(account::holder).flatten() {
        Some(holder) => annex::with_holder(&message, holder),
        None => message.encode_entry(),
    }
}

/// Whether a message is one user's request that may take a share of its receiver's pools. A proposal
/// is not, because it combines the writes of several users.
pub(crate) const fn names_user(body: &PeerBody) -> bool {
    matches!(
        body,
        PeerBody::Request(
            ReplicaRequest::Coordinate(_)
                | ReplicaRequest::Attempt(_)
                | ReplicaRequest::Transact(_)
                | ReplicaRequest::Stage(_)
                | ReplicaRequest::Read { .. }
                | ReplicaRequest::Snapshot(_)
                | ReplicaRequest::Page(_)
                | ReplicaRequest::Probe(_)
                | ReplicaRequest::Reserve(_)
                | ReplicaRequest::ReserveLate(..)
                | ReplicaRequest::KeepBatch(_)
                | ReplicaRequest::Inquire(_)
        )
    )
}

/// Whether a message is a reply to a request that may have run a program.
pub(crate) const fn reports_work(body: &PeerBody) -> bool {
    matches!(body, PeerBody::Reply(ReplicaReply::Transacted(_) | ReplicaReply::Staged(_)))
}

/// Whether the receiver of a reply needs the sender's catalog to interpret it.
fn depends_on_catalog(body: &PeerBody) -> bool {
    use ReplicaReply::{Digest, Page, Probed, Refused, Row, Snapshot};
    matches!(
        body,
        PeerBody::Reply(
            Row(_)
                | Digest(_)
                | Page(_)
                | Snapshot(_)
                | Probed(_)
                | Refused(Refusal::UnknownTable(_))
        )
    )
}

impl Rpc {
    /// Whether the sender has stopped waiting. Handlers check this on arrival, before reading the
    /// store and before building the reply.
    pub(crate) fn is_late(&self, caller: Caller) -> bool {
        let late = caller.deadline.is_some_and(|deadline| self.env.now() >= deadline);
        if late {
            self.env.metrics().admission().late.inc();
        }
        late && !broken(Mutation::WorkPastDeadline)
    }

    /// Sends a reply. If the link refuses it, the sender times out.
    pub(crate) fn answer(&self, caller: Caller, reply: ReplicaReply) {
        use ReplicaReply::{Digest, Joined, Page, Probed, Refused, Row, Snapshot, Voted, Written};
        // As with an epoch fence, the check follows the write, so a later sync finds all that counted.
        let reply = match reply {
            // A refusal would deny a vote that was cast.
            Voted if self.cluster.is_fenced(caller.node) => {
                return self.end_span(caller, &PeerBody::Reply(reply));
            }
            Written(_) | Row(_) | Digest(_) | Joined | Page(_) | Snapshot(_) | Probed(_)
                if self.cluster.is_fenced(caller.node) =>
            {
                Refused(Refusal::StaleEpoch { asked: Epoch(0), has: Gate::CLOSED.fence })
            }
            reply => reply,
        };
        self.send_back(caller, PeerBody::Reply(reply));
    }

    pub(crate) fn send_back(&self, caller: Caller, body: PeerBody) {
        let is_marked = depends_on_catalog(&body);
        self.send_reporting(caller, body, &Reports::default(), is_marked);
    }

    /// Sends a reply with the reports that arose while this node served the request.
    ///
    /// The receiver may discard a reply that `is_marked`, so such a reply must not report a write.
    pub(crate) fn send_reporting(
        &self,
        caller: Caller,
        body: PeerBody,
        reports: &Reports,
        is_marked: bool,
    ) {
        self.end_span(caller, &body);
        let Caller { node, class, call, .. } = caller;
        let message = PeerMessage { call, trace: None, deadline_ms: None, body };
        let bytes = match reports_work(&message.body).then(account::work).flatten() {
            Some(work) => annex::with_work(&message, work),
            None => message.encode_entry(),
        };
        let mut bytes = reports.append_to(bytes);
        if is_marked {
            bytes = with_mark(bytes, self.cluster.catalog().mark);
        }
        if let Err(why) = self.send_untraced(node, class, bytes) {
            self.refuse_instead((node, class, call), &message.body, why);
        }
    }
}
