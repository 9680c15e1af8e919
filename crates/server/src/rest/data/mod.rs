//! Items, indexes and bounded counters. Each route converts between JSON and the messages of one RPC.

mod batches;
mod bounded;
mod indexes;
mod items;

use std::pin::pin;

use axum::Json;
use axum::body::Bytes as Body;
use axum::extract::State;
use axum::extract::rejection::BytesRejection;
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures::FutureExt;
use meridian_service::{ReadValue, RequestError};
use meridian_wire::client::consistency;
use meridian_wire::v1;
use schemars::JsonSchema;
use serde::Serialize;

use super::Desk;
use super::extract::{Call, Refusal};
use super::kv::{JsonValue, with_id, with_merge_fault, with_partial_context, with_session};
use super::parameters::WRITE_ID;
use super::problem::invalid;
use super::route::{Content, Route};
use crate::front::DataRequest;
pub(super) use items::Item;

pub(super) fn routes() -> Vec<Route> {
    [items::routes(), indexes::routes(), bounded::routes(), batches::routes()]
        .into_iter()
        .flatten()
        .collect()
}

/// The REST form of an RPC.
trait Endpoint: DataRequest {
    type Reply: Serialize + JsonSchema;

    fn parse(call: &Call, body: &Body) -> Result<Self, Refusal>;

    fn reply(response: Self::Response) -> Self::Reply;

    /// Whether a condition failed or a decrement was refused.
    fn is_refused(_reply: &Self::Reply) -> bool {
        false
    }
}

fn route<E: Endpoint>(path: &'static str, name: &'static str, summary: &'static str) -> Route {
    let method = if E::WRITES { Method::POST } else { Method::GET };
    let route = Route::new(method, path, handle::<E>, name, summary).of_data();
    let route = route.returns::<E::Reply>();
    if !E::WRITES {
        return route;
    }
    let refused = "A condition failed or a decrement was refused, so nothing was written";
    route.with(&[WRITE_ID]).reply(409, refused, Some(Content::json::<E::Reply>()))
}

async fn handle<E: Endpoint>(
    State(desk): State<Desk>,
    call: Call,
    body: Result<Body, BytesRejection>,
) -> Response {
    let serve = async {
        let (request, session) = (E::parse(&call, &body?)?, call.session.clone());
        let done = desk.front.data(&call.caller, call.context, session, request).await?;
        let reply = E::reply(E::response_of(done.response)?);
        let status = if E::is_refused(&reply) { StatusCode::CONFLICT } else { StatusCode::OK };
        let response = with_session((status, Json(reply)).into_response(), done.session);
        Ok::<_, Refusal>(with_merge_fault(response, done.merge_failure))
    };
    let response = with_partial_context(pin!(serve.map(IntoResponse::into_response))).await;
    with_id(response, call.context.id)
}

/// The fields `table` and `consistency` of a message.
fn target(call: &Call) -> Result<(String, i32), RequestError> {
    Ok((call.table()?.into(), consistency(call.consistency).into()))
}

/// The fields `limit` and `cursor` of a message.
fn page(call: &Call) -> Result<(u32, Option<Bytes>), RequestError> {
    if call.query.limit == Some(0) {
        return Err(invalid("limit", "must be at least 1".to_owned()));
    }
    Ok((call.query.limit.unwrap_or(0).try_into().unwrap_or(u32::MAX), call.cursor()?))
}

fn write_id(call: &Call) -> Result<Option<Bytes>, RequestError> {
    Ok(call.write_id()?.map(|id| Bytes::copy_from_slice(&id.to_bytes())))
}

fn values(values: Vec<v1::Value>) -> Vec<JsonValue> {
    values.into_iter().map(|value| (&ReadValue::from(value)).into()).collect()
}
