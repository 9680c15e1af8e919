//! One request to one node.

use std::error::Error;
use std::pin::Pin;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use meridian_client_wire::client::{MERGE_FAULT, decode_merge_failure};
use meridian_client_wire::client::{Malformed, REQUEST_ID, SESSION, error_of};
use meridian_client_wire::operations::{NODE, RawCodec, grpc_path};
use meridian_client_wire::v1::admin_client::AdminClient;
use meridian_client_wire::v1::conditional_client::ConditionalClient;
use meridian_client_wire::v1::kv_client::KvClient;
use meridian_client_wire::{v1, why};
use meridian_service::{
    AdminCall, Effect, InSession, MergeFailure, Outcome, Precondition, Request, RequestError,
    SessionOutcome,
};
use meridian_types::RequestId;
use tonic::metadata::{Ascii, BinaryMetadataValue, MetadataValue};
use tonic::transport::Channel;
use tonic::{Code, ConnectError, Status};

use crate::ClientError;
use crate::retry::{Repeat, is_idempotent, repeat, settles_unknown, without_quorum, writes};
use crate::routing::Destination;

const UNKNOWN_METHOD: &str = "unknown gRPC method; the address is not a client listener \
                              (`listen.grpc`), or the node is too old for this request";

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
    fn send<'a>(&'a self, envelope: &'a Envelope<'_>, to: Channel) -> Asking<'a, Self::Response>;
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

    fn send<'a>(&'a self, envelope: &'a Envelope<'_>, to: Channel) -> Asking<'a> {
        Box::pin(envelope.ask(to, self.clone(), None))
    }
}

/// A put, possibly in a session, and its precondition.
pub(crate) struct ConditionalCall<'a>(pub(crate) Request, pub(crate) &'a Precondition);

impl Sendable for ConditionalCall<'_> {
    type Response = Outcome;

    fn writes(&self) -> bool {
        true
    }

    fn repeat(&self) -> Repeat {
        let request =
            if let Request::InSession(inside) = &self.0 { &inside.request } else { &self.0 };
        let Request::Put(put) = request else { return Repeat::Never };
        Repeat::by_write_id(put.consistency)
    }

    fn settles_unknown(&self, outcome: &mut Outcome) -> bool {
        settles_unknown(&self.0, outcome)
    }

    fn destination(&self) -> Destination<'_> {
        Destination::of(&self.0)
    }

    fn send<'a>(&'a self, envelope: &'a Envelope<'_>, to: Channel) -> Asking<'a> {
        Box::pin(envelope.ask(to, self.0.clone(), Some(self.1)))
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

    fn send<'a>(&'a self, envelope: &'a Envelope<'_>, to: Channel) -> Asking<'a, Bytes> {
        Box::pin(async move {
            let AdminCall { operation, request, node, .. } = &self.call;
            let mut request = envelope.around::<Bytes>(request.clone());
            if let Some(node) = node {
                let invalid =
                    |_header| Status::invalid_argument(format!("invalid node name {node:?}"));
                let value = node.parse().map_err(invalid)?;
                request.metadata_mut().insert(NODE, value);
            }
            Ok(envelope.send_encoded(to, &grpc_path(operation), request).await?.into_inner())
        })
    }
}

/// What goes with the request.
pub(crate) struct Envelope<'a> {
    pub(crate) id: RequestId,
    pub(crate) timeout: Duration,
    pub(crate) authorization: Option<&'a MetadataValue<Ascii>>,
    pub(crate) answer_bytes: usize,
    pub(crate) session: Option<&'a SessionCall>,
    pub(crate) merge_observer: Option<&'a MergeObserver>,
}

/// See [`crate::Client::on_merge_failure`].
pub(crate) type MergeObserver = dyn Fn(MergeFailure) + Send + Sync;

/// A session while one of its requests is asked.
pub(crate) struct SessionCall {
    tokens: Vec<Bytes>,
    /// The one that came with the answer.
    token: Mutex<Option<Bytes>>,
}

/// Makes a request part of a session. An empty token begins one.
pub(crate) fn add_session<M>(request: &mut tonic::Request<M>, tokens: &[Bytes]) {
    let first = tokens.is_empty().then(Bytes::new);
    for token in tokens.iter().chain(&first) {
        request.metadata_mut().append_bin(SESSION, BinaryMetadataValue::from_bytes(token));
    }
}

