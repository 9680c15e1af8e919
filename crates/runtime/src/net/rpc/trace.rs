//! Continues the traces of sampled requests on the nodes that serve them.

use bytes::Bytes;
use meridian_coordinator::message::{ReplicaReply, ReplicaRequest};
use meridian_service::RequestError;
use meridian_telemetry::{SpanContext, Tracer};
use meridian_wire::replica::{PeerBody, annex};

use super::{Caller, Rpc};

impl Rpc {
    fn tracer(&self) -> &Tracer {
        self.env.metrics().requests().tracer()
    }

    /// Adds this node's span to a message that serves a sampled request.
    pub(super) fn with_span(&self, message: Bytes) -> Bytes {
        if self.tracer().is_enabled()
            && let Some(request) = annex::request_of(&message)
            && let Some(parent) = self.tracer().current(request.0.as_u128())
        {
            return annex::with_span(&message, (parent.trace, parent.span));
        }
        message
    }

    /// Starts a span if a peer's message is a request of a sampled trace. The reply ends it.
    pub(crate) fn start_span(&self, caller: Caller, body: &PeerBody, message: &[u8]) {
        if self.tracer().is_enabled()
            && let Some(request) = caller.trace
            && let Some(role) = role_of(body)
            && let Some((trace, span)) = annex::span_of(message)
        {
            let (call, parent) = ((request.0.as_u128(), caller.call), SpanContext { trace, span });
            self.tracer().peer_asked(call, parent, role, self.cluster.name_of(caller.node));
        }
    }

    pub(super) fn end_span(&self, caller: Caller, reply: &PeerBody) {
        if let Some(request) = caller.trace.filter(|_| self.tracer().is_enabled()) {
            self.tracer().peer_answered((request.0.as_u128(), caller.call), error_of(reply));
        }
    }
}

/// The name of a request's span, and whether the receiver coordinates the request.
fn role_of(body: &PeerBody) -> Option<(&'static str, bool)> {
    Some(match body {
        PeerBody::Request(request) => match request {
            ReplicaRequest::Coordinate(_)
            | ReplicaRequest::Attempt(_)
            | ReplicaRequest::Transact(_) => ("coordinate", true),
            ReplicaRequest::Stage(_) => ("batch.stage", true),
            ReplicaRequest::CommitStaged(_) | ReplicaRequest::Finish(_) => ("batch.commit", true),
            ReplicaRequest::Write(_)
            | ReplicaRequest::WriteGroup(_)
            | ReplicaRequest::Offer(_)
            | ReplicaRequest::Propose(_) => ("replica.write", false),
            ReplicaRequest::Read { .. } | ReplicaRequest::Snapshot(_) => ("replica.read", false),
            ReplicaRequest::Page(_) => ("replica.scan", false),
            ReplicaRequest::Join { .. } => ("replica.read_repair", false),
            ReplicaRequest::Probe(_) => ("replica.probe", false),
            _ => return None,
        },
        PeerBody::Register(_) => ("replica.paxos", false),
        PeerBody::Catalog(_) => ("replica.catalog", false),
        _ => return None,
    })
}

/// The kind of a reply's error. Its message is left out, because it may quote a key.
fn error_of(reply: &PeerBody) -> Option<&'static str> {
    let name = |error: &RequestError| error.code().name;
    match reply {
        PeerBody::Reply(ReplicaReply::Refused(_)) => Some("refused"),
        PeerBody::Reply(ReplicaReply::Coordinated(result)) => (**result).as_ref().err().map(name),
        PeerBody::Reply(ReplicaReply::Transacted(result)) => (**result).as_ref().err().map(name),
        _ => None,
    }
}
