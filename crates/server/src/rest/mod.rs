//! REST: HTTP as people and scripts use it.
//!
//! `/v1/kv/{keyspace}/{table}/{key}` holds values as they are; `Accept: application/json` shows
//! them in an envelope. The causal context travels in `Meridian-Context` both ways. Errors are
//! `application/problem+json` from the catalogue that all doors share.

mod catalog;
mod diagnosis;
mod etag;
mod extract;
mod functions;
mod heat;
mod kv;
mod layout;
mod many;
mod multipart;
mod operations;
mod page;
mod problem;
mod status;
mod text;
mod verify;

use std::sync::Arc;

use axum::extract::{DefaultBodyLimit, State};
use axum::http::{StatusCode, Uri};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Router, extract::Request};
use meridian_telemetry::Metrics;
use meridian_wire::v1;
use tokio::net::TcpListener;

use crate::front::Front;
use crate::grpc::auth::{bearer, why_refused};
use crate::listener::Hall;
use crate::{HealthSource, codes, http};
use operations::operation;
use problem::Problem;

/// What the handlers see.
#[derive(Clone)]
struct Desk {
    front: Front,
    metrics: Arc<Metrics>,
    health: Arc<dyn HealthSource>,
}

fn router(desk: Desk) -> Router {
    let body = DefaultBodyLimit::max(desk.front.limits().request_bytes);
    Router::new()
        .route("/v1/kv/{keyspace}/{table}/{*key}", get(kv::get).put(kv::put).delete(kv::delete))
        .route("/v1/kv/{keyspace}/{table}", get(page::scan).post(many::post))
        .route("/v1/replicas/{keyspace}/{table}/{*key}", get(kv::replicas))
        .route("/v1/keyspaces", get(catalog::keyspaces).post(catalog::create_keyspace))
        .route("/v1/tables", get(catalog::tables).post(catalog::create_table))
        .route(
            "/v1/tables/{table}",
            get(catalog::describe)
                .post(catalog::truncate)
                .patch(catalog::alter)
                .delete(catalog::drop_table),
        )
        .route("/v1/cluster", get(catalog::cluster))
        .route("/v1/hot", get(heat::hot))
        .route("/v1/doctor", get(diagnosis::diagnose))
        .route("/v1/layout", get(layout::stands).post(layout::change))
        .route("/v1/merge-functions", get(functions::list).post(functions::change))
        .route("/v1/merge-functions/{name}", axum::routing::put(functions::put))
        .route("/v1/repair/accept-loss", post(catalog::accept_loss))
        .route("/v1/repair/verify", post(verify::verify))
        .route("/v1/ping", post(operation::<v1::PingRequest>))
        .route("/v1/flush", post(operation::<v1::FlushRequest>))
        .route("/v1/compact", post(operation::<v1::CompactRequest>))
        .route("/v1/convert-serial", post(operation::<v1::ConvertSerialRequest>))
        .route("/metrics", get(status::metrics))
        .route("/health", get(status::health))
        .route("/health/live", get(status::live))
        .route("/health/ready", get(status::ready))
        .fallback(unknown)
        .method_not_allowed_fallback(wrong_method)
        .layer(body)
        .layer(from_fn_with_state(desk.clone(), check))
        .with_state(desk)
}

async fn unknown(uri: Uri) -> Response {
    let why = format!("unknown path: {}", uri.path());
    Problem::door(codes::UNKNOWN_ROUTE, why).into_response()
}

async fn wrong_method(uri: Uri) -> Response {
    let why = format!("method not allowed for {}", uri.path());
    let mut response = Problem::door(codes::UNKNOWN_ROUTE, why).into_response();
    *response.status_mut() = StatusCode::METHOD_NOT_ALLOWED;
    response
}

/// Lets in who shows the password; the two probes are open to everybody.
async fn check(State(desk): State<Desk>, request: Request, next: Next) -> Response {
    let limits = *desk.front.limits();
    let too_slow = || {
        let why = "timed out receiving or serving the request".to_owned();
        Problem::door(codes::TOO_SLOW, why).with_unknown_effect().into_response()
    };
    let Some(password) = &desk.front.options.password else {
        http::mark_authenticated(&request);
        return http::in_time(&limits, request, next, too_slow).await;
    };
    let header = request.headers().get(axum::http::header::AUTHORIZATION);
    let given = bearer(header.map(|value| value.as_bytes()));
    let is_authenticated = given.is_some_and(|given| password.accepts(given));
    if is_authenticated {
        http::mark_authenticated(&request);
    }
    if is_authenticated || matches!(request.uri().path(), "/health/live" | "/health/ready") {
        return http::in_time(&limits, request, next, too_slow).await;
    }
    let why = why_refused(given).to_owned();
    let mut response = Problem::door(codes::UNAUTHENTICATED, why).into_response();
    let wanted = axum::http::HeaderValue::from_static("Bearer");
    response.headers_mut().insert(axum::http::header::WWW_AUTHENTICATE, wanted);
    response
}

pub(crate) fn open(
    hall: &Hall,
    listener: TcpListener,
    front: Front,
    metrics: Arc<Metrics>,
    health: Arc<dyn HealthSource>,
) {
    let limits = *front.limits();
    let router = router(Desk { front, metrics, health });
    let inside = hall.clone();
    let welcome = move |stream, _| http::serve(stream, router.clone(), inside.clone(), limits);
    hall.open(listener, welcome, http::DOOR_FULL);
}
