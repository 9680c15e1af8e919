//! Fixed messages for the tests that need a known one.

use bytes::Bytes;
use meridian_coordinator::message::WriteDelta;
use meridian_crdt::{Actor, Context, Delta, Dot, Entry};
use meridian_service::{MultiGet, Request};
use meridian_types::{
    ConsistencyLevel, Epoch, Hlc, Incarnation, KeyspaceId, Millis, NodeId, RowKey, TableId,
    VnodeId, WriteId,
};

use crate::replica::*;

/// A write of this key and value.
pub(super) fn a_write(key: Bytes, value: Bytes) -> PeerMessage {
    let actor = Actor { node: NodeId(3), incarnation: Incarnation(0x0102_0304_0506_0708) };
    let stamp = Hlc::new(Millis(1_700_000_000_000), 5);
    let entry = Entry { dot: Dot::new(actor, 42), stamp, expires: None, value: Some(value) };
    let write = WriteDelta {
        row: RowKey { keyspace: KeyspaceId(1), table: TableId(2), vnode: VnodeId(300), key },
        delta: Delta { entry, context: Context::default() },
        write_id: Some(WriteId::from_bytes([0xab; 16])),
        forward_to: vec![NodeId(4), NodeId(5)],
        reply_to: NodeId(3),
        hinted: false,
        epoch: Epoch(1),
    };
    let trace = Some(RequestId::from_bytes([0x11; 16]));
    PeerMessage {
        call: 7,
        trace,
        deadline_ms: None,
        body: PeerBody::Request(ReplicaRequest::Write(write)),
    }
}

/// A request that is handed on and has these keys.
pub(super) fn a_multi_get(keys: Vec<Bytes>) -> PeerMessage {
    let request = Request::MultiGet(MultiGet {
        table: "geo.cities".parse().unwrap(),
        keys,
        consistency: ConsistencyLevel::One,
        with_context: false,
    });
    let body = PeerBody::Request(ReplicaRequest::Coordinate(request));
    PeerMessage { call: 8, trace: None, deadline_ms: None, body }
}
