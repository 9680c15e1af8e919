//! What is asked for most.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::State;
use axum::http::Method;
use axum::response::{IntoResponse, Response};
use meridian_service::{Heat, Hot, HotKey, HotVnode, Outcome, Rates, Request};
use schemars::JsonSchema;
use serde::Serialize;

use super::Desk;
use super::extract::Call;
use super::kv::answer;
use super::parameters::LIMIT;
use super::route::Route;
use super::text::JsonBytes;

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::new(Method::GET, "/v1/hot", hot, "GetHot", "Lists the busiest vnodes and keys.")
            .with(&[LIMIT])
            .returns::<JsonHeat>(),
    ]
}

/// How many of each kind are shown where nobody says.
const SHOWN: u32 = 10;

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Heat")]
struct JsonHeat {
    nodes: BTreeMap<String, JsonRates>,
    vnodes: Vec<JsonVnode>,
    keys: Vec<JsonKey>,
    absent: BTreeMap<String, String>,
}

/// Rates per second.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Rates")]
struct JsonRates {
    reads: u64,
    writes: u64,
    bytes: u64,
    micros: u64,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "HotVnode")]
struct JsonVnode {
    keyspace: String,
    vnode: u32,
    node: String,
    #[serde(flatten)]
    rates: JsonRates,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "HotKey")]
struct JsonKey {
    table: String,
    key: JsonBytes,
    node: String,
    operations: u64,
}

impl From<Rates> for JsonRates {
    fn from(Rates { reads, writes, bytes, micros }: Rates) -> Self {
        Self { reads, writes, bytes, micros }
    }
}

impl From<Heat> for JsonHeat {
    fn from(Heat { nodes, vnodes, keys, absent }: Heat) -> Self {
        let vnode = |HotVnode { keyspace, vnode, node, rates }| JsonVnode {
            keyspace,
            vnode: vnode.0,
            node,
            rates: rates.into(),
        };
        let key = |HotKey { table, key, node, operations }| JsonKey {
            table,
            key: JsonBytes::from(key.as_ref()),
            node,
            operations,
        };
        Self {
            nodes: nodes.into_iter().map(|(node, rates)| (node, rates.into())).collect(),
            vnodes: vnodes.into_iter().map(vnode).collect(),
            keys: keys.into_iter().map(key).collect(),
            absent,
        }
    }
}

async fn hot(State(desk): State<Desk>, call: Call) -> Response {
    let limit = call.query.limit.map(|limit| u32::try_from(limit).unwrap_or(u32::MAX));
    let hot = Hot { limit: limit.unwrap_or(SHOWN), here: false };
    answer(&desk, &call, Ok(Request::Hot(hot)), |outcome| match outcome {
        Outcome::Heat(heat) => Some(Json(JsonHeat::from(heat)).into_response()),
        _ => None,
    })
    .await
}
