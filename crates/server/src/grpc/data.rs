//! The services `Items`, `Batches`, `Indexes` and `BoundedCounters`.

use axum::Router;
use axum::routing::post;
use bytes::Bytes;
use futures::FutureExt;
use meridian_wire::client::status_of;
use meridian_wire::operations::RawCodec;
use meridian_wire::v1;
use tonic::codegen::BoxFuture;
use tonic::server::{Grpc, UnaryService};
use tonic::{Request, Response, Status};

use super::services::{with_id, with_merge_fault, with_metadata};
use super::{caller, idempotency_key, request_id, session, timeout};
use crate::front::{DataRequest, Front};

/// Adds one route for each RPC.
pub(super) fn add_routes(router: Router, front: &Front) -> Router {
    let methods = [
        Method::of::<v1::ReadItemsRequest>(front),
        Method::of::<v1::WriteItemsRequest>(front),
        Method::of::<v1::CommitBatchRequest>(front),
        Method::of::<v1::QueryIndexRequest>(front),
        Method::of::<v1::GetBoundedRequest>(front),
        Method::of::<v1::AddBoundedRequest>(front),
    ];
    methods.into_iter().fold(router, |router, method| {
        let path = format!("/meridian.v1.{}", method.name);
        let serve = move |request: axum::extract::Request| async move {
            let limit = method.front.limits().request_bytes;
            Grpc::new(RawCodec).max_decoding_message_size(limit).unary(method, request).await
        };
        router.route(&path, post(serve))
    })
}

/// The request of one of these RPCs.
trait Rpc: DataRequest {
    /// The field for the write ID, if it is a write.
    fn write_id_mut(&mut self) -> Option<&mut Option<Bytes>> {
        None
    }
}

impl Rpc for v1::ReadItemsRequest {}
impl Rpc for v1::QueryIndexRequest {}
impl Rpc for v1::GetBoundedRequest {}

impl Rpc for v1::WriteItemsRequest {
    fn write_id_mut(&mut self) -> Option<&mut Option<Bytes>> {
        Some(&mut self.write_id)
    }
}

impl Rpc for v1::CommitBatchRequest {
    fn write_id_mut(&mut self) -> Option<&mut Option<Bytes>> {
        Some(&mut self.write_id)
    }
}

impl Rpc for v1::AddBoundedRequest {
    fn write_id_mut(&mut self) -> Option<&mut Option<Bytes>> {
        Some(&mut self.write_id)
    }
}

type Serving = BoxFuture<Response<Bytes>, Status>;

#[derive(Clone)]
struct Method {
    front: Front,
    name: &'static str,
    serve: fn(Front, Request<Bytes>) -> Serving,
}

impl Method {
    fn of<O: Rpc>(front: &Front) -> Self {
        Self {
            front: front.clone(),
            name: O::NAME,
            serve: |front, it| serve::<O>(front, it).boxed(),
        }
    }
}

impl UnaryService<Bytes> for Method {
    type Response = Bytes;
    type Future = Serving;

    fn call(&mut self, request: Request<Bytes>) -> Serving {
        (self.serve)(self.front.clone(), request)
    }
}

async fn serve<O: Rpc>(front: Front, request: Request<Bytes>) -> Result<Response<Bytes>, Status> {
    let (caller, metadata) = (caller(&front, &request)?, request.metadata());
    let context = front.context(request_id(metadata)?, timeout(metadata)?);
    front.continue_trace(&context, |name| Some(metadata.get(name)?.as_bytes()));
    let (session, failed) = (session(metadata)?, |error| with_id(status_of(&error), context.id));
    let key = idempotency_key(metadata);
    let mut request = O::decode_request(request.into_inner()).map_err(failed)?;
    if let Some((key, field)) = key.zip(request.write_id_mut()) {
        field.get_or_insert_with(|| Bytes::copy_from_slice(&key.write_id().to_bytes()));
    }
    let done = front.data(&caller, context, session, request).await.map_err(failed)?;
    let response = O::encode_response(done.response).map_err(failed)?;
    let response = with_metadata(response, context.id, done.session);
    Ok(with_merge_fault(response, done.merge_failure))
}
