//! `/metrics` and `/health`.

use axum::Json;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use meridian_telemetry::Metrics;
use serde::Serialize;
use serde_json::json;

use super::Desk;
use super::problem::Problem;
use crate::{CheckStatus, Health, codes};

pub(super) async fn metrics(State(desk): State<Desk>) -> Response {
    match desk.metrics.encode() {
        Ok(text) => ([(header::CONTENT_TYPE, Metrics::CONTENT_TYPE)], text).into_response(),
        Err(why) => Problem::door(codes::BUG, why.to_string()).into_response(),
    }
}

#[derive(Serialize)]
struct Report {
    status: CheckStatus,
    #[serde(flatten)]
    checks: Health,
}

pub(super) async fn health(State(desk): State<Desk>) -> Response {
    let checks = desk.health.health();
    let status = checks.worst();
    let code = match status {
        CheckStatus::Ok | CheckStatus::Degraded => StatusCode::OK,
        CheckStatus::Failed => StatusCode::SERVICE_UNAVAILABLE,
    };
    (code, Json(Report { status, checks })).into_response()
}

/// Whether a load balancer should send requests to this node.
pub(super) async fn ready(State(desk): State<Desk>) -> Response {
    let readiness = match desk.health.health().worst() {
        CheckStatus::Failed => Err("a health check has failed; see /health".to_owned()),
        CheckStatus::Ok | CheckStatus::Degraded => desk.health.readiness().await,
    };
    match readiness {
        Ok(()) => Json(json!({ "ready": true })).into_response(),
        Err(reason) => {
            let body = Json(json!({ "ready": false, "reason": reason }));
            (StatusCode::SERVICE_UNAVAILABLE, body).into_response()
        }
    }
}

/// Whether the process answers at all; nothing about how well.
pub(super) async fn live() -> Response {
    StatusCode::OK.into_response()
}
