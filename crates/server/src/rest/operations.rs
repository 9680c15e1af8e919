//! The handler of all admin operations: their protobuf messages are the JSON bodies.

use axum::Json;
use axum::body::Bytes as Body;
use axum::extract::State;
use axum::extract::rejection::BytesRejection;
use axum::response::{IntoResponse, Response};
use meridian_wire::operations::{AdminOperation, NODE};

use super::Desk;
use super::extract::{Call, Refusal};
use super::kv::with_id;
use super::problem::Problem;
use crate::codes;

/// Serves the operation whose request is `O`. An empty body leaves all fields at their defaults.
pub(super) async fn operation<O: AdminOperation>(
    State(desk): State<Desk>,
    call: Call,
    body: Result<Body, BytesRejection>,
) -> Response {
    with_id(run::<O>(&desk, &call, body).await.into_response(), call.context.id)
}

async fn run<O: AdminOperation>(
    desk: &Desk,
    call: &Call,
    body: Result<Body, BytesRejection>,
) -> Result<Response, Refusal> {
    let body = body?;
    let request: O = if body.is_empty() { O::default() } else { call.json(&body)? };
    let node = call.headers.get(NODE).map(|name| String::from_utf8_lossy(name.as_bytes()).into());
    let response = desk.front.admin(&call.caller, call.context, request.to_call(node)).await?;
    Ok(match O::decode_response(response) {
        Ok(response) => Json(response).into_response(),
        Err(why) => {
            Problem::door(codes::BUG, why.to_string()).with_unknown_effect().into_response()
        }
    })
}
