//! One request to one node.

use std::error::Error;
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use meridian_client_wire::client::{MERGE_FAULT, PARTIAL_CONTEXT};
use meridian_client_wire::client::{Malformed, REQUEST_ID, SESSION, error_of};
use meridian_client_wire::operations::{NODE, RawCodec, grpc_path};
use meridian_client_wire::v1::admin_client::AdminClient;
use meridian_client_wire::{Message, v1, why};
use meridian_service::{
    AdminCall, Effect, InSession, Outcome, Request, RequestError, SessionOutcome,
};
use meridian_types::RequestId;
use tonic::metadata::{Ascii, BinaryMetadataValue, MetadataValue};
use tonic::transport::Channel;
use tonic::{Code, ConnectError, Status};

use crate::ClientError;
use crate::connection::Connection;
use crate::observers::Observers;
use crate::retry::{Repeat, is_idempotent, repeat, settles_unknown, without_quorum, writes};
use crate::routing::Destination;

const UNKNOWN_METHOD: &str = "unknown gRPC method; the address is not a client listener \
                              (`listen.grpc`), or the node is too old for this request";

/// A larger request may take long to upload.
const LARGE_REQUEST_BYTES: usize = 64 << 10;

/// What a failed call brought.
pub(crate) enum Failure {
    Status(Status),
    Malformed(Malformed),
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        Self::Status(status)
    }
}

impl From<Malformed> for Failure {
    fn from(malformed: Malformed) -> Self {
        Self::Malformed(malformed)
    }
}

/// A request on its way. What an `async fn` does is compiled by whoever waits for it, all of gRPC in each program:
/// behind this box it is compiled once.
pub(crate) type Asking<'a, T = Outcome> =
    Pin<Box<dyn Future<Output = Result<T, Failure>> + Send + 'a>>;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Data,
    /// One attempt may need the whole timeout.
    Admin,
    /// It never changes the client's datacenter.
    Watch,
}

/// A call that the client sends with retries and failover.
pub(crate) trait Sendable: Sync {
    type Response;

    /// Whether the call can change something.
    fn writes(&self) -> bool;

    fn repeat(&self) -> Repeat;

    fn kind(&self) -> Kind {
        Kind::Data
    }

    /// Which nodes may serve the call.
    fn destination(&self) -> Destination<'_> {
        Destination::Datacenter
    }

    /// Corrects a response that follows an attempt whose effect is unknown. Returns false if it
    /// declines the write, which says nothing about that attempt.
    fn settles_unknown(&self, _response: &mut Self::Response) -> bool {
        true
    }

    /// The error of a request for several keys, if the node had a local quorum for none.
    fn without_quorum(&self, _response: &Self::Response) -> Option<RequestError> {
        None
    }

    /// Makes one attempt.
    fn send<'a>(
        &'a self,
        envelope: &'a Envelope<'_>,
        to: &'a Connection,
    ) -> Asking<'a, Self::Response>;
}

impl Sendable for Request {
    type Response = Outcome;

    fn writes(&self) -> bool {
        writes(self)
    }

    fn repeat(&self) -> Repeat {
        repeat(self)
    }

    fn kind(&self) -> Kind {
        let is_data = matches!(self, Self::InSession(_)) || self.may_be_in_session();
        if is_data { Kind::Data } else { Kind::Admin }
    }

    fn destination(&self) -> Destination<'_> {
        Destination::of(self)
    }

    fn settles_unknown(&self, outcome: &mut Outcome) -> bool {
        settles_unknown(self, outcome)
    }

    fn without_quorum(&self, outcome: &Outcome) -> Option<RequestError> {
        without_quorum(outcome).cloned()
    }

    fn send<'a>(&'a self, envelope: &'a Envelope<'_>, to: &'a Connection) -> Asking<'a> {
        Box::pin(envelope.ask(to, self.clone()))
    }
}

/// An encoded admin operation.
pub(crate) struct OperationCall {
    pub(crate) call: AdminCall,
    pub(crate) read_only: bool,
}

impl Sendable for OperationCall {
    type Response = Bytes;

    fn writes(&self) -> bool {
        !self.read_only
    }

    fn repeat(&self) -> Repeat {
        if self.read_only || is_idempotent(&self.call) { Repeat::Anywhere } else { Repeat::Never }
    }

    fn kind(&self) -> Kind {
        Kind::Admin
    }

