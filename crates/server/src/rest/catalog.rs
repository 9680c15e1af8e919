//! Keyspaces, tables and the cluster.

use std::collections::BTreeMap;

use axum::Json;
use axum::body::Bytes as Body;
use axum::extract::State;
use axum::extract::rejection::BytesRejection;
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse, Response};
use meridian_service::{
    AcceptLoss, ChangeTable, ClusterView, CreateKeyspace, CreateTable, NodeView, Outcome, Request,
    TableChange, TableView,
};
use meridian_types::{KeyspaceDef, TableDef, TableEdit, TableName, TableOptions, VnodeId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Desk;
use super::extract::{Call, Refusal};
use super::kv::answer;
use super::openapi::foreign;
use super::parameters::Parameter;
use super::problem::invalid;
use super::route::{Content, Route};

pub(super) fn routes() -> Vec<Route> {
    const TABLE: &str = "/v1/tables/{table}";
    const TRUNCATE: &str = "/v1/tables/{table}:truncate";
    const ACCEPT_LOSS: &str = "/v1/repair/accept-loss";
    const FORCE: Parameter = Parameter::query::<bool>(
        "force",
        "Replace the merge function without a trial on the data.",
    );
    const IF_EXISTS: Parameter =
        Parameter::query::<bool>("if_exists", "Succeed if the table does not exist.");
    vec![
        Route::new(Method::GET, "/v1/keyspaces", keyspaces, "ListKeyspaces", "Lists keyspaces.")
            .returns::<Keyspaces>(),
        Route::new(
            Method::POST,
            "/v1/keyspaces",
            create_keyspace,
            "CreateKeyspace",
            "Creates a keyspace.",
        )
        .takes::<NewKeyspace>()
        .reply(201, "Created", Some(Content::json::<Created>()))
        .returns::<Created>(),
        Route::new(Method::GET, "/v1/tables", tables, "ListTables", "Lists tables.")
            .returns::<Tables>(),
        Route::new(Method::POST, "/v1/tables", create_table, "CreateTable", "Creates a table.")
            .takes::<NewTable>()
            .reply(201, "Created", Some(Content::json::<Created>()))
            .returns::<Created>(),
        Route::new(Method::GET, TABLE, describe, "DescribeTable", "Describes a table.")
            .returns::<JsonTable>(),
        Route::new(Method::PATCH, TABLE, alter, "AlterTable", "Changes a table's options.")
            .with(&[IF_EXISTS, FORCE])
            .takes::<foreign::TableEdits>()
            .returns::<Changed>(),
        Route::new(Method::DELETE, TABLE, drop_table, "DropTable", "Drops a table.")
            .with(&[IF_EXISTS])
            .returns::<Changed>(),
        Route::new(Method::POST, TRUNCATE, truncate, "TruncateTable", "Deletes all rows.")
            .with(&[IF_EXISTS])
            .returns::<Changed>(),
        Route::new(
            Method::GET,
            "/v1/cluster",
            cluster,
            "GetCluster",
            "Shows the state of all nodes.",
        )
        .returns::<JsonCluster>(),
        Route::new(
            Method::POST,
            ACCEPT_LOSS,
            accept_loss,
            "AcceptLoss",
            "Accepts possible data loss.",
        )
        .takes::<LossToAccept>()
        .returns::<LossAccepted>(),
    ]
}

#[derive(Serialize, JsonSchema)]
struct Keyspaces {
    keyspaces: Vec<JsonKeyspace>,
}

#[derive(Serialize, JsonSchema)]
struct Tables {
    tables: Vec<JsonTable>,
}

#[derive(Serialize, JsonSchema)]
struct Created {
    /// False if it existed and `if_not_exists` was set.
    new: bool,
}

#[derive(Serialize, JsonSchema)]
struct Changed {
    changed: bool,
}

#[derive(Serialize, JsonSchema)]
struct LossAccepted {
    /// The number of vnodes that may have lost data.
    vnodes: u64,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct NewKeyspace {
    name: String,
    #[serde(default)]
    replication: BTreeMap<String, u8>,
    #[serde(default)]
    if_not_exists: bool,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct NewTable {
    name: String,
    #[serde(default)]
    #[schemars(with = "foreign::TableOptions")]
    options: TableOptions,
    #[serde(default)]
    if_not_exists: bool,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct LossToAccept {
    node: String,
    keyspace: String,
    /// Empty means all vnodes.
    #[serde(default)]
    vnodes: Vec<u32>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Keyspace")]
struct JsonKeyspace {
    name: String,
    replication: BTreeMap<String, u8>,
}

impl From<KeyspaceDef> for JsonKeyspace {
    fn from(def: KeyspaceDef) -> Self {
        Self { name: def.name, replication: def.replication }
    }
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Table")]
struct JsonTable {
    name: String,
    id: u32,
    #[schemars(with = "foreign::TableOptions")]
    options: TableOptions,
    /// Only on a table with sort keys: the policy of each item, `siblings` or `lww`.
    #[serde(skip_serializing_if = "Option::is_none")]
    sort_key: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    replication: Option<BTreeMap<String, u8>>,
    /// An estimate of the rows on the responding node.
    #[serde(skip_serializing_if = "Option::is_none")]
    estimated_rows: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    disk_bytes: Option<u64>,
}

impl From<TableDef> for JsonTable {
    fn from(def: TableDef) -> Self {
        Self {
            name: def.name.into(),
            id: def.id.0,
            options: def.options,
            sort_key: None,
            replication: None,
            estimated_rows: None,
            disk_bytes: None,
        }
    }
}

impl From<TableView> for JsonTable {
    fn from(view: TableView) -> Self {
        Self {
            replication: Some(view.replication),
            estimated_rows: Some(view.estimated_rows),
            disk_bytes: Some(view.disk_bytes),
            ..view.def.into()
        }
    }
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Cluster")]
struct JsonCluster {
    name: String,
    answered_by: u32,
    default_consistency: &'static str,
    datacenters: Vec<String>,
    nodes: Vec<JsonNode>,
    /// When the responding node last finished verifying its vnodes, in Unix milliseconds.
    verified_ms: Option<u64>,
    differing_rows: u64,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Node")]
struct JsonNode {
    id: u32,
    name: String,
    datacenter: String,
    rack: String,
    alive: bool,
    state: &'static str,
    state_ms: u64,
    phi: f64,
    incarnation: Option<String>,
    hints: u64,
    differing_vnodes: u64,
    unsound_vnodes: u64,
    behind_dots: u64,
    behind_ms: u64,
    resp_cluster: Option<String>,
}

impl From<NodeView> for JsonNode {
    fn from(node: NodeView) -> Self {
        Self {
            id: node.id.0,
            name: node.name,
            datacenter: node.datacenter,
            rack: node.rack,
            alive: node.alive,
            state: node.state.name(),
            state_ms: node.state_ms,
            phi: node.phi,
            // 64 bits do not fit a JSON number everywhere.
            incarnation: node.incarnation.map(|incarnation| format!("{:016x}", incarnation.0)),
            hints: node.hints,
            differing_vnodes: node.differing_vnodes,
            unsound_vnodes: node.unsound_vnodes,
            behind_dots: node.behind_dots,
            behind_ms: node.behind_ms,
            resp_cluster: node.resp_cluster,
        }
    }
}

impl From<ClusterView> for JsonCluster {
    fn from(view: ClusterView) -> Self {
        Self {
            name: view.name,
            answered_by: view.answered_by.0,
            default_consistency: view.default_consistency.name(),
            datacenters: view.datacenters.into_iter().map(|dc| dc.name).collect(),
            nodes: view.nodes.into_iter().map(Into::into).collect(),
            verified_ms: view.verified.map(|at| at.0),
            differing_rows: view.differing_rows,
        }
    }
}

/// `201` for what is new, `200` for what was there and was said to be fine.
fn created(outcome: Outcome) -> Option<Response> {
    let Outcome::Created { new } = outcome else { return None };
    let status = if new { StatusCode::CREATED } else { StatusCode::OK };
    Some((status, Json(Created { new })).into_response())
}

async fn create_keyspace(
    State(desk): State<Desk>,
    call: Call,
    body: Result<Body, BytesRejection>,
) -> Response {
    let request = body.map_err(Refusal::from).and_then(|body| {
        let NewKeyspace { name, replication, if_not_exists } = call.json(&body)?;
        Ok(Request::CreateKeyspace(CreateKeyspace { name, replication, if_not_exists }))
    });
    answer(&desk, &call, request, created).await
}

async fn create_table(
    State(desk): State<Desk>,
    call: Call,
    body: Result<Body, BytesRejection>,
) -> Response {
    let request = body.map_err(Refusal::from).and_then(|body| {
        let NewTable { name, options, if_not_exists } = call.json(&body)?;
        // `TableOptions` cannot tell the default policy from one that the client has named.
        let given: serde_json::Value = call.json(&body)?;
        let names_policy = given.pointer("/options/policy").is_some();
        Ok(CreateTable { name: table(&name)?, options, if_not_exists }.into_request(names_policy))
    });
    answer(&desk, &call, request, created).await
}

async fn drop_table(State(desk): State<Desk>, call: Call) -> Response {
    let name = table(call.last_part());
    change(&desk, &call, name.map(|name| (name, TableChange::Drop))).await
}

/// `POST /v1/tables/{keyspace}.{table}:truncate`.
async fn truncate(State(desk): State<Desk>, call: Call) -> Response {
    let (name, verb) = call.last_part().split_once(':').unwrap_or((call.last_part(), ""));
    let asked = match verb {
        "truncate" => table(name).map(|name| (name, TableChange::Truncate)),
        _ => Err(invalid("path", "expected {keyspace}.{table}:truncate".to_owned()).into()),
    };
    change(&desk, &call, asked).await
}

/// The body has the options that are to be others, as when a table is created.
async fn alter(
    State(desk): State<Desk>,
    call: Call,
    body: Result<Body, BytesRejection>,
) -> Response {
    let asked = body.map_err(Refusal::from).and_then(|body| {
        let options: serde_json::Map<String, serde_json::Value> = call.json(&body)?;
        let edit = |(option, value)| {
            let edit = serde_json::Map::from_iter([(option, value)]);
            serde_json::from_value::<TableEdit>(edit.into())
        };
        let edits = options.into_iter().map(edit).collect::<Result<_, _>>();
        let edits = edits.map_err(|why| invalid("body", why.to_string()))?;
        Ok((table(call.last_part())?, TableChange::Alter(edits)))
    });
    change(&desk, &call, asked).await
}

async fn change(
    desk: &Desk,
    call: &Call,
    asked: Result<(TableName, TableChange), Refusal>,
) -> Response {
    let [if_exists, force] =
        [call.query.if_exists, call.query.force].map(Option::unwrap_or_default);
    let request = asked
        .map(|(name, change)| Request::ChangeTable(ChangeTable { name, change, if_exists, force }));
    answer(desk, call, request, |outcome| match outcome {
        Outcome::Created { new } => Some(Json(Changed { changed: new }).into_response()),
        _ => None,
    })
    .await
}

async fn accept_loss(
    State(desk): State<Desk>,
    call: Call,
    body: Result<Body, BytesRejection>,
) -> Response {
    let request = body.map_err(Refusal::from).and_then(|body| {
        let LossToAccept { node, keyspace, vnodes } = call.json(&body)?;
        let vnodes = vnodes.into_iter().map(VnodeId).collect();
        Ok(Request::AcceptLoss(AcceptLoss { node, keyspace, vnodes }))
    });
    answer(&desk, &call, request, |outcome| match outcome {
        Outcome::LossAccepted { vnodes } => Some(Json(LossAccepted { vnodes }).into_response()),
        _ => None,
    })
    .await
}

fn table(name: &str) -> Result<TableName, Refusal> {
    let parsed = name.parse();
    Ok(parsed.map_err(|why: meridian_types::TableNameError| invalid("name", why.to_string()))?)
}

async fn keyspaces(State(desk): State<Desk>, call: Call) -> Response {
    answer(&desk, &call, Ok(Request::ListTables), |outcome| match outcome {
        Outcome::Tables { keyspaces, .. } => {
            let keyspaces: Vec<JsonKeyspace> = keyspaces.into_iter().map(Into::into).collect();
            Some(Json(Keyspaces { keyspaces }).into_response())
        }
        _ => None,
    })
    .await
}

fn sort_key(desk: &Desk, table: &TableDef) -> Option<&'static str> {
    desk.front.item_policy_of(&table.name).map(|policy| policy.name())
}

async fn tables(State(desk): State<Desk>, call: Call) -> Response {
    answer(&desk, &call, Ok(Request::ListTables), |outcome| match outcome {
        Outcome::Tables { tables, .. } => {
            let show = |def| JsonTable { sort_key: sort_key(&desk, &def), ..def.into() };
            Some(Json(Tables { tables: tables.into_iter().map(show).collect() }).into_response())
        }
        _ => None,
    })
    .await
}

async fn describe(State(desk): State<Desk>, call: Call) -> Response {
    let request = table(call.last_part()).map(Request::DescribeTable);
    answer(&desk, &call, request, |outcome| match outcome {
        Outcome::Table(view) => {
            let sort_key = sort_key(&desk, &view.def);
            Some(Json(JsonTable { sort_key, ..view.into() }).into_response())
        }
        _ => None,
    })
    .await
}

async fn cluster(State(desk): State<Desk>, call: Call) -> Response {
    answer(&desk, &call, Ok(Request::Cluster), |outcome| match outcome {
        Outcome::Cluster(view) => Some(Json(JsonCluster::from(view)).into_response()),
        _ => None,
    })
    .await
}
