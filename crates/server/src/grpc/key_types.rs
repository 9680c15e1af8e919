//! The `KeyTypes` service.

use std::sync::Arc;

use bytes::Bytes;
use meridian_wire::client::IntoRequest;
use meridian_wire::v1;
use tonic::Status;

use super::methods::{Answer, Answered, Asked, decode, failed};
use crate::KeyContents;
use crate::front::Front;
use crate::streams::PageReader;

pub(super) async fn get(front: Arc<Front>, asked: Asked, request: Bytes) -> Answer {
    let (front, Asked { caller, context, mut session, .. }) = (&*front, asked);
    let v1::GetKeyTypeRequest { table, key, consistency, .. } = decode(request)?;
    let part = Some(v1::read_key_request::Part::Page(Default::default()));
    let read = v1::ReadKeyRequest { table, key, part, consistency, field: None };
    let read = read.into_request(&front.defaults()).map_err(failed)?;
    let meridian_service::Request::ReadKey(key) = read else {
        return Err(Status::internal("unexpected request type"));
    };
    let mut reader = PageReader { front, caller, context, key, session: &mut session };
    let first = reader.page(None, 1).await.map_err(failed)?;
    let response = v1::KeyTypeResponse {
        name: first.kind.and_then(|kind| KeyContents::new(kind, &first).type_name()),
    };
    Ok(Answered::new(response, session.and_then(|mut it| it.pop())).encode())
}