    fn destination(&self) -> Destination<'_> {
        if self.call.node.is_some() { Destination::Datacenter } else { Destination::Endpoint }
    }

    fn send<'a>(&'a self, envelope: &'a Envelope<'_>, to: &'a Connection) -> Asking<'a, Bytes> {
        Box::pin(async move {
            let AdminCall { operation, request, node, .. } = &self.call;
            let mut request = envelope.around::<Bytes>(request.clone());
            if let Some(node) = node {
                let invalid =
                    |_header| Status::invalid_argument(format!("invalid node name {node:?}"));
                let value = node.parse().map_err(invalid)?;
                request.metadata_mut().insert(NODE, value);
            }
            Ok(envelope.unary(to, &grpc_path(operation), request).await?.into_inner())
        })
    }
}

/// What goes with the request.
pub(crate) struct Envelope<'a> {
    pub(crate) id: RequestId,
    /// The attempt's share of `time_left`.
    pub(crate) timeout: Duration,
    pub(crate) time_left: Duration,
    pub(crate) authorization: Option<&'a MetadataValue<Ascii>>,
    pub(crate) answer_bytes: usize,
    pub(crate) observers: Option<&'a Observers>,
}

/// A call of a data service.
pub(crate) struct DataCall<'a> {
    pub(crate) path: &'a str,
    pub(crate) request: Bytes,
    /// The tokens of its session, if it is part of one.
    pub(crate) session: Option<&'a [Bytes]>,
}

/// The encoded response of a [`DataCall`], and its session's next token.
pub(crate) type DataReply = (Bytes, Option<Bytes>);

pub(crate) fn decode<M: Message + Default>(response: Bytes) -> Result<M, Malformed> {
    M::decode(response).map_err(|_invalid| Malformed { what: "message" })
}

/// Reads an encoded response.
type Reader = fn(Bytes) -> Result<Outcome, Malformed>;

fn encode<M: Message>(request: impl Into<M>) -> Bytes {
    request.into().encode_to_vec().into()
}

fn written(response: Bytes) -> Result<Outcome, Malformed> {
    Ok(Outcome::Put(decode::<v1::WriteResponse>(response)?.into()))
}

fn batched(response: Bytes) -> Result<Outcome, Malformed> {
    Ok(Outcome::Batch(decode::<v1::BatchResponse>(response)?.try_into()?))
}

/// A request for a method of `Kv` or `Conditional`.
struct Encoded {
    path: &'static str,
    request: Bytes,
    read: Reader,
}

impl Encoded {
    fn new(path: &'static str, request: Bytes, read: Reader) -> Self {
        Self { path, request, read }
    }

    /// Gives an administrative request back.
    fn of(request: Request) -> Result<Self, Box<Request>> {
        Ok(match request {
            Request::Get(it) => {
                Self::new("/meridian.v1.Kv/Get", encode::<v1::GetRequest>(it), |it| {
                    Ok(Outcome::Got(decode::<v1::GetResponse>(it)?.into()))
                })
            }
            Request::Put(it) => {
                Self::new("/meridian.v1.Kv/Put", encode::<v1::PutRequest>(it), written)
            }
            Request::PutIf(it, precondition) => {
                let request = encode::<v1::PutIfRequest>((it, &*precondition));
                Self::new("/meridian.v1.Conditional/PutIf", request, written)
            }
            Request::Delete(it) => {
                Self::new("/meridian.v1.Kv/Delete", encode::<v1::DeleteRequest>(it), written)
            }
            Request::Touch(it) => {
                Self::new("/meridian.v1.Kv/Touch", encode::<v1::TouchRequest>(it), |it| {
                    Ok(Outcome::Touched(decode::<v1::TouchResponse>(it)?.into()))
                })
            }
            Request::MultiGet(it) => {
                Self::new("/meridian.v1.Kv/MultiGet", encode::<v1::MultiGetRequest>(it), |it| {
                    Ok(Outcome::MultiGot(decode::<v1::MultiGetResponse>(it)?.try_into()?))
                })
            }
            Request::Batch(it) => {
                Self::new("/meridian.v1.Kv/Batch", encode::<v1::BatchRequest>(it), batched)
            }
            Request::AtomicBatch(it) => {
                let request = encode::<v1::AtomicBatchRequest>(it);
                Self::new("/meridian.v1.Kv/AtomicBatch", request, batched)
            }
            Request::Change(it) => {
                Self::new("/meridian.v1.Kv/Change", encode::<v1::ChangeRequest>(it), |it| {
                    Ok(Outcome::Changed(decode::<v1::ChangeResponse>(it)?.try_into()?))
                })
            }
            Request::ReadKey(it) => {
                Self::new("/meridian.v1.Kv/ReadKey", encode::<v1::ReadKeyRequest>(it), |it| {
                    Ok(Outcome::Key(decode::<v1::ReadKeyResponse>(it)?.try_into()?))
                })
            }
            Request::Scan(it) => {
                Self::new("/meridian.v1.Kv/Scan", encode::<v1::ScanRequest>(it), |it| {
                    Ok(Outcome::Page(decode::<v1::ScanResponse>(it)?.into()))
                })
            }
            Request::Replicas(it) => {
                Self::new("/meridian.v1.Kv/Replicas", encode::<v1::GetRequest>(it), |it| {
                    Ok(Outcome::Replicas(decode::<v1::ReplicasResponse>(it)?.try_into()?))
                })
            }
            other => return Err(Box::new(other)),
        })
    }
}

