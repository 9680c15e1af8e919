//! `/metrics` and `/health`.

use axum::Json;
use axum::extract::State;
use axum::http::{Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use meridian_telemetry::Metrics;
use schemars::JsonSchema;
use serde::Serialize;

use super::Desk;
use super::problem::Problem;
use super::route::{Access, Content, Route};
use crate::{CheckStatus, Health, codes};

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::new(
            Method::GET,
            "/metrics",
            metrics,
            "GetMetrics",
            "Returns the Prometheus metrics.",
        )
        .local(Access::Monitor)
        .reply(200, "Success", Some(Content::opaque("application/openmetrics-text"))),
        Route::new(
            Method::GET,
            "/health",
            health,
            "GetHealth",
            "Reports each aspect of the node's health.",
        )
        .local(Access::Monitor)
        .returns::<Report>()
        .reply(503, "A check has failed", Some(Content::json::<Report>())),
        Route::new(
            Method::GET,
            "/health/live",
            live,
            "GetLiveness",
            "Succeeds while the process runs.",
        )
        .local(Access::Public)
        .reply(200, "Success", None),
        Route::new(
            Method::GET,
            "/health/ready",
            ready,
            "GetReadiness",
            "Succeeds if the node can serve.",
        )
        .local(Access::Public)
        .returns::<Readiness>()
        .reply(503, "Not ready", Some(Content::json::<Readiness>())),
    ]
}

#[derive(Serialize, JsonSchema)]
struct Readiness {
    ready: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
}

async fn metrics(State(desk): State<Desk>) -> Response {
    match desk.metrics.encode() {
        Ok(text) => ([(header::CONTENT_TYPE, Metrics::CONTENT_TYPE)], text).into_response(),
        Err(why) => Problem::door(codes::BUG, why.to_string()).into_response(),
    }
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "HealthReport")]
struct Report {
    status: CheckStatus,
    #[serde(flatten)]
    checks: Health,
}

async fn health(State(desk): State<Desk>) -> Response {
    let checks = desk.health.health();
    let status = checks.worst();
    let code = match status {
        CheckStatus::Ok | CheckStatus::Degraded => StatusCode::OK,
        CheckStatus::Failed => StatusCode::SERVICE_UNAVAILABLE,
    };
    (code, Json(Report { status, checks })).into_response()
}

/// Whether a load balancer should send requests to this node.
async fn ready(State(desk): State<Desk>) -> Response {
    let readiness = match desk.health.health().worst() {
        CheckStatus::Failed => Err("a health check has failed; see /health".to_owned()),
        CheckStatus::Ok | CheckStatus::Degraded => desk.health.readiness().await,
    };
    match readiness {
        Ok(()) => Json(Readiness { ready: true, reason: None }).into_response(),
        Err(reason) => {
            let body = Json(Readiness { ready: false, reason: Some(reason) });
            (StatusCode::SERVICE_UNAVAILABLE, body).into_response()
        }
    }
}

/// Whether the process answers at all; nothing about how well.
async fn live() -> Response {
    StatusCode::OK.into_response()
}
