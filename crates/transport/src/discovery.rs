//! Both sides of the `Discovery` service (`discovery.proto`): one request on a connection of its
//! own, which needs no link. This module checks the secret and the certificate; what the messages
//! mean is up to [`Inbound::discover`](crate::Inbound::discover).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use meridian_tls::{Mode, NodeTls};
use meridian_wire::v1::discovery_server::{self, DiscoveryServer};
use meridian_wire::v1::{self, DiscoveryEnvelope, DiscoveryRequest, DiscoveryResponse};
use meridian_wire::{causes, why};
use prost::Message;
use tokio::time::timeout;
use tonic::codegen::http;
use tonic::{Code, Request, Response, Status};

use crate::dial::{Connection, ORIGIN, Sender};
use crate::links::Shared;
use crate::resolve::look_up;
use crate::tls::{Caller, check_name};
use crate::{NodeProfile, Tcp, connect_peer};

/// The path of the service's only method.
pub(crate) const PATH: &str = "/meridian.v1.Discovery/Exchange";

/// A request describes one node.
pub(crate) const MAX_REQUEST_BYTES: usize = 16 << 10;

/// A response describes all nodes, and may contain the topology file.
const MAX_RESPONSE_BYTES: usize = 16 << 20;

/// The time limit for connecting, the TLS handshake and the answer.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(4);

const RESOLVE_TIMEOUT: Duration = Duration::from_secs(15);

/// What a request's code covers in place of an earlier message's code.
const NO_CODE: &[u8] = &[0; blake3::OUT_LEN];

/// Why a discovery request got no answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DiscoveryError {
    /// The connection failed. A later attempt may succeed.
    #[error("{0}")]
    Unreachable(String),
    /// The address belongs to an older node or to another service.
    #[error("this is not an internode port, or the node is too old to be a seed")]
    Unsupported,
    /// The secret or a certificate does not match.
    #[error("{0}")]
    Refused(String),
}

/// Sends discovery requests over TCP. It works before the node's links exist.
#[derive(Clone, Debug)]
pub struct DiscoveryClient {
    pub(crate) profile: NodeProfile,
    pub(crate) tls: Option<NodeTls>,
}

impl DiscoveryClient {
    /// A client with the cluster's secret and, if the node has one, its certificate.
    #[must_use]
    pub fn new(secret: &[u8], tls: Option<NodeTls>) -> Self {
        let tls = tls.filter(|tls| tls.options().internode != Mode::Off);
        Self { profile: NodeProfile::new(0, secret), tls }
    }

    /// As [`NodeProfile::accepting`].
    #[must_use]
    pub fn accepting(self, secret: Option<&[u8]>) -> Self {
        Self { profile: self.profile.accepting(secret), ..self }
    }

    /// Asks every node that `host:port` resolves to, and returns at least one outcome.
    pub async fn ask(
        &self,
        address: &str,
        request: &DiscoveryRequest,
    ) -> Vec<Result<DiscoveryResponse, DiscoveryError>> {
        let unreachable = |why| vec![Err(DiscoveryError::Unreachable(why))];
        let found = match look_up(&Tcp, address, RESOLVE_TIMEOUT).await {
            Ok(found) if found.is_empty() => return unreachable("the name has no address".into()),
            Ok(found) => found,
            Err(why) => return unreachable(why),
        };
        let ask = |address: String| async move {
            let late = format!("no answer within {EXCHANGE_TIMEOUT:?}");
            let answer = timeout(EXCHANGE_TIMEOUT, self.exchange(&address, request)).await;
            answer.unwrap_or(Err(DiscoveryError::Unreachable(late)))
        };
        join_all(found.into_iter().map(ask)).await
    }

