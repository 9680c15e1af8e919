//! Serves the [data methods](super::methods) as unary calls, whose options are metadata.

use std::sync::Arc;

use axum::Router;
use axum::routing::post;
use bytes::Bytes;
use meridian_types::RequestId;
use meridian_wire::client::{
    MERGE_FAULT, PARTIAL_CONTEXT, REQUEST_ID, SESSION, encode_merge_failure, encode_partial_context,
};
use meridian_wire::operations::RawCodec;
use tonic::codegen::BoxFuture;
use tonic::metadata::BinaryMetadataValue;
use tonic::server::{Grpc, UnaryService};
use tonic::{Request, Response, Status};

use super::methods::{Answer, Answered, Asked, METHODS, Method};
use super::{caller, idempotency_key, request_id, session, timeout};
use crate::front::Front;

/// Adds one route for each method.
pub(super) fn add_routes(router: Router, front: &Arc<Front>) -> Router {
    METHODS.iter().fold(router, |router, method| {
        let unary = Unary { front: Arc::clone(front), method };
        let serve = move |request: axum::extract::Request| async move {
            let limit = unary.front.limits().request_bytes;
            Grpc::new(RawCodec).max_decoding_message_size(limit).unary(unary, request).await
        };
        router.route(method.path, post(serve))
    })
}

#[derive(Clone)]
struct Unary {
    front: Arc<Front>,
    method: &'static Method,
}

impl UnaryService<Bytes> for Unary {
    type Response = Bytes;
    type Future = BoxFuture<Response<Bytes>, Status>;

    fn call(&mut self, request: Request<Bytes>) -> Self::Future {
        let Self { front, method } = self.clone();
        Box::pin(async move {
            let asked = read_metadata(&front, &request)?;
            let id = asked.context.id;
            let serving = (method.serve)(front, asked, request.into_inner());
            respond(serving.await, id)
        })
    }
}

pub(super) fn read_metadata<M>(front: &Front, request: &Request<M>) -> Result<Asked, Status> {
    let metadata = request.metadata();
    let context = front.context(request_id(metadata)?, timeout(metadata)?);
    let (session, key) = (session(metadata)?, idempotency_key(metadata));
    front.continue_trace(&context, |name| Some(metadata.get(name)?.as_bytes()));
    Ok(Asked { caller: caller(front, request)?, context, session, key })
}

pub(super) fn respond<A>(answer: Answer<A>, id: RequestId) -> Result<Response<A>, Status> {
    let Answered { response, session, merge_fault, partial_context } =
        answer.map_err(|it| with_id(it, id))?;
    let mut response = Response::new(response);
    let metadata = response.metadata_mut();
    if let Ok(value) = id.to_string().parse() {
        metadata.insert(REQUEST_ID, value);
    }
    if let Some(token) = session {
        metadata.insert_bin(SESSION, BinaryMetadataValue::from_bytes(&token));
    }
    if let Some(value) = merge_fault.and_then(|it| encode_merge_failure(&it).parse().ok()) {
        metadata.insert(MERGE_FAULT, value);
    }
    if let Some(value) = partial_context.and_then(|it| encode_partial_context(&it).parse().ok()) {
        metadata.insert(PARTIAL_CONTEXT, value);
    }
    Ok(response)
}

pub(super) fn with_id(mut status: Status, id: RequestId) -> Status {
    if let Ok(value) = id.to_string().parse() {
        status.metadata_mut().insert(REQUEST_ID, value);
    }
    status
}
