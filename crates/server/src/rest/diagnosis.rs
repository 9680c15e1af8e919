//! What is wrong, and what helps.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::State;
use axum::http::Method;
use axum::response::{IntoResponse, Response};
use meridian_service::{Diagnose, Diagnosis, Finding, NodeFacts, Outcome, Request};
use schemars::JsonSchema;
use serde::Serialize;

use super::Desk;
use super::extract::Call;
use super::kv::answer;
use super::route::Route;

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::new(
            Method::GET,
            "/v1/doctor",
            diagnose,
            "Diagnose",
            "Lists problems and their remedies.",
        )
        .returns::<JsonDiagnosis>(),
    ]
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Diagnosis")]
struct JsonDiagnosis {
    nodes: BTreeMap<String, JsonFacts>,
    /// The worst first.
    findings: Vec<JsonFinding>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "NodeFacts")]
struct JsonFacts {
    version: String,
    wall_ms: u64,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Finding")]
struct JsonFinding {
    severity: &'static str,
    what: String,
    help: String,
    nodes: Vec<String>,
}

impl From<Diagnosis> for JsonDiagnosis {
    fn from(Diagnosis { nodes, findings }: Diagnosis) -> Self {
        let facts =
            |(node, NodeFacts { version, wall })| (node, JsonFacts { version, wall_ms: wall.0 });
        let found = |(Finding { severity, what, help, .. }, nodes)| JsonFinding {
            severity: severity.name(),
            what,
            help,
            nodes: Vec::from_iter(nodes),
        };
        Self {
            nodes: nodes.into_iter().map(facts).collect(),
            findings: findings.into_iter().rev().map(found).collect(),
        }
    }
}

async fn diagnose(State(desk): State<Desk>, call: Call) -> Response {
    let request = Ok(Request::Diagnose(Diagnose { here: false }));
    answer(&desk, &call, request, |outcome| match outcome {
        Outcome::Diagnosis(diagnosis) => Some(Json(JsonDiagnosis::from(diagnosis)).into_response()),
        _ => None,
    })
    .await
}
