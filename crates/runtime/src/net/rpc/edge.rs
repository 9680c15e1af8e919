//! Hands frames to the links, and translates them while a node of protocol 4 remains.

use bytes::Bytes;
use meridian_coordinator::message::{Refusal, ReplicaReply};
use meridian_transport::{Class, SendRefused};
use meridian_types::NodeId;
use meridian_wire::replica::{BATCH_PROTOCOL, BatchItem, EntryHeader, PeerBody};

use super::{Rpc, encode};
use crate::net::rounds::{Edge, Undelivered};

impl Rpc {
    /// Sends one message outside the rounds.
    pub(super) fn send_alone(
        &self,
        to: NodeId,
        class: Class,
        mut message: Bytes,
    ) -> Result<(), SendRefused> {
        if !self.cluster.all_speak(BATCH_PROTOCOL) {
            message = BatchItem::Message(message).into_protobuf();
        }
        self.links().ok_or(SendRefused::Down)?.send(to, class, message)
    }

    /// What a peer is told in place of a reply that its link has refused, to save it a timeout.
    pub(super) fn refusal_for(&self, to: NodeId, why: SendRefused) -> Option<Refusal> {
        let peer = self.cluster.name_of(to);
        tracing::debug!(%peer, ?why, "cannot send a reply to the peer");
        match why {
            SendRefused::Full => Some(Refusal::Overloaded),
            SendRefused::TooLarge { bytes, limit } => Some(Refusal::Storage(format!(
                "the reply has {bytes} bytes, but {peer} accepts at most {limit}; \
                 resolve the siblings of the oversized key"
            ))),
            SendRefused::Down | SendRefused::UnknownPeer => None,
        }
    }
}

impl Edge for Rpc {
    fn send_frame(&self, to: NodeId, shard: usize, frame: Bytes) -> Vec<Undelivered> {
        let mut refused = Vec::new();
        let send = |frame| self.links().ok_or(SendRefused::Down)?.send_on_shard(to, shard, frame);
        if self.cluster.all_speak(BATCH_PROTOCOL) {
            refused.extend(send(frame.clone()).err().map(|why| Undelivered { to, frame, why }));
        } else {
            each_item(&frame, |item| {
                if let (Err(why), BatchItem::Message(frame)) =
                    (send(item.clone().into_protobuf()), item)
                {
                    refused.push(Undelivered { to, frame, why });
                }
            });
        }
        refused
    }

    fn report(&self, Undelivered { to, frame, why }: Undelivered) {
        use ReplicaReply::{Coordinated, Refused, Transacted, Voted, Written};
        each_item(&frame, |item| {
            let Some(header) = EntryHeader::of(item.bytes()) else { return };
            if !header.is_reply() {
                return self.not_sent(header.call, to);
            }
            let Some(refusal) = self.refusal_for(to, why) else { return };
            let refusal = match item.decode().map(|message| message.body) {
                // `Overloaded` would tell the client that its request has had no effect.
                Ok(PeerBody::Reply(Coordinated(_) | Transacted(_))) if why == SendRefused::Full => {
                    Refusal::Storage("the link had no room for the reply".to_owned())
                }
                Ok(PeerBody::Reply(Voted | Written(_))) => return,
                _ => refusal,
            };
            // The refusal is small: if even that does not fit, the link is stuck.
            let refusal = encode(header.call, None, PeerBody::Reply(Refused(refusal)));
            _ = self.send_alone(to, Class::Foreground, refusal);
        });
    }
}

fn each_item(frame: &Bytes, visit: impl FnMut(BatchItem)) {
    assert_eq!(BatchItem::each(frame, visit), Ok(()), "this node has encoded the frame");
}
