//! Serves every RPC of `meridian.v1.Operations` without decoding its messages.

use axum::Router;
use axum::routing::post;
use bytes::Bytes;
use meridian_service::AdminCall;
use meridian_wire::client::{REQUEST_ID, status_of};
use meridian_wire::operations::{NAMES, NODE, RawCodec, grpc_path};
use tonic::codegen::BoxFuture;
use tonic::server::{Grpc, UnaryService};
use tonic::{Request, Response, Status};

use super::unary::with_id;
use super::{caller, request_id, timeout};
use crate::front::Front;

/// Adds one route for each operation.
pub(super) fn add_routes(router: Router, front: &Front) -> Router {
    NAMES.iter().fold(router, |router, &name| {
        let method = Method { front: front.clone(), name };
        let serve = move |request: axum::extract::Request| async move {
            let limit = method.front.limits().request_bytes;
            Grpc::new(RawCodec).max_decoding_message_size(limit).unary(method, request).await
        };
        router.route(&grpc_path(name), post(serve))
    })
}

#[derive(Clone)]
struct Method {
    front: Front,
    name: &'static str,
}

impl Method {
    async fn serve(self, request: Request<Bytes>) -> Result<Response<Bytes>, Status> {
        let (caller, metadata) = (caller(&self.front, &request)?, request.metadata());
        let context = self.front.context(request_id(metadata)?, timeout(metadata)?);
        let node = metadata.get(NODE).map(|name| String::from_utf8_lossy(name.as_bytes()).into());
        let call = AdminCall::new(self.name, request.into_inner(), node);
        let result = self.front.admin(&caller, context, call).await;
        let response = result.map_err(|error| with_id(status_of(&error), context.id))?;
        let mut response = Response::new(response);
        if let Ok(id) = context.id.to_string().parse() {
            response.metadata_mut().insert(REQUEST_ID, id);
        }
        Ok(response)
    }
}

impl UnaryService<Bytes> for Method {
    type Response = Bytes;
    type Future = BoxFuture<Response<Bytes>, Status>;

    fn call(&mut self, request: Request<Bytes>) -> Self::Future {
        Box::pin(self.clone().serve(request))
    }
}
