//! `/metrics` and `/health`.

use axum::Json;
use axum::extract::State;
use axum::http::{HeaderMap, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use meridian_health::{CHECKS, Measurements};
use meridian_service::Finding;
use meridian_telemetry::Metrics;
use meridian_types::duration;
use schemars::JsonSchema;
use serde::Serialize;

use super::Desk;
use super::parameters::{Parameter, pairs};
use super::problem::{Problem, invalid};
use super::route::{Access, Content, Route};
use crate::{CheckStatus, Health, codes};

const MAX_LAG: Parameter = Parameter::query::<String>(
    "max_lag",
    "Also fail while this datacenter is further behind another than this, such as `60s`.",
);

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
        .with(&[MAX_LAG])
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

async fn metrics(State(desk): State<Desk>, headers: HeaderMap) -> Response {
    let accept = headers.get(header::ACCEPT).and_then(|it| it.to_str().ok()).unwrap_or_default();
    let (format, text) = match accept.contains("text/plain") && !accept.contains("openmetrics") {
        true => (Metrics::CLASSIC_CONTENT_TYPE, desk.metrics.encode_classic()),
        false => (Metrics::CONTENT_TYPE, desk.metrics.encode()),
    };
    match text {
        Ok(text) => ([(header::CONTENT_TYPE, format)], text).into_response(),
        Err(why) => Problem::door(codes::BUG, why.to_string()).into_response(),
    }
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "HealthReport")]
struct Report {
    status: CheckStatus,
    #[serde(flatten)]
    checks: Health,
    /// Every finding, the worst first. A check's `reason` shows only the worst of its own.
    findings: Vec<ReportedFinding>,
    #[serde(skip_serializing_if = "Option::is_none")]
    measurements: Option<Measurements>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "HealthFinding")]
struct ReportedFinding {
    /// `node`, `cluster`, `data`, `performance` or `capacity`.
    check: &'static str,
    /// `notice`, `warning` or `failure`.
    severity: &'static str,
    what: String,
    help: String,
}

impl From<Finding> for ReportedFinding {
    fn from(Finding { severity, aspect, what, help }: Finding) -> Self {
        let check = CHECKS.iter().find(|(_, of)| *of == aspect).map_or("", |(name, _)| name);
        Self { check, severity: severity.name(), what, help }
    }
}

async fn health(State(desk): State<Desk>) -> Response {
    desk.health.refresh().await;
    let (checks, mut findings, measurements) = match desk.health.assessment() {
        Some(it) => (Health::of(&it.findings), it.findings, Some(it.measurements)),
        None => (desk.health.health(), Vec::new(), None),
    };
    findings.sort_by_key(|finding| std::cmp::Reverse(finding.severity));
    let findings = findings.into_iter().map(ReportedFinding::from).collect();
    let status = checks.worst();
    let code = match status {
        CheckStatus::Ok | CheckStatus::Degraded => StatusCode::OK,
        CheckStatus::Failed => StatusCode::SERVICE_UNAVAILABLE,
    };
    (code, Json(Report { status, checks, findings, measurements })).into_response()
}

/// Whether a load balancer should send requests to this node.
async fn ready(State(desk): State<Desk>, uri: Uri) -> Response {
    let max_lag = pairs(&uri).find(|(name, _)| name == MAX_LAG.name);
    let max_lag = match max_lag.map(|(_, text)| duration::parse(text)).transpose() {
        Ok(max_lag) => max_lag,
        Err(why) => return Problem::from(&invalid(MAX_LAG.name, why.to_string())).into_response(),
    };
    let readiness =
        desk.health.readiness().await.and_then(|()| match desk.health.health().worst() {
            CheckStatus::Failed => Err("a health check has failed; see /health".to_owned()),
            _ if max_lag.is_some_and(|limit| !desk.health.is_within_lag(limit)) => {
                Err("the datacenter may be further behind another than max_lag".to_owned())
            }
            CheckStatus::Ok | CheckStatus::Degraded => Ok(()),
        });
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
