//! The scripted node's `Conditional` service and `GetRoutes` operation.

use std::convert::Infallible;
use std::future::{Ready, ready};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use bytes::Bytes;
use meridian_client::operations::{
    AdminOperation, GetRoutesRequest, GetRoutesResponse, RawCodec, SERVICE,
};
use meridian_client_wire::client::IntoRequest;
use meridian_client_wire::v1;
use meridian_client_wire::v1::conditional_server::Conditional;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service, http};
use tonic::server::{Grpc, NamedService, UnaryService};
use tonic::{Request, Response, Status};

use crate::fake::{DEFAULTS, Desk};

/// The metadata field that marks a recorded put as conditional.
pub(crate) const CONDITIONAL: &str = "test-conditional";

#[tonic::async_trait]
impl Conditional for Desk {
    async fn get_versions(
        &self,
        _request: Request<v1::GetRequest>,
    ) -> Result<Response<v1::VersionsResponse>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn put_if(
        &self,
        request: Request<v1::PutIfRequest>,
    ) -> Result<Response<v1::WriteResponse>, Status> {
        let (mut metadata, _, message) = request.into_parts();
        metadata.insert(CONDITIONAL, 1.into());
        self.answer(metadata, message.put.unwrap().into_request(&DEFAULTS)).await
    }
}

/// What `GetRoutes` returns. Until it is set, the node answers as the first release does.
#[derive(Clone, Default)]
pub(crate) struct Routes(Arc<Mutex<Option<GetRoutesResponse>>>);

impl Routes {
    pub(crate) fn set(&self, routes: GetRoutesResponse) {
        *self.0.lock().unwrap() = Some(routes);
    }
}

impl NamedService for Routes {
    const NAME: &'static str = SERVICE;
}

impl Service<http::Request<Body>> for Routes {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Self::Response, Infallible>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let reply = Reply(self.0.lock().unwrap().as_ref().map(GetRoutesRequest::encode_response));
        Box::pin(async move { Ok(Grpc::new(RawCodec).unary(reply, request).await) })
    }
}

struct Reply(Option<Bytes>);

impl UnaryService<Bytes> for Reply {
    type Response = Bytes;
    type Future = Ready<Result<Response<Bytes>, Status>>;

    fn call(&mut self, _: Request<Bytes>) -> Self::Future {
        ready(self.0.take().map(Response::new).ok_or_else(|| Status::unimplemented("")))
    }
}