pub(crate) fn session_token<M>(response: &tonic::Response<M>) -> Option<Bytes> {
    response.metadata().get_bin(SESSION).and_then(|value| value.to_bytes().ok())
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
        if let Some(session) = self.session {
            add_session(&mut request, &session.tokens);
        }
        request
    }

    /// Calls the RPC at `path` with an encoded message.
    pub(crate) async fn send_encoded(
        &self,
        to: Channel,
        path: &str,
        request: tonic::Request<Bytes>,
    ) -> Result<tonic::Response<Bytes>, Status> {
        let invalid = |_uri| Status::invalid_argument(format!("invalid RPC {path:?}"));
        let path = path.parse().map_err(invalid)?;
        let mut grpc = tonic::client::Grpc::new(to).max_decoding_message_size(self.answer_bytes);
        grpc.ready().await.map_err(|why| Status::from_error(why.into()))?;
        grpc.unary(request, path, RawCodec).await
    }

    /// What is answered; the session's token is kept.
    pub(crate) fn answered<M>(&self, response: tonic::Response<M>) -> M {
        if let Some(session) = self.session {
            let token = session_token(&response);
            *session.token.lock().unwrap_or_else(PoisonError::into_inner) = token;
        }
        if let Some(observer) = self.merge_observer
            && let Some(header) = response.metadata().get(MERGE_FAULT)
            && let Some(failure) = header.to_str().ok().and_then(decode_merge_failure)
        {
            observer(failure);
        }
        response.into_inner()
    }

    /// Asks a node, as part of a session where the request is.
    async fn ask(
        &self,
        channel: Channel,
        request: Request,
        precondition: Option<&Precondition>,
    ) -> Result<Outcome, Failure> {
        let Request::InSession(InSession { tokens, request }) = request else {
            return self.ask_one(channel, request, precondition).await;
        };
        let session = SessionCall { tokens, token: Mutex::default() };
        let inside = Envelope { session: Some(&session), ..*self };
        let outcome = Box::new(inside.ask_one(channel, *request, precondition).await?);
        match session.token.into_inner().unwrap_or_else(PoisonError::into_inner) {
            Some(token) => Ok(Outcome::InSession(SessionOutcome { token, outcome })),
            None => Err(Failure::Malformed(Malformed { what: "session" })),
        }
    }

    async fn put_if(&self, channel: Channel, put: v1::PutIfRequest) -> Result<Outcome, Failure> {
        let mut client = ConditionalClient::new(channel).max_encoding_message_size(usize::MAX);
        Ok(Outcome::Put(self.answered(client.put_if(self.around(put)).await?).into()))
    }

    fn ask_one(
        &self,
        channel: Channel,
        request: Request,
        precondition: Option<&Precondition>,
    ) -> Asking<'_> {
        if let (Request::Put(put), Some(precondition)) = (&request, precondition) {
            return Box::pin(self.put_if(channel, (put.clone(), precondition).into()));
        }
        match request {
            Request::Get(_)
            | Request::Put(_)
            | Request::Delete(_)
            | Request::Touch(_)
            | Request::MultiGet(_)
            | Request::Batch(_)
            | Request::AtomicBatch(_)
            | Request::Change(_)
            | Request::ReadKey(_)
            | Request::Scan(_)
            | Request::Replicas(_) => Box::pin(self.ask_kv(channel, request)),
            other => Box::pin(self.ask_admin(channel, other)),
        }
    }

    async fn ask_kv(&self, channel: Channel, request: Request) -> Result<Outcome, Failure> {
        let mut kv = KvClient::new(channel)
            .max_decoding_message_size(self.answer_bytes)
            .max_encoding_message_size(usize::MAX);
        Ok(match request {
            Request::Get(get) => {
                Outcome::Got(self.answered(kv.get(self.around(get)).await?).into())
            }
            Request::Put(put) => {
                Outcome::Put(self.answered(kv.put(self.around(put)).await?).into())
            }
            Request::Delete(delete) => {
                Outcome::Put(self.answered(kv.delete(self.around(delete)).await?).into())
            }
            Request::Touch(touch) => {
                Outcome::Touched(self.answered(kv.touch(self.around(touch)).await?).into())
            }
            Request::MultiGet(get) => {
                Outcome::MultiGot(self.answered(kv.multi_get(self.around(get)).await?).try_into()?)
            }
            Request::Batch(batch) => {
                Outcome::Batch(self.answered(kv.batch(self.around(batch)).await?).try_into()?)
            }
            Request::AtomicBatch(batch) => {
                let answer = kv.atomic_batch(self.around(batch)).await?;
                Outcome::Batch(self.answered(answer).try_into()?)
            }
            Request::Change(change) => {
                Outcome::Changed(self.answered(kv.change(self.around(change)).await?).try_into()?)
            }
            Request::ReadKey(read) => {
                Outcome::Key(self.answered(kv.read_key(self.around(read)).await?).try_into()?)
            }
            Request::Scan(scan) => {
                Outcome::Page(self.answered(kv.scan(self.around(scan)).await?).into())
            }
            Request::Replicas(get) => {
                Outcome::Replicas(self.answered(kv.replicas(self.around(get)).await?).try_into()?)
            }
            _ => return Err(Failure::Malformed(Malformed { what: "kind of request" })),
        })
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
