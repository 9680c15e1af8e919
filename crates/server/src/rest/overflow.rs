//! Answers probes and scrapes while the listener is at its connection limit. A refused liveness
//! probe would get a busy node restarted.

use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::http::{HeaderValue, header};
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse, Response};
use futures::FutureExt;

use super::problem::Problem;
use crate::listener::{Hall, Overflow};
use crate::{DoorLimits, codes, http};

const PATHS: [&str; 4] = ["/health", "/health/live", "/health/ready", "/metrics"];

/// Serves one request on a connection that is over the limit.
pub(super) fn handler(router: Router, hall: Hall, limits: DoorLimits) -> Overflow {
    let router = router.layer(from_fn(only_monitoring));
    Arc::new(move |stream| http::serve(stream, None, router.clone(), hall.clone(), limits).boxed())
}

async fn only_monitoring(request: Request, next: Next) -> Response {
    let mut response = if PATHS.contains(&request.uri().path()) {
        next.run(request).await
    } else {
        let why = "this node has reached its connection limit".to_owned();
        Problem::door(codes::DOOR_FULL, why).into_response()
    };
    response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    response
}
