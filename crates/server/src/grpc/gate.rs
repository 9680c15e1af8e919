//! The checks that precede every gRPC method.

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use meridian_auth::Permission;
use meridian_wire::client::status_of;
use tonic::{Code, Status};

use super::elements::Schema;
use crate::access::http::{Gate, Refusal};
use crate::codes;
use crate::front::Front;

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

async fn check(State(checks): State<Arc<Checks>>, mut request: Request, next: Next) -> Response {
    let limits = checks.gate.front.limits();
    let serve = async {
        if !request.uri().path().starts_with(PUBLIC) {
            request = checks.gate.admit(request, Permission::Login).await?;
            request = checks.schema.limit_elements(request, limits).await?;
        }
        Ok(next.run(request).await)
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