impl Envelope<'_> {
    pub(crate) fn around<M>(&self, message: impl Into<M>) -> tonic::Request<M> {
        let mut request = tonic::Request::new(message.into());
        request.set_timeout(self.timeout);
        if let Ok(id) = self.id.to_string().parse() {
            request.metadata_mut().insert(REQUEST_ID, id);
        }
        if let Some(authorization) = self.authorization {
            request.metadata_mut().insert("authorization", authorization.clone());
        }
        request
    }

    async fn unary(
        &self,
        to: &Connection,
        path: &str,
        request: tonic::Request<Bytes>,
    ) -> Result<tonic::Response<Bytes>, Status> {
        let invalid = |_uri| Status::invalid_argument(format!("invalid RPC {path:?}"));
        let path = path.parse().map_err(invalid)?;
        let mut grpc = tonic::client::Grpc::new(to.channel.clone())
            .max_decoding_message_size(self.answer_bytes);
        grpc.ready().await.map_err(|why| Status::from_error(why.into()))?;
        grpc.unary(request, path, RawCodec).await
    }

    /// Makes the call on the node's stream if that takes it, and otherwise as a unary call.
    pub(crate) async fn call(
        &self,
        to: &Connection,
        call: DataCall<'_>,
    ) -> Result<DataReply, Status> {
        // An empty token begins a session.
        let tokens = match call.session {
            Some([]) => vec![Bytes::new()],
            other => other.unwrap_or_default().to_vec(),
        };
        let mut streamed = v1::Call::default();
        (streamed.method, streamed.request) = (call.path.to_owned(), call.request.clone());
        streamed.timeout_micros = self.timeout.as_micros().max(1).try_into().unwrap_or(u64::MAX);
        streamed.request_id = Bytes::copy_from_slice(self.id.0.as_bytes());
        streamed.session.clone_from(&tokens);
        if let Some(reply) = to.stream_call(streamed, self.answer_bytes, self.authorization).await {
            let v1::CallReply { response, session, merge_fault, partial_context, .. } = reply?;
            self.observers.inspect(|it| it.notify(&merge_fault, &partial_context));
            return Ok((response, (!session.is_empty()).then_some(session)));
        }

        let mut request = self.around::<Bytes>(call.request);
        if request.get_ref().len() > LARGE_REQUEST_BYTES {
            // tonic enforces the timeout even during the upload. The router ends a stalled attempt.
            request.set_timeout(self.time_left);
        }
        for token in &tokens {
            request.metadata_mut().append_bin(SESSION, BinaryMetadataValue::from_bytes(token));
        }
        let (metadata, response, _) =
            Box::pin(self.unary(to, call.path, request)).await?.into_parts();
        to.unary_call_succeeded();
        let header = |name| metadata.get(name).and_then(|it| it.to_str().ok()).unwrap_or_default();
        self.observers.inspect(|it| it.notify(header(MERGE_FAULT), header(PARTIAL_CONTEXT)));
        Ok((response, metadata.get_bin(SESSION).and_then(|it| it.to_bytes().ok())))
    }

    /// Asks a node, as part of a session where the request is.
    async fn ask(&self, to: &Connection, request: Request) -> Result<Outcome, Failure> {
        let (request, tokens) = match request {
            Request::InSession(InSession { tokens, request }) => (*request, Some(tokens)),
            plain => (plain, None),
        };
        let (outcome, token) = match Encoded::of(request) {
            Ok(Encoded { path, request, read }) => {
                let call = DataCall { path, request, session: tokens.as_deref() };
                let (response, token) = self.call(to, call).await?;
                (read(response)?, token)
            }
            Err(admin) => (Box::pin(self.ask_admin(to.channel.clone(), *admin)).await?, None),
        };
        if tokens.is_none() {
            return Ok(outcome);
        }
        let token = token.ok_or(Malformed { what: "session" })?;
        Ok(Outcome::InSession(SessionOutcome { token, outcome: Box::new(outcome) }))
    }

    async fn ask_admin(&self, channel: Channel, request: Request) -> Result<Outcome, Failure> {
        let mut admin = AdminClient::new(channel).max_decoding_message_size(self.answer_bytes);
        Ok(match request {
            Request::CreateKeyspace(create) => {
                let created = admin.create_keyspace(self.around(create)).await?;
                Outcome::Created { new: created.into_inner().new }
            }
            Request::CreateTable(create) => {
                let created = admin.create_table(self.around(create)).await?;
                Outcome::Created { new: created.into_inner().new }
            }
            Request::EnsureTable(create) => {
                let create = v1::CreateTableRequest::without_policy(create);
                let created = admin.create_table(self.around(create)).await?;
                Outcome::Created { new: created.into_inner().new }
            }
            Request::ChangeTable(change) => {
                let changed = admin.change_table(self.around(change)).await?;
                Outcome::Created { new: changed.into_inner().new }
            }
            Request::DescribeTable(name) => {
                let describe = v1::DescribeTableRequest { name: name.into() };
                let view = admin.describe_table(self.around(describe)).await?;
                Outcome::Table(view.into_inner().try_into()?)
            }
            Request::ListTables => {
                let list = admin.list_tables(self.around(v1::ListTablesRequest {})).await?;
                list.into_inner().try_into()?
            }
            Request::AcceptLoss(accept) => {
                let accepted = admin.accept_loss(self.around(accept)).await?;
                Outcome::LossAccepted { vnodes: accepted.into_inner().vnodes }
            }
            Request::Verify(verify) => {
                let verified = admin.verify(self.around(verify)).await?;
                Outcome::Verified(verified.into_inner().try_into()?)
            }
            Request::Diagnose(diagnose) => {
                let diagnosis = admin.diagnose(self.around(diagnose)).await?;
                Outcome::Diagnosis(diagnosis.into_inner().try_into()?)
            }
            Request::ChangeLayout(change) => {
                let view = admin.change_layout(self.around(change)).await?;
                Outcome::Layout(view.into_inner().into())
            }
            Request::MergeFunctions(functions) => {
                let answer = admin.merge_functions(self.around(functions)).await?;
                Outcome::Functions(answer.into_inner().try_into()?)
            }
            Request::Hot(hot) => {
                let heat = admin.hot(self.around(hot)).await?;
                Outcome::Heat(heat.into_inner().into())
            }
            Request::Cluster => {
                let view = admin.cluster(self.around(v1::ClusterRequest {})).await?;
                Outcome::Cluster(view.into_inner().try_into()?)
            }
            _ => return Err(Failure::Malformed(Malformed { what: "kind of request" })),
        })
    }
}

