//! The calls that an [`super::OperationMessage`] carries under a name.

use bytes::{Buf, Bytes};
use meridian_service::AdminCall;
use meridian_types::NodeId;
use prost::Message;

use super::WireFault;
use crate::v1::watch_replica_request::Request as WatchRequest;
use crate::v1::{ReadIndexRequest, WaitLineRequest, WatchReplicaRequest};

const READ_INDEX: &str = "ReadIndex";
const WATCH: &str = "Watch";
const WAIT_LINE: &str = "WaitLine";
/// Its request is a row's big-endian hash.
const AWAIT_QUEUE: &str = "AwaitQueue";
const PROBE_PROGRESS: &str = "ProbeProgress";
/// Its request is a node's big-endian ID, and a byte for each flag.
const REPORT_PROGRESS: &str = "ReportProgress";

/// What one node asks of another by name. Clients can call only [`Self::Admin`].
#[derive(Clone, Debug, PartialEq)]
pub enum PeerCall {
    /// Reads the candidates of an index query.
    ReadIndex(Box<ReadIndexRequest>),
    /// Serves a watch from the receiver's replicas.
    Watch(Box<WatchRequest>),
    /// Takes, awaits or gives up a place in the line of a blocking pop.
    WaitLine(WaitLineRequest),
    /// Waits until the write-behind queue has delivered the row with this hash.
    AwaitQueue(u64),
    /// Checks that the receiver makes progress. The request and the response are padding.
    ProbeProgress(Bytes),
    /// Reports on another node's progress. It has no response.
    ReportProgress {
        /// That node.
        node: NodeId,
        /// Whether it is slow or on probation.
        is_slow: bool,
        /// Whether it was slow in the last probe.
        was_slow: bool,
    },
    /// An RPC of `operations.proto`.
    Admin(AdminCall),
}

impl From<PeerCall> for AdminCall {
    fn from(call: PeerCall) -> Self {
        let (name, request) = match call {
            PeerCall::Admin(call) => return call,
            PeerCall::ReadIndex(request) => (READ_INDEX, request.encode_to_vec().into()),
            PeerCall::Watch(request) => {
                (WATCH, WatchReplicaRequest { request: Some(*request) }.encode_to_vec().into())
            }
            PeerCall::WaitLine(request) => (WAIT_LINE, request.encode_to_vec().into()),
            PeerCall::AwaitQueue(hash) => (AWAIT_QUEUE, hash.to_be_bytes().to_vec().into()),
            PeerCall::ProbeProgress(padding) => (PROBE_PROGRESS, padding),
            PeerCall::ReportProgress { node, is_slow, was_slow } => {
                let flags = [is_slow, was_slow].map(u8::from);
                (REPORT_PROGRESS, node.0.to_be_bytes().into_iter().chain(flags).collect())
            }
        };
        Self::new(name, request, None)
    }
}

impl TryFrom<AdminCall> for PeerCall {
    type Error = WireFault;

    fn try_from(call: AdminCall) -> Result<Self, WireFault> {
        let mut request = call.request.clone();
        Ok(match call.operation.as_str() {
            READ_INDEX => Self::ReadIndex(Box::new(ReadIndexRequest::decode(request)?)),
            WATCH => {
                let request = WatchReplicaRequest::decode(request)?.request;
                Self::Watch(Box::new(request.ok_or(WireFault::Missing("request of a watch"))?))
            }
            WAIT_LINE => Self::WaitLine(WaitLineRequest::decode(request)?),
            AWAIT_QUEUE => {
                let hash = request.try_get_u64().ok().filter(|_| request.is_empty());
                Self::AwaitQueue(hash.ok_or(WireFault::Missing("hash of a row"))?)
            }
            PROBE_PROGRESS => Self::ProbeProgress(request),
            REPORT_PROGRESS => {
                let (Ok(node), Ok(is_slow)) = (request.try_get_u32(), request.try_get_u8()) else {
                    return Err(WireFault::Missing("subject of a report"));
                };
                let was_slow = request.first() == Some(&1);
                Self::ReportProgress { node: NodeId(node), is_slow: is_slow == 1, was_slow }
            }
            _ => Self::Admin(call),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_keep_the_names_and_bytes_of_protocol_5() {
        let report = PeerCall::ReportProgress { node: NodeId(2), is_slow: false, was_slow: true };
        let flush = AdminCall::new("Flush", "x".into(), None);
        let cases: [(_, _, &[u8]); 6] = [
            (PeerCall::ReadIndex(Box::default()), "ReadIndex", b""),
            (PeerCall::WaitLine(WaitLineRequest::default()), "WaitLine", b""),
            (PeerCall::AwaitQueue(258), "AwaitQueue", b"\0\0\0\0\0\0\x01\x02"),
            (PeerCall::ProbeProgress("pad".into()), "ProbeProgress", b"pad"),
            (report, "ReportProgress", b"\0\0\0\x02\0\x01"),
            (PeerCall::Admin(flush), "Flush", b"x"),
        ];
        for (call, name, request) in cases {
            let sent = AdminCall::from(call.clone());
            assert_eq!((sent.operation.as_str(), &sent.request[..]), (name, request));
            assert_eq!(PeerCall::try_from(sent), Ok(call));
        }
    }

    #[test]
    fn a_watch_needs_a_request() {
        let call = PeerCall::Watch(Box::new(WatchRequest::Unpark(Default::default())));
        assert_eq!(PeerCall::try_from(AdminCall::from(call.clone())), Ok(call));
        let empty = PeerCall::try_from(AdminCall::new("Watch", Bytes::new(), None));
        assert_eq!(empty, Err(WireFault::Missing("request of a watch")));
    }
}
