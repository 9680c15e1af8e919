//! The `KeyTypes` service.

use meridian_service::RequestError;
use meridian_wire::client::{IntoRequest, status_of};
use meridian_wire::v1;
use meridian_wire::v1::key_types_server::KeyTypes;
use tonic::{Request, Response, Status};

use super::services::{with_id, with_metadata};
use super::{Desk, caller, request_id, session, timeout};
use crate::KeyContents;
use crate::streams::PageReader;

#[tonic::async_trait]
impl KeyTypes for Desk {
    async fn get(
        &self,
        request: Request<v1::GetKeyTypeRequest>,
    ) -> Result<Response<v1::KeyTypeResponse>, Status> {
        let (front, metadata) = (&self.front, request.metadata());
        let context = front.context(request_id(metadata)?, timeout(metadata)?);
        front.continue_trace(&context, |name| Some(metadata.get(name)?.as_bytes()));
        let (caller, mut session) = (caller(front, &request)?, session(metadata)?);
        let failed = |error: RequestError| with_id(status_of(&error), context.id);
        let v1::GetKeyTypeRequest { table, key, consistency, .. } = request.into_inner();
        let part = Some(v1::read_key_request::Part::Page(Default::default()));
        let read = v1::ReadKeyRequest { table, key, part, consistency, field: None };
        let read = read.into_request(&self.defaults()).map_err(failed)?;
        let meridian_service::Request::ReadKey(key) = read else {
            return Err(Status::internal("unexpected request type"));
        };
        let mut reader = PageReader { front, caller, context, key, session: &mut session };
        let first = reader.page(None, 1).await.map_err(failed)?;
        let mut response = v1::KeyTypeResponse::default();
        response.name = first.kind.and_then(|kind| KeyContents::new(kind, &first).type_name());
        Ok(with_metadata(response, context.id, session.and_then(|mut it| it.pop())))
    }
}
