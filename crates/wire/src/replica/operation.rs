//! The envelope of a [`super::PeerCall`] and of its response.

use bytes::Bytes;
use meridian_service::AdminCall;
use meridian_service::pool::Holder;
use meridian_types::RequestId;
use prost::Message;
use prost::encoding::{DecodeContext, decode_key, skip_field};

use super::WireFault;
use crate::v1;
use crate::v1::operation_message::{Body, Call};

/// The numbers of the fields of its body, which a [`super::PeerMessage`] does not use.
const BODIES: [u32; 2] = [50, 51];

/// A call by name or its response. It shares the links with [`super::PeerMessage`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OperationMessage {
    /// As in [`super::PeerMessage`].
    pub call: u64,
    /// As in [`super::PeerMessage`].
    pub trace: Option<RequestId>,
    /// As in [`super::PeerMessage`].
    pub deadline_ms: Option<u32>,
    /// The call or the response.
    pub body: OperationBody,
}

/// The content of an [`OperationMessage`]. Errors are sent as for forwarded client requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OperationBody {
    /// The receiver runs the operation itself, so [`AdminCall::node`] is not sent.
    Call(AdminCall),
    /// The encoded response message.
    Response(Bytes),
}

impl OperationMessage {
    /// Encodes the message.
    #[must_use]
    pub fn encode(self) -> Bytes {
        let Self { call, trace, deadline_ms, body } = self;
        let (body, expects_reply) = match body {
            OperationBody::Call(AdminCall { operation, request, holder, .. }) => {
                (Body::Run(Call { operation, request, holder: holder.0 }), Some(v1::Nothing {}))
            }
            OperationBody::Response(response) => (Body::Response(response), None),
        };
        let (trace, body) = (trace.map(Into::into), Some(body));
        v1::OperationMessage { call, trace, expects_reply, deadline_ms, body }
            .encode_to_vec()
            .into()
    }

    /// Decodes a message. Returns `None` for any other bytes.
    #[must_use]
    pub fn decode(bytes: Bytes) -> Option<Self> {
        Self::read(bytes).ok()
    }

    /// Whether protobuf has the body of such a message. Other fields are skipped unread.
    pub(super) fn has_body(mut bytes: &[u8]) -> bool {
        while !bytes.is_empty()
            && let Ok((field, wire_type)) = decode_key(&mut bytes)
        {
            if BODIES.contains(&field) {
                return true;
            }
            if skip_field(wire_type, field, &mut bytes, DecodeContext::default()).is_err() {
                break;
            }
        }
        false
    }

    pub(super) fn read(bytes: Bytes) -> Result<Self, WireFault> {
        let v1::OperationMessage { call, trace, deadline_ms, body, .. } =
            v1::OperationMessage::decode(bytes)?;
        let body = match body.ok_or(WireFault::Missing("body"))? {
            Body::Run(Call { operation, request, holder }) => {
                let mut call = AdminCall::new(operation, request, None);
                call.holder = Holder(holder);
                OperationBody::Call(call)
            }
            Body::Response(response) => OperationBody::Response(response),
        };
        Ok(Self { call, trace: trace.map(Into::into), deadline_ms, body })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::{BatchItem, CatalogMessage, PeerBody, PeerMessage, Received, annex};

    fn message(body: OperationBody) -> OperationMessage {
        let trace = Some("0192f3a4-0000-7000-8000-000000000001".parse().unwrap());
        OperationMessage { call: 7, trace, deadline_ms: Some(500), body }
    }

    fn call() -> OperationBody {
        let mut call = AdminCall::new("Flush", Bytes::new(), None);
        call.holder = Holder::of("ann");
        OperationBody::Call(call)
    }

    #[test]
    fn calls_and_responses_round_trip_even_if_empty() {
        for body in [call(), OperationBody::Response(Bytes::new())] {
            let sent = message(body);
            assert_eq!(OperationMessage::decode(sent.clone().encode()), Some(sent.clone()));
            let traced = BatchItem::Message(annex::with_span(&sent.clone().encode(), (1, 2)));
            assert_eq!(traced.receive(), Ok(Received::Operation(sent)));
        }
    }

    #[test]
    fn a_node_without_operations_knows_which_call_to_refuse() {
        assert_eq!(PeerMessage::decode(message(call()).encode()).unwrap_err().asked, Some(7));
        let response = message(OperationBody::Response(Bytes::new())).encode();
        assert_eq!(PeerMessage::decode(response).unwrap_err().asked, None);
    }

    #[test]
    fn other_peer_messages_are_not_operations() {
        let body = PeerBody::Catalog(CatalogMessage::Ask);
        let other = PeerMessage { call: 7, trace: None, deadline_ms: None, body };
        assert_eq!(OperationMessage::decode(other.encode()), None);
        assert_eq!(BatchItem::Message(other.encode()).receive(), Ok(Received::Message(other)));
    }
}
