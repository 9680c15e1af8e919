//! The methods of the data services, from an encoded request to an encoded response. Unary calls
//! and the stream of calls both run these.

use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use meridian_service::{
    CallContext, ListOutcome, MergeFailure, Outcome, PartialContext, Request, RequestError,
};
use meridian_wire::client::{IntoRequest, Malformed, status_of};
use meridian_wire::v1;
use prost::Message;
use tonic::Status;

use super::{data, key_types, streams};
use crate::access::Principal;
use crate::codes;
use crate::front::{Front, apart, in_session};
use crate::idempotency::IdempotencyKey;

/// What accompanies a request.
pub(super) struct Asked {
    pub(super) caller: Principal,
    pub(super) context: CallContext,
    pub(super) session: Option<Vec<Bytes>>,
    pub(super) key: Option<IdempotencyKey>,
}

/// A response, and what accompanies it.
pub(super) struct Answered<A> {
    pub(super) response: A,
    /// The session's next token.
    pub(super) session: Option<Bytes>,
    pub(super) merge_fault: Option<MergeFailure>,
    pub(super) partial_context: Option<PartialContext>,
}

pub(super) type Answer<A = Bytes> = Result<Answered<A>, Status>;

pub(super) type Serving = BoxFuture<'static, Answer>;

pub(super) struct Method {
    pub(super) path: &'static str,
    pub(super) serve: fn(Arc<Front>, Asked, Bytes) -> Serving,
}

macro_rules! methods {
    ($($name:literal => $serve:expr,)*) => {
        &[$(Method {
            path: concat!("/meridian.v1.", $name),
            serve: |front, asked, request| {
                async move {
                    let serving = pin!($serve(front, asked, request));
                    let (answer, partial_context) = PartialContext::observe(serving).await;
                    Ok(Answered { partial_context, ..answer? })
                }
                .boxed()
            },
        },)*]
    };
}

pub(super) static METHODS: &[Method] = methods! {
    "Kv/Get" => ask::<v1::GetRequest, v1::GetResponse>,
    "Kv/Put" => ask::<v1::PutRequest, v1::WriteResponse>,
    "Kv/Delete" => ask::<v1::DeleteRequest, v1::WriteResponse>,
    "Kv/Touch" => ask::<v1::TouchRequest, v1::TouchResponse>,
    "Kv/MultiGet" => ask::<v1::MultiGetRequest, v1::MultiGetResponse>,
    "Kv/Batch" => ask::<v1::BatchRequest, v1::BatchResponse>,
    "Kv/AtomicBatch" => ask::<v1::AtomicBatchRequest, v1::BatchResponse>,
    "Kv/Change" => ask::<v1::ChangeRequest, v1::ChangeResponse>,
    "Kv/ReadKey" => key_types::read_key,
    "Kv/Scan" => ask::<v1::ScanRequest, v1::ScanResponse>,
    "Kv/Replicas" => replicas,
    "Conditional/GetVersions" => ask::<v1::GetRequest, v1::VersionsResponse>,
    "Conditional/PutIf" => put_if,
    "Lists/Run" => run_list,
    "Streams/Range" => streams::range,
    "KeyTypes/Get" => key_types::get,
    "Items/Read" => data::serve::<v1::ReadItemsRequest>,
    "Items/Write" => data::serve::<v1::WriteItemsRequest>,
    "Batches/Commit" => data::serve::<v1::CommitBatchRequest>,
    "Indexes/Query" => data::serve::<v1::QueryIndexRequest>,
    "BoundedCounters/Get" => data::serve::<v1::GetBoundedRequest>,
    "BoundedCounters/Add" => data::serve::<v1::AddBoundedRequest>,
};

impl<A: Message> Answered<A> {
    pub(super) const fn new(response: A, session: Option<Bytes>) -> Self {
        Self { response, session, merge_fault: None, partial_context: None }
    }

    pub(super) fn encode(self) -> Answered<Bytes> {
        let Self { response, session, merge_fault, partial_context } = self;
        Answered {
            response: response.encode_to_vec().into(),
            session,
            merge_fault,
            partial_context,
        }
    }
}

