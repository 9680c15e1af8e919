//! The `Streams` service.

use meridian_crdt::typed::stream::Entry;
use meridian_service::{KeyPart, ReadKey, RequestError};
use meridian_wire::client::{IntoRequest, status_of};
use meridian_wire::v1::streams_server::Streams;
use meridian_wire::v1::{self, stream_range_response};
use tonic::{Request, Response, Status};

use super::services::{with_id, with_metadata};
use super::{Desk, caller, request_id, session, timeout};
use crate::streams::{PageReader, parse_ids};

#[tonic::async_trait]
impl Streams for Desk {
    async fn range(
        &self,
        request: Request<v1::StreamRangeRequest>,
    ) -> Result<Response<v1::StreamRangeResponse>, Status> {
        let (front, metadata) = (&self.front, request.metadata());
        let context = front.context(request_id(metadata)?, timeout(metadata)?);
        front.continue_trace(&context, |name| Some(metadata.get(name)?.as_bytes()));
        let (caller, mut session) = (caller(front, &request)?, session(metadata)?);
        let failed = |error: RequestError| with_id(status_of(&error), context.id);
        let v1::StreamRangeRequest { table, key, start, end, limit, cursor, consistency, .. } =
            request.into_inner();
        let ids = parse_ids(start.as_deref(), end.as_deref()).map_err(failed)?;
        let page = v1::read_key_request::ElementPage { after: None, limit };
        let part = Some(v1::read_key_request::Part::Page(page));
        let read = v1::ReadKeyRequest { table, key, part, consistency, field: None };
        let meridian_service::Request::ReadKey(
            key @ ReadKey { part: KeyPart::Page { limit, .. }, .. },
        ) = read.into_request(&self.defaults()).map_err(failed)?
        else {
            return Err(Status::internal("unexpected request type"));
        };
        let mut reader = PageReader { front, caller, context, key, session: &mut session };
        let (entries, next) = reader.entries(ids, cursor, limit).await.map_err(failed)?;
        let mut response = v1::StreamRangeResponse::default();
        (response.entries, response.next) = (entries.iter().map(message).collect(), next);
        Ok(with_metadata(response, context.id, session.and_then(|mut it| it.pop())))
    }
}

fn message(entry: &Entry) -> stream_range_response::Entry {
    let fields = entry.fields.as_chunks().0.iter().map(|[name, value]| {
        let mut field = stream_range_response::Field::default();
        (field.name, field.value) = (name.clone(), value.clone());
        field
    });
    let mut message = stream_range_response::Entry::default();
    (message.id, message.fields) = (entry.id.to_string(), fields.collect());
    message
}