    async fn exchange(
        &self,
        address: &str,
        request: &DiscoveryRequest,
    ) -> Result<DiscoveryResponse, DiscoveryError> {
        let connected = connect_peer(self.tls.as_ref(), &Tcp, address).await;
        let (socket, names) = connected.map_err(|problem| match problem.tls_failure() {
            Some(why) => DiscoveryError::Refused(format!("the TLS handshake failed: {why}")),
            None => DiscoveryError::Unreachable(problem.to_string()),
        })?;
        let handshake = http2::handshake(TokioExecutor::new(), TokioIo::new(socket)).await;
        let (sender, connection) =
            handshake.map_err(|it| DiscoveryError::Unreachable(causes(&it)))?;
        // The request reports whatever breaks the connection.
        let _connection = Connection(tokio::spawn(async { drop(connection.await) }));
        let origin = http::Uri::from_static(ORIGIN);
        let mut client = v1::discovery_client::DiscoveryClient::with_origin(Sender(sender), origin)
            .max_decoding_message_size(MAX_RESPONSE_BYTES);
        let request = seal(&self.profile, NO_CODE, request);
        let code = request.code.clone();
        let response = client.exchange(request).await.map_err(|status| match status.code() {
            Code::Unimplemented => DiscoveryError::Unsupported,
            Code::Unauthenticated | Code::PermissionDenied => {
                DiscoveryError::Refused(status.message().replace(char::is_control, " "))
            }
            _ => DiscoveryError::Unreachable(why(&status)),
        })?;
        let response: DiscoveryResponse = open(&self.profile, &code, response.get_ref())
            .ok_or_else(|| DiscoveryError::Refused("its answer has the wrong secret".to_owned()))?;
        let name = response.sender.as_ref().map_or("", |sender| &sender.name);
        check_name(names.as_ref(), Some(name)).map_err(DiscoveryError::Refused)?;
        Ok(response)
    }
}

/// Answers discovery requests on the internode port.
pub(crate) struct Responder(Arc<Shared>);

impl Responder {
    pub(crate) fn service(shared: Arc<Shared>) -> DiscoveryServer<Self> {
        DiscoveryServer::new(Self(shared)).max_decoding_message_size(MAX_REQUEST_BYTES)
    }
}

#[tonic::async_trait]
impl discovery_server::Discovery for Responder {
    async fn exchange(
        &self,
        request: Request<DiscoveryEnvelope>,
    ) -> Result<Response<DiscoveryEnvelope>, Status> {
        let unsupported = || Status::unimplemented("this node does not use discovery");
        let profile = self.0.profile.as_deref().ok_or_else(unsupported)?;
        let envelope = request.get_ref();
        let caller = request.extensions().get::<Caller>();
        let caller = caller.ok_or_else(|| Status::internal("the caller is unknown"))?;
        let asked = authenticate(profile, caller, envelope)?;
        let response = self.0.inbound.discover(asked).ok_or_else(unsupported)?;
        Ok(Response::new(seal(profile, &envelope.code, &response)))
    }
}

/// Opens a request whose secret and certificate are right.
pub(crate) fn authenticate(
    profile: &NodeProfile,
    caller: &Caller,
    envelope: &DiscoveryEnvelope,
) -> Result<DiscoveryRequest, Status> {
    let asked: DiscoveryRequest = open(profile, NO_CODE, envelope)
        .ok_or_else(|| Status::unauthenticated("cluster.secret is not the same"))?;
    let name = asked.sender.as_ref().map_or("", |sender| &sender.name);
    caller.check(Some(name)).map_err(Status::permission_denied)?;
    Ok(asked)
}

fn code_of(key: &[u8; blake3::KEY_LEN], earlier: &[u8], body: &[u8]) -> blake3::Hash {
    blake3::Hasher::new_keyed(key).update(earlier).update(body).finalize()
}

fn seal(profile: &NodeProfile, earlier: &[u8], message: &impl Message) -> DiscoveryEnvelope {
    let body = message.encode_to_vec();
    let code = Bytes::copy_from_slice(code_of(profile.key(), earlier, &body).as_bytes());
    DiscoveryEnvelope { body: body.into(), code }
}

/// Decodes a message only after its code is verified, in constant time.
fn open<M: Message + Default>(
    profile: &NodeProfile,
    earlier: &[u8],
    envelope: &DiscoveryEnvelope,
) -> Option<M> {
    let is_genuine =
        profile.accepts(|key| code_of(key, earlier, &envelope.body) == envelope.code[..]);
    is_genuine.then(|| M::decode(envelope.body.clone()).ok())?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_opens_only_with_its_secret_and_for_its_request() {
        let (profile, other) = (NodeProfile::new(1, b"secret"), NodeProfile::new(1, b"other"));
        let response = DiscoveryResponse { id: 7, ..DiscoveryResponse::default() };
        let sealed = seal(&profile, &[1; 32], &response);
        let opened = open::<DiscoveryResponse>;
        assert_eq!(opened(&NodeProfile::new(2, b"secret"), &[1; 32], &sealed), Some(response));
        assert_eq!(opened(&other, &[1; 32], &sealed), None);
        assert!(opened(&other.accepting(Some(b"secret")), &[1; 32], &sealed).is_some());
        assert_eq!(opened(&profile, &[2; 32], &sealed), None);
        let unsigned = DiscoveryEnvelope { code: Bytes::new(), ..sealed };
        assert_eq!(opened(&profile, &[1; 32], &unsigned), None);
    }
}
