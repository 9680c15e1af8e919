//! Encodes messages and replies to the requests of peers.

use bytes::Bytes;
use meridian_coordinator::message::{Refusal, ReplicaReply};
use meridian_repair::message::RepairReply;
use meridian_transport::{Class, SendRefused};
use meridian_types::{Millis, Mutation, NodeId, RequestId, broken};
use meridian_wire::replica::{PeerBody, PeerMessage};

use super::Rpc;
use super::in_flight::Call;

/// Who asked what, and over which class of link the answer goes back.
#[derive(Clone, Copy)]
pub(crate) struct Caller {
    pub(crate) node: NodeId,
    pub(crate) class: Class,
    pub(crate) call: Call,
    /// The client's request, where it is one's.
    pub(crate) trace: Option<RequestId>,
    /// When nobody waits for the answer any more; `None`: the answer is wanted however late.
    pub(crate) deadline: Option<Millis>,
}

/// A message's bytes.
pub(crate) fn encode(call: Call, trace: Option<RequestId>, body: PeerBody) -> Bytes {
    PeerMessage { call, trace, deadline_ms: None, body }.encode()
}

/// The bytes of a message whose answer somebody waits for, for so long.
pub(crate) fn encode_by(
    call: Call,
    trace: Option<RequestId>,
    left_ms: u64,
    body: PeerBody,
) -> Bytes {
    let deadline_ms = Some(u32::try_from(left_ms).unwrap_or(u32::MAX));
    PeerMessage { call, trace, deadline_ms, body }.encode()
}

impl Rpc {
    /// Whether nobody waits for the answer any more. What is asked then is not done: not at the
    /// beginning, not before the store is asked, and no answer is built.
    pub(crate) fn is_late(&self, caller: Caller) -> bool {
        let late = caller.deadline.is_some_and(|deadline| self.env.now() >= deadline);
        if late {
            self.env.metrics().admission().late.inc();
        }
        late && !broken(Mutation::WorkPastDeadline)
    }

    /// Sends an answer. One that the link does not take is missed by the asker, who waits no
    /// longer than its deadline.
    pub(crate) fn answer(&self, caller: Caller, reply: ReplicaReply) {
        self.send_back(caller, PeerBody::Reply(reply));
    }

    pub(crate) fn send_back(&self, caller: Caller, body: PeerBody) {
        let Caller { node, class, call, trace, deadline: _ } = caller;
        let message = PeerMessage { call, trace, deadline_ms: None, body };
        let is_page = matches!(
            message.body,
            PeerBody::RepairReply(RepairReply::Page(_) | RepairReply::Pages(_))
        );
        let bytes = match is_page && !self.cluster.is_near(node) {
            true => message.encode_squeezed(),
            false => message.encode(),
        };
        let Err(why) = self.send(node, class, bytes) else { return };
        tracing::debug!(
            peer = %self.cluster.name_of(node),
            ?why,
            "cannot send a reply to the peer"
        );
        // Large values fill the queue of a link; the asker would wait until its time is over.
        let refusal = match why {
            SendRefused::Full => Refusal::Overloaded,
            SendRefused::TooLarge { bytes, limit } => Refusal::Storage(format!(
                "the reply has {bytes} bytes, but {} accepts at most {limit}; upgrade that node, or \
                 resolve the siblings of the oversized key",
                self.cluster.name_of(node)
            )),
            SendRefused::Down | SendRefused::UnknownPeer => return,
        };
        let refused = match message.body {
            PeerBody::Reply(_) => PeerBody::Reply(ReplicaReply::Refused(refusal)),
            PeerBody::RepairReply(_) => {
                if matches!(why, SendRefused::TooLarge { .. }) {
                    // An older peer logs the refusal only at debug level.
                    self.cluster.log_repair_failure(node, &refusal);
                }
                PeerBody::RepairReply(RepairReply::Refused(refusal.to_string()))
            }
            _ => return,
        };
        // The refusal is small: if even that does not fit, the link is stuck.
        let _ = self.send(node, class, encode(call, trace, refused));
    }
}