/// gRPC prescribes INTERNAL for a message that cannot be parsed.
pub(super) fn decode<M: Message + Default>(request: Bytes) -> Result<M, Status> {
    M::decode(request).map_err(|why| Status::internal(why.to_string()))
}

pub(super) fn failed(error: RequestError) -> Status {
    status_of(&error)
}

/// Runs a request, and converts its outcome to the response `A`.
pub(super) async fn serve<A>(front: &Front, asked: Asked, mut request: Request) -> Answer<A>
where
    A: Message + TryFrom<Outcome, Error = Malformed>,
{
    let Asked { caller, context, session, key } = asked;
    if let Some(key) = key {
        key.apply(&mut request);
    }
    let (result, merge_fault) =
        front.call_reporting(caller, context, in_session(session, request)).await;
    Ok(Answered { merge_fault, ..convert(result)? })
}

fn convert<A>(result: Result<Outcome, RequestError>) -> Answer<A>
where
    A: Message + TryFrom<Outcome, Error = Malformed>,
{
    let (outcome, token) = apart(result.map_err(failed)?);
    let response = A::try_from(outcome)
        .map_err(|why| Status::internal(format!("{} unknown: {why}", codes::BUG.id)))?;
    Ok(Answered::new(response, token))
}

async fn ask<M, A>(front: Arc<Front>, asked: Asked, request: Bytes) -> Answer
where
    M: Message + Default + IntoRequest,
    A: Message + TryFrom<Outcome, Error = Malformed>,
{
    let request = decode::<M>(request)?.into_request(&front.defaults()).map_err(failed)?;
    serve::<A>(&front, asked, request).await.map(Answered::encode)
}

async fn replicas(front: Arc<Front>, asked: Asked, request: Bytes) -> Answer {
    let request = decode::<v1::GetRequest>(request)?;
    let request = request.into_replicas_request(&front.defaults()).map_err(failed)?;
    serve::<v1::ReplicasResponse>(&front, asked, request).await.map(Answered::encode)
}

async fn put_if(front: Arc<Front>, asked: Asked, request: Bytes) -> Answer {
    let Asked { caller, context, session, key } = asked;
    let request = decode::<v1::PutIfRequest>(request)?;
    let (mut put, precondition) = request.into_parts(&front.defaults()).map_err(failed)?;
    put.item.write_id = put.item.write_id.or(key.map(IdempotencyKey::write_id));
    let result = front.put_if(caller, context, session, put, precondition).await;
    convert::<v1::WriteResponse>(result).map(Answered::encode)
}

async fn run_list(front: Arc<Front>, asked: Asked, request: Bytes) -> Answer {
    let Asked { caller, context, session, key } = asked;
    let request = decode::<v1::ListRequest>(request)?;
    let mut list = request.into_transaction(&front.defaults()).map_err(failed)?;
    list.session = session;
    if let Some(key) = key {
        list.write_id.get_or_insert(key.write_id());
    }
    let mut done = front.transact_to_the_end(caller, context, list).await.map_err(failed)?;
    let token = done.session.take();
    let response: v1::ListResponse = ListOutcome::try_from(done).map_err(failed)?.into();
    Ok(Answered::new(response, token).encode())
}

#[cfg(test)]
mod tests {
    use prost_types::FileDescriptorSet;

    use super::*;

    #[test]
    fn every_rpc_of_a_data_service_has_a_method() {
        let files = FileDescriptorSet::decode(meridian_wire::FILE_DESCRIPTOR_SET).unwrap().file;
        let mut paths = Vec::new();
        for service in files.iter().flat_map(|file| &file.service) {
            let name = format!("meridian.v1.{}", service.name());
            if crate::grpc::is_data_service(&name) {
                paths.extend(service.method.iter().map(|it| format!("/{name}/{}", it.name())));
            }
        }
        let mut served = Vec::from_iter(METHODS.iter().map(|it| it.path));
        paths.sort();
        served.sort_unstable();
        assert_eq!(served, paths);
    }
}
