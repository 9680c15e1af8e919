//! The checks that precede every gRPC method.

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use meridian_auth::Permission;
use meridian_service::RequestError;
use meridian_service::quote::{MAX_MESSAGE_BYTES, shorten};
use meridian_wire::client::{REQUEST_ID, SESSION, status_of};
use meridian_wire::operations::NODE;
use meridian_wire::v1::WatchRequest;
use tonic::{Code, Status};

use super::elements::Schema;
use super::{OPERATIONS, WATCHER, is_data_service};
use crate::access::http::{Gate, Refusal};
use crate::front::Front;
use crate::idempotency::IDEMPOTENCY_KEY;
use crate::option_headers::{self, PRECONDITIONS};
use crate::{DoorLimits, codes};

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

/// Keeps the metadata that a method obeys. REST's other options are fields of the request here, and
/// are refused where ignoring them would give a wrong result.
fn filter_metadata(request: &mut Request) -> Result<(), RequestError> {
    let uri = request.uri().clone();
    let (service, method) = uri.path().trim_start_matches('/').split_once('/').unwrap_or_default();
    let is_data = is_data_service(service);
    let supported: &[&str] = match service {
        _ if is_data => &[REQUEST_ID, SESSION, IDEMPOTENCY_KEY],
        OPERATIONS => &[REQUEST_ID, NODE],
        WATCHER => &[REQUEST_ID, WatchRequest::DELTAS],
        _ => &[REQUEST_ID],
    };
    let stores = matches!(method, "Put" | "PutIf" | "Batch" | "AtomicBatch" | "Write" | "Commit");
    let writes = stores || matches!(method, "Delete" | "Touch" | "Change" | "Run" | "Add");
    option_headers::filter(request.headers_mut(), supported, |name| match name {
        "content-range" | "meridian-expires" => stores,
        "meridian-context" => stores || method == "Delete",
        "meridian-session" => is_data,
        "last-event-id" => service == WATCHER,
        NODE => method == "ChangeLayout",
        _ => writes && PRECONDITIONS.contains(&name),
    })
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

pub(super) fn too_large(limits: &DoorLimits) -> Refusal {
    let why = format!("the request is too large; the limit is {} bytes", limits.request_bytes);
    Refusal::Door(codes::TOO_LARGE, why)
}

impl From<Refusal> for Status {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::Request(error) => status_of(&error),
            Refusal::Door(code, why) => {
                let message = format!("{} not_applied: {why}", code.id);
                Self::new(Code::from_i32(code.grpc.into()), shorten(&message, MAX_MESSAGE_BYTES))
            }
        }
    }
}

async fn check(State(checks): State<Arc<Checks>>, mut request: Request, next: Next) -> Response {
    let limits = checks.gate.front.limits();
    let serve = async {
        if !request.uri().path().starts_with(PUBLIC) {
            request = checks.gate.admit(request, Permission::Login).await?;
            filter_metadata(&mut request)?;
            request = checks.schema.limit_elements(request, limits).await?;
        }
        let response = next.run(request).await;
        if is_too_large(&response) {
            return Err(too_large(limits));
        }
        Ok(response)
    };
    let status = match checks.gate.in_time(serve).await {
        Some(Ok(response)) => return response,
        Some(Err(refusal)) => Status::from(refusal),
        None => Status::deadline_exceeded(format!(
            "{} unknown: timed out receiving or serving the request",
            codes::TOO_SLOW.id
        )),
    };
    status.into_http::<Body>()
}
