//! Comparing what replicas store.

use std::collections::BTreeMap;

use axum::Json;
use axum::body::Bytes as Body;
use axum::extract::State;
use axum::extract::rejection::BytesRejection;
use axum::http::Method;
use axum::response::{IntoResponse, Response};
use meridian_service::{DifferingRow, Outcome, Request, Verified, Verify};
use meridian_types::VnodeId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Desk;
use super::extract::{Call, Refusal};
use super::kv::{JsonReplica, answer};
use super::route::Route;
use super::text::JsonBytes;
use crate::token::{parse_token, token};

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::new(
            Method::POST,
            "/v1/repair/verify",
            verify,
            "Verify",
            "Compares the replicas' data.",
        )
        .takes::<Wanted>()
        .returns::<JsonVerified>(),
    ]
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Verify")]
struct Wanted {
    keyspace: String,
    table: Option<String>,
    /// Empty means all vnodes.
    #[serde(default)]
    vnodes: Vec<u32>,
    cursor: Option<String>,
    #[serde(default)]
    mend: bool,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Verified")]
struct JsonVerified {
    rows: u64,
    done: u64,
    vnodes: u64,
    differing: Vec<JsonRow>,
    open: u64,
    absent: BTreeMap<String, String>,
    next: Option<String>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "DifferingRow")]
struct JsonRow {
    table: String,
    key: JsonBytes,
    mended: bool,
    replicas: Vec<JsonReplica>,
}

impl From<DifferingRow> for JsonRow {
    fn from(row: DifferingRow) -> Self {
        let DifferingRow { table, key, mended, replicas } = row;
        let replicas = replicas.into_iter().map(Into::into).collect();
        Self { table, key: JsonBytes::from(key.as_ref()), mended, replicas }
    }
}

impl From<Verified> for JsonVerified {
    fn from(verified: Verified) -> Self {
        let Verified { rows, done, vnodes, differing, open, absent, next } = verified;
        let differing = differing.into_iter().map(Into::into).collect();
        let next = next.as_deref().map(token);
        Self { rows, done, vnodes, differing, open, absent, next }
    }
}

async fn verify(
    State(desk): State<Desk>,
    call: Call,
    body: Result<Body, BytesRejection>,
) -> Response {
    let request = body.map_err(Refusal::from).and_then(|body| {
        let Wanted { keyspace, table, vnodes, cursor, mend } = call.json(&body)?;
        let cursor = cursor.map(|cursor| parse_token("cursor", cursor.as_bytes())).transpose()?;
        let vnodes = vnodes.into_iter().map(VnodeId).collect();
        Ok(Request::Verify(Verify { keyspace, table, vnodes, cursor, mend }))
    });
    answer(&desk, &call, request, |outcome| match outcome {
        Outcome::Verified(verified) => Some(Json(JsonVerified::from(verified)).into_response()),
        _ => None,
    })
    .await
}
