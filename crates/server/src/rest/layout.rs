//! Who holds what, and changing it.

use std::collections::BTreeMap;

use axum::Json;
use axum::body::Bytes as Body;
use axum::extract::State;
use axum::extract::rejection::BytesRejection;
use axum::http::Method;
use axum::response::{IntoResponse, Response};
use meridian_service::{
    ChangeLayout, LayoutEdit, LayoutFlow, LayoutProgress, LayoutStep, LayoutView, NewNode,
    NodeShare, Outcome, Request,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Desk;
use super::extract::{Call, Refusal};
use super::kv::answer;
use super::route::Route;

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::new(
            Method::GET,
            "/v1/layout",
            stands,
            "GetLayout",
            "Shows the datacenter's layout.",
        )
        .returns::<JsonLayout>(),
        Route::new(
            Method::POST,
            "/v1/layout",
            change,
            "ChangeLayout",
            "Plans, commits or stops a topology change.",
        )
        .takes::<Wanted>()
        .returns::<JsonLayout>(),
    ]
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "LayoutChange")]
struct Wanted {
    datacenter: Option<String>,
    #[serde(default)]
    edits: Vec<JsonEdit>,
    #[serde(default)]
    gone: Vec<String>,
    #[serde(default)]
    step: JsonStep,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(rename = "LayoutStep")]
enum JsonStep {
    #[default]
    Plan,
    Commit,
    Stop,
}

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase", deny_unknown_fields)]
#[schemars(rename = "LayoutEdit")]
enum JsonEdit {
    Leave(String),
    Join {
        node: String,
        new: Option<JsonNode>,
    },
    Replace {
        node: String,
        by: String,
        new: Option<JsonNode>,
    },
    Weigh {
        node: String,
        thousandths: u32,
    },
    #[serde(rename = "move_rack")]
    MoveRack {
        node: String,
        rack: String,
    },
    Rebalance,
    Forget(String),
    Replicas {
        keyspace: String,
        replicas: u8,
    },
    Found {
        node: String,
        new: JsonNode,
    },
    Remove,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "NewNode")]
struct JsonNode {
    number: u32,
    rack: String,
    address: String,
}

impl From<JsonEdit> for LayoutEdit {
    fn from(edit: JsonEdit) -> Self {
        match edit {
            JsonEdit::Leave(node) => Self::Leave(node),
            JsonEdit::Join { node, new } => Self::Join { node, new: new.map(Into::into) },
            JsonEdit::Replace { node, by, new } => {
                Self::Replace { node, by, new: new.map(Into::into) }
            }
            JsonEdit::Weigh { node, thousandths } => Self::Weigh { node, thousandths },
            JsonEdit::MoveRack { node, rack } => Self::MoveRack { node, rack },
            JsonEdit::Rebalance => Self::Rebalance,
            JsonEdit::Forget(node) => Self::Forget(node),
            JsonEdit::Replicas { keyspace, replicas } => Self::Replicas { keyspace, replicas },
            JsonEdit::Found { node, new } => Self::Found { node, new: new.into() },
            JsonEdit::Remove => Self::Remove,
        }
    }
}

impl From<JsonNode> for NewNode {
    fn from(JsonNode { number, rack, address }: JsonNode) -> Self {
        Self { number, rack, address }
    }
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Layout")]
struct JsonLayout {
    datacenter: String,
    version: u64,
    nodes: BTreeMap<String, JsonShare>,
    flows: Vec<JsonFlow>,
    takes_ms: u64,
    /// The worst first.
    risks: Vec<String>,
    moving: Vec<JsonProgress>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "NodeShare")]
struct JsonShare {
    vnodes: u64,
    leaves: bool,
    keeps: u64,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Flow")]
struct JsonFlow {
    from: String,
    to: String,
    vnodes: u64,
    bytes: u64,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "LayoutProgress")]
struct JsonProgress {
    keyspace: String,
    planned: u64,
    moved: u64,
    copying: u64,
    catching_up: u64,
    leaving: u64,
    lost: u64,
    missing: BTreeMap<String, u64>,
    replicas: u64,
    wanted: u64,
    waits_for: Vec<String>,
    a_minute: Option<u64>,
    left_ms: Option<u64>,
}

impl From<LayoutProgress> for JsonProgress {
    fn from(of: LayoutProgress) -> Self {
        let (a_minute, left_ms) = (of.a_minute, of.left().map(|left| left.0));
        let LayoutProgress { keyspace, planned, moved, copying, catching_up, .. } = of;
        let LayoutProgress {
            leaving, lost, missing, replicas: (replicas, wanted), waits_for, ..
        } = of;
        Self {
            keyspace,
            planned,
            moved,
            copying,
            catching_up,
            leaving,
            lost,
            missing,
            replicas,
            wanted,
            waits_for,
            a_minute,
            left_ms,
        }
    }
}

impl From<LayoutView> for JsonLayout {
    fn from(view: LayoutView) -> Self {
        let share = |(name, NodeShare { vnodes, leaves, keeps })| {
            (name, JsonShare { vnodes, leaves, keeps })
        };
        let flow = |LayoutFlow { from, to, vnodes, bytes }| JsonFlow { from, to, vnodes, bytes };
        Self {
            datacenter: view.datacenter,
            version: view.version,
            nodes: view.nodes.into_iter().map(share).collect(),
            flows: view.flows.into_iter().map(flow).collect(),
            takes_ms: view.takes.0,
            risks: view.risks,
            moving: view.moving.into_iter().map(Into::into).collect(),
        }
    }
}

fn told(outcome: Outcome) -> Option<Response> {
    match outcome {
        Outcome::Layout(view) => Some(Json(JsonLayout::from(view)).into_response()),
        _ => None,
    }
}

async fn stands(State(desk): State<Desk>, call: Call) -> Response {
    let request = Ok(Request::ChangeLayout(ChangeLayout::default()));
    answer(&desk, &call, request, told).await
}

async fn change(
    State(desk): State<Desk>,
    call: Call,
    body: Result<Body, BytesRejection>,
) -> Response {
    let request = body.map_err(Refusal::from).and_then(|body| {
        let Wanted { datacenter, edits, gone, step } = call.json(&body)?;
        let edits = edits.into_iter().map(Into::into).collect();
        let step = match step {
            JsonStep::Plan => LayoutStep::Plan,
            JsonStep::Commit => LayoutStep::Commit,
            JsonStep::Stop => LayoutStep::Stop,
        };
        Ok(Request::ChangeLayout(ChangeLayout { datacenter, edits, gone, step }))
    });
    answer(&desk, &call, request, told).await
}
