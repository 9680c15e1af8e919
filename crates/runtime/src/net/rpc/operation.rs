//! Forwards an admin operation to the node that runs it, and returns the response.

use bytes::Bytes;
use meridian_coordinator::message::{Refusal, ReplicaReply};
use meridian_service::{AdminCall, CallContext, RequestError};
use meridian_transport::Class;
use meridian_types::{ConsistencyLevel, NodeId};
use meridian_wire::replica::{OperationBody, OperationMessage, PeerBody};

use super::exchange::RpcError;
use super::{Call, Caller, MAX_FORWARDED, Rpc};
use crate::env::millis;

/// The reply to a forwarded operation.
enum Reply {
    Response(Bytes),
    /// An error or a refusal.
    Other(Box<PeerBody>),
}

impl From<PeerBody> for Reply {
    fn from(body: PeerBody) -> Self {
        Self::Other(Box::new(body))
    }
}

/// The error of an operation that did not complete. `may_apply` makes its effect unknown.
pub(crate) fn operation_failed(why: String, may_apply: bool) -> RequestError {
    RequestError::Failed { level: ConsistencyLevel::One, acks: Vec::new(), why, write: may_apply }
}

impl Rpc {
    /// Runs an operation on another node and returns its encoded response.
    pub(crate) async fn forward_operation(
        &self,
        context: &CallContext,
        node: NodeId,
        operation: &AdminCall,
        read_only: bool,
    ) -> Result<Bytes, RequestError> {
        self.check_room()?;
        let timeout = millis(context.timeout);
        let (call, deadline_ms) =
            (self.next_call(), Some(u32::try_from(timeout).unwrap_or(u32::MAX)));
        let body = OperationBody::Call(operation.clone());
        let message =
            OperationMessage { call, trace: Some(context.id), deadline_ms, body }.encode();
        let reply = self.start_ask((call, node), Class::Foreground, timeout, message);
        let name = self.cluster.name_of(node);
        let failed = |why: &dyn std::fmt::Display, may_apply| {
            let why = format!("forwarding {} to {name}: {why}", operation.operation);
            operation_failed(why, may_apply)
        };
        let body = match reply.await.unwrap_or(Err(RpcError::Down)) {
            Ok(Reply::Response(response)) => return Ok(response),
            Ok(Reply::Other(body)) => *body,
            Err(why) => return Err(failed(&why, !read_only && why != RpcError::NotSent)),
        };
        Err(match body {
            PeerBody::Reply(ReplicaReply::Coordinated(result)) => {
                result.err().unwrap_or_else(|| self.unexpected_reply(node))
            }
            PeerBody::Reply(ReplicaReply::Refused(refusal)) => match refusal {
                Refusal::Malformed(_) => operation.unsupported(name),
                Refusal::Overloaded => {
                    RequestError::Overloaded { queue: "requests handed on", limit: MAX_FORWARDED }
                }
                other => failed(&other, !read_only),
            },
            _ => self.unexpected_reply(node),
        })
    }

    /// Passes a response to the [`Self::forward_operation`] that waits for it.
    pub(crate) fn operation_answered(&self, call: Call, response: Bytes) {
        self.ask_answered(call, Reply::Response(response));
    }

    /// Sends the result of an operation to the node that forwarded it.
    pub(crate) fn answer_operation(&self, caller: Caller, result: Result<Bytes, RequestError>) {
        let Caller { node, class, call, trace, .. } = caller;
        let sent = result.and_then(|response| {
            let body = OperationBody::Response(response);
            let message = OperationMessage { call, trace, deadline_ms: None, body }.encode();
            self.send(node, class, message).map_err(|why| {
                operation_failed(format!("the response could not be sent: {why}"), true)
            })
        });
        if let Err(error) = sent {
            self.answer(caller, ReplicaReply::Coordinated(Box::new(Err(error))));
        }
    }
}