/// What a failure means to the caller.
pub(crate) fn error_from(failure: Failure, writes: bool, endpoint: &str) -> ClientError {
    let endpoint = endpoint.to_owned();
    let effect = if writes { Effect::Unknown } else { Effect::NotApplied };
    let status = match failure {
        Failure::Malformed(malformed) => {
            return ClientError::Malformed { endpoint, what: malformed.to_string(), effect };
        }
        Failure::Status(status) => status,
    };
    if let Some(error) = error_of(&status) {
        return error.into();
    }
    let why = why(&status);
    // A channel reconnects by itself, and has not sent the request if that fails.
    if std::iter::successors(status.source(), |it| (*it).source()).any(|it| it.is::<ConnectError>())
    {
        return ClientError::NotReached { why: format!("{endpoint}: {why}") };
    }
    match status.code() {
        Code::Unimplemented if status.message().is_empty() => {
            ClientError::Refused { endpoint, why: UNKNOWN_METHOD.to_owned() }
        }
        // What a node's door, or a gRPC library on the way, says before anybody serves the request.
        Code::Unauthenticated
        | Code::PermissionDenied
        | Code::InvalidArgument
        | Code::Unimplemented => ClientError::Refused { endpoint, why },
        // The listener's `too_large`: it did not decode the request.
        Code::OutOfRange if status.message().starts_with("MER-0003 ") => {
            ClientError::Refused { endpoint, why }
        }
        // An answer over `answer_bytes`.
        Code::OutOfRange => ClientError::Malformed { endpoint, what: why, effect },
        _ => ClientError::NoAnswer { endpoint, why, effect },
    }
}

/// Whether the node does not have the RPC that was called.
pub(crate) fn is_unknown_method(error: &ClientError) -> bool {
    matches!(error, ClientError::Refused { why, .. } if why == UNKNOWN_METHOD)
}
