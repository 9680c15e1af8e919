//! The body of the fuzz target for what nodes send each other.

#![allow(clippy::missing_panics_doc, reason = "a panic reports a finding")]

use bytes::Bytes;
use prost::Message;

use crate::replica::{BatchItem, OperationBody, OperationMessage, PeerCall, PeerMessage, Received};
use crate::v1;

/// Link items, peer messages and forwarded operations: whatever is accepted can be sent on.
pub fn internode(bytes: &[u8]) {
    let bytes = Bytes::copy_from_slice(bytes);
    drop((v1::LinkUp::decode(bytes.clone()), v1::LinkDown::decode(bytes.clone())));
    let _ = PeerMessage::may_serve_a_request(&bytes);
    drop(BatchItem::each(&bytes, |item| {
        let Ok(Received::Message(message)) = item.receive() else { return };
        for again in [message.encode(), message.encode_entry()].map(PeerMessage::decode) {
            assert!(again.is_ok(), "{message:?}: {again:?}");
        }
    }));
    if let Some(message) = OperationMessage::decode(bytes) {
        if let OperationBody::Call(call) = &message.body {
            drop(PeerCall::try_from(call.clone()));
        }
        assert_eq!(OperationMessage::decode(message.clone().encode()), Some(message));
    }
}
