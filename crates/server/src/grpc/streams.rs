//! The `Streams` service.

use std::sync::Arc;

use bytes::Bytes;
use meridian_crdt::typed::stream::Entry;
use meridian_service::{KeyPart, ReadKey};
use meridian_wire::client::IntoRequest;
use meridian_wire::v1::{self, stream_range_response};
use tonic::Status;

use super::methods::{Answer, Answered, Asked, decode, failed};
use crate::front::Front;
use crate::streams::{PageReader, parse_ids};

pub(super) async fn range(front: Arc<Front>, asked: Asked, request: Bytes) -> Answer {
    let (front, Asked { caller, context, mut session, .. }) = (&*front, asked);
    let v1::StreamRangeRequest { table, key, start, end, limit, cursor, consistency, .. } =
        decode(request)?;
    let ids = parse_ids(start.as_deref(), end.as_deref()).map_err(failed)?;
    let page = v1::read_key_request::ElementPage { after: None, limit };
    let part = Some(v1::read_key_request::Part::Page(page));
    let read = v1::ReadKeyRequest { table, key, part, consistency, field: None };
    let meridian_service::Request::ReadKey(key @ ReadKey { part: KeyPart::Page { limit, .. }, .. }) =
        read.into_request(&front.defaults()).map_err(failed)?
    else {
        return Err(Status::internal("unexpected request type"));
    };
    let mut reader = PageReader { front, caller, context, key, session: &mut session };
    let (entries, next) = reader.entries(ids, cursor, limit).await.map_err(failed)?;
    let mut response = v1::StreamRangeResponse::default();
    (response.entries, response.next) = (entries.iter().map(message).collect(), next);
    Ok(Answered::new(response, session.and_then(|mut it| it.pop())).encode())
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
