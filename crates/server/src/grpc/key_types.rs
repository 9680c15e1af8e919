//! The methods that report a key's type: `Kv.ReadKey` and `KeyTypes.Get`.

use std::sync::Arc;

use bytes::Bytes;
use meridian_crdt::typed::Kind;
use meridian_service::{KeyOutcome, Request, RequestError};
use meridian_wire::client::IntoRequest;
use meridian_wire::v1;
use tonic::Status;

use super::methods::{Answer, Answered, Asked, decode, failed, serve};
use crate::KeyContents;
use crate::front::Front;
use crate::streams::PageReader;

pub(super) async fn get(front: Arc<Front>, asked: Asked, request: Bytes) -> Answer {
    let (front, Asked { caller, context, mut session, .. }) = (&*front, asked);
    let v1::GetKeyTypeRequest { table, key, consistency, .. } = decode(request)?;
    let part = Some(v1::read_key_request::Part::Page(Default::default()));
    let read = v1::ReadKeyRequest { table, key, part, consistency, field: None };
    let read = read.into_request(&front.defaults()).map_err(failed)?;
    let Request::ReadKey(key) = read else {
        return Err(Status::internal("unexpected request type"));
    };
    let mut reader = PageReader { front, caller, context, key, session: &mut session };
    let first = reader.page(None, 1).await.map_err(failed)?;
    let response = v1::KeyTypeResponse {
        name: first.kind.and_then(|kind| KeyContents::new(kind, &first).type_name()),
    };
    Ok(Answered::new(response, session.and_then(|mut it| it.pop())).encode())
}

/// How often a key is read whose type changes between the read and the lookup of that type.
const ATTEMPTS: usize = 3;

/// Registers, lists, streams and bounded counters are stored under one kind, and only their
/// elements tell them apart. If the requested part has none, the first element is read too.
pub(super) async fn read_key(front: Arc<Front>, mut asked: Asked, request: Bytes) -> Answer {
    let read = decode::<v1::ReadKeyRequest>(request)?.into_request(&front.defaults());
    let Request::ReadKey(read) = read.map_err(failed)? else {
        return Err(Status::internal("unexpected request type"));
    };
    for _ in 0..ATTEMPTS {
        let (caller, context) = (asked.caller.clone(), asked.context);
        let request = Request::ReadKey(read.clone());
        let mut answer = serve::<v1::ReadKeyResponse>(&front, asked, request).await?;
        if answer.response.kind() != v1::KeyKind::MvRegister {
            return Ok(answer.encode());
        }
        let mut found = KeyOutcome::try_from(answer.response.clone())
            .map_err(|why| Status::internal(why.to_string()))?;
        let mut session = answer.session.clone().map(|token| vec![token]);
        if found.elements.is_empty() {
            let (caller, key) = (caller.clone(), read.clone());
            let mut reader =
                PageReader { front: &front, caller, context, key, session: &mut session };
            found = reader.page(None, 1).await.map_err(failed)?;
            answer.session = session.clone().and_then(|mut it| it.pop());
        }
        match found.kind {
            Some(Kind::LIST) => answer.response.set_kind(kind_of_elements(&found)),
            None => answer.response = v1::ReadKeyResponse::default(),
            Some(_) => {
                asked = Asked { caller, context, session, key: None };
                continue;
            }
        }
        return Ok(answer.encode());
    }
    let why = "the key's type keeps changing".to_owned();
    Err(failed(RequestError::Failed {
        level: read.consistency,
        acks: Vec::new(),
        why,
        write: false,
    }))
}

fn kind_of_elements(page: &KeyOutcome) -> v1::KeyKind {
    match page {
        _ if page.bounded().is_some() => v1::KeyKind::BoundedCounter,
        _ if page.is_stream() => v1::KeyKind::Stream,
        _ if page.is_list() => v1::KeyKind::List,
        _ => v1::KeyKind::MvRegister,
    }
}
