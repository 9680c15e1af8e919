//! Merge functions that users bring.

use std::collections::BTreeMap;

use axum::Json;
use axum::body::Bytes as Body;
use axum::extract::State;
use axum::extract::rejection::BytesRejection;
use axum::http::Method;
use axum::response::{IntoResponse, Response};
use meridian_service::{
    FunctionView, GoldenMerge, MergeFunctions, ModuleView, Outcome, RegisterModule, Request,
    RequestError,
};
use meridian_types::Strength;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Desk;
use super::extract::{Call, Refusal};
use super::kv::answer;
use super::openapi::foreign;
use super::parameters::Parameter;
use super::problem::invalid;
use super::route::Route;
use super::text::JsonBytes;

pub(super) fn routes() -> Vec<Route> {
    const PATH: &str = "/v1/merge-functions";
    vec![
        Route::new(Method::GET, PATH, list, "ListMergeFunctions", "Lists the merge functions.")
            .returns::<Functions>(),
        Route::new(
            Method::POST,
            PATH,
            change,
            "ChangeMergeFunction",
            "Registers, promotes or rolls back.",
        )
        .with(&[Parameter::query::<bool>(
            "force",
            "Promote or roll back a function that tables use, without a trial on their data.",
        )])
        .takes::<JsonStep>()
        .returns::<Functions>(),
        Route::new(
            Method::PUT,
            "/v1/merge-functions/{name}",
            put,
            "PutMergeFunction",
            "Registers a module.",
        )
        .with(&[Parameter::query::<foreign::Strength>("as", "Default: `lattice`.")])
        .takes_bytes()
        .returns::<Functions>(),
    ]
}

#[derive(Serialize, JsonSchema)]
struct Functions {
    functions: Vec<JsonFunction>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase", deny_unknown_fields)]
#[schemars(rename = "FunctionStep")]
enum JsonStep {
    Register(JsonRegister),
    Promote {
        name: String,
        #[serde(default)]
        module: String,
    },
    Rollback(String),
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Registration")]
struct JsonRegister {
    name: String,
    module: JsonBytes,
    #[serde(default, rename = "as")]
    #[schemars(with = "foreign::Strength")]
    strength: Strength,
    #[serde(default)]
    values: Vec<JsonBytes>,
    #[serde(default)]
    golden: Vec<JsonGolden>,
    #[serde(default)]
    only_samples: bool,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "GoldenMerge")]
struct JsonGolden {
    name: String,
    siblings: Vec<JsonBytes>,
    merged: JsonBytes,
}

fn bytes(values: Vec<JsonBytes>, what: &'static str) -> Result<Vec<bytes::Bytes>, RequestError> {
    values.into_iter().map(|value| value.into_bytes(what)).collect()
}

impl TryFrom<JsonRegister> for RegisterModule {
    type Error = RequestError;

    fn try_from(register: JsonRegister) -> Result<Self, RequestError> {
        let golden = |golden: JsonGolden| {
            Ok::<_, RequestError>(GoldenMerge {
                name: golden.name,
                siblings: bytes(golden.siblings, "siblings")?,
                merged: golden.merged.into_bytes("merged")?,
            })
        };
        Ok(Self {
            name: register.name,
            module: register.module.into_bytes("module")?,
            strength: register.strength,
            values: bytes(register.values, "values")?,
            golden: register.golden.into_iter().map(golden).collect::<Result<_, _>>()?,
            only_samples: register.only_samples,
        })
    }
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Function")]
struct JsonFunction {
    name: String,
    /// The newest first.
    modules: Vec<JsonModule>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Module")]
struct JsonModule {
    blake3: String,
    bytes: u32,
    r#as: &'static str,
    registered_ms: u64,
    state: &'static str,
    /// Nodes that cannot use it now, and why.
    missing: BTreeMap<String, String>,
}

impl From<ModuleView> for JsonModule {
    fn from(module: ModuleView) -> Self {
        Self {
            blake3: module.id.to_string(),
            bytes: module.bytes,
            r#as: module.strength.name(),
            registered_ms: module.registered.0,
            state: module.state.name(),
            missing: module.missing,
        }
    }
}

fn told(outcome: Outcome) -> Option<Response> {
    let Outcome::Functions(functions) = outcome else { return None };
    let function = |FunctionView { name, modules }| {
        let modules = modules.into_iter().map(Into::into).collect();
        JsonFunction { name, modules }
    };
    let functions: Vec<_> = functions.into_iter().map(function).collect();
    Some(Json(Functions { functions }).into_response())
}

async fn list(State(desk): State<Desk>, call: Call) -> Response {
    answer(&desk, &call, Ok(Request::MergeFunctions(MergeFunctions::List)), told).await
}

async fn change(
    State(desk): State<Desk>,
    call: Call,
    body: Result<Body, BytesRejection>,
) -> Response {
    let force = call.query.force.unwrap_or_default();
    let request = body.map_err(Refusal::from).and_then(|body| {
        Ok(Request::MergeFunctions(match call.json(&body)? {
            JsonStep::Register(register) => MergeFunctions::Register(register.try_into()?),
            JsonStep::Promote { name, module } => MergeFunctions::Promote { name, module, force },
            JsonStep::Rollback(name) => MergeFunctions::Rollback { name, force },
        }))
    });
    answer(&desk, &call, request, told).await
}

/// The body is the module: `curl --upload-file cart.wasm`.
async fn put(State(desk): State<Desk>, call: Call, body: Result<Body, BytesRejection>) -> Response {
    let request = body.map_err(Refusal::from).and_then(|module| {
        let strength = call.query.strength.as_deref().unwrap_or(Strength::default().name());
        let strength = strength.parse().map_err(|why| invalid("as", why))?;
        let name = call.last_part().to_owned();
        let register = RegisterModule { name, module, strength, ..RegisterModule::default() };
        Ok(Request::MergeFunctions(MergeFunctions::Register(register)))
    });
    answer(&desk, &call, request, told).await
}
