//! The checks that precede every gRPC method.

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use meridian_auth::Permission;
use meridian_wire::client::{SESSION, status_of};
use meridian_wire::operations::NODE;
use tonic::{Code, Status};

use super::elements::Schema;
use super::{BOUNDED, CONDITIONAL, INDEXES, ITEMS, KEY_TYPES, KV, LISTS, OPERATIONS, STREAMS};
use crate::access::http::{Gate, Refusal};
use crate::front::Front;
use crate::{codes, option_headers};

/// A load balancer has no credentials.
const PUBLIC: &str = "/grpc.health.v1.Health/";

struct Checks {
    gate: Gate,
    schema: Schema,
}

/// Requires a login and applies the limits. `Front` checks the permission of each request.
pub(super) fn protect(router: Router, front: Front) -> Router {
    let address = front.options.grpc;
    let checks = Checks { gate: Gate::new(front, address), schema: Schema::load() };
    router.layer(from_fn_with_state(Arc::new(checks), check))
}

/// The metadata that a method obeys. All other options are fields of its request.
fn metadata_of(path: &str) -> &'static [&'static str] {
    match path.split('/').nth(1) {
        Some(KV | CONDITIONAL | LISTS | STREAMS | ITEMS | INDEXES | BOUNDED | KEY_TYPES) => {
            &[SESSION]
        }
        Some(OPERATIONS) => &[NODE],
        _ => &[],
    }
}

/// Whether tonic refused to decode the request because of its size, so that no handler has run.
fn is_too_large(response: &Response) -> bool {
    let status = Status::from_header_map(response.headers());
    status.is_some_and(|status| {
        status.code() == Code::OutOfRange
            && status.details().is_empty()
            && status.message().contains("decoded message length too large")
    })
}

async fn check(State(checks): State<Arc<Checks>>, mut request: Request, next: Next) -> Response {
    let limits = checks.gate.front.limits();
    let serve = async {
        if !request.uri().path().starts_with(PUBLIC) {
            request = checks.gate.admit(request, Permission::Login).await?;
            option_headers::check(request.headers(), metadata_of(request.uri().path()))?;
            request = checks.schema.limit_elements(request, limits).await?;
        }
        let response = next.run(request).await;
        if is_too_large(&response) {
            let why =
                format!("the request is too large; the limit is {} bytes", limits.request_bytes);
            return Err(Refusal::Door(codes::TOO_LARGE, why));
        }
        Ok(response)
    };
    let status = match checks.gate.in_time(serve).await {
        Some(Ok(response)) => return response,
        Some(Err(Refusal::Request(error))) => status_of(&error),
        Some(Err(Refusal::Door(code, why))) => {
            Status::new(Code::from_i32(code.grpc.into()), format!("{} not_applied: {why}", code.id))
        }
        None => Status::deadline_exceeded(format!(
            "{} unknown: timed out receiving or serving the request",
            codes::TOO_SLOW.id
        )),
    };
    status.into_http::<Body>()
}
