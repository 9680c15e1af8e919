//! The web console's files, and what its user may do.
//!
//! The files are public, because they hold no data and include the login form. The page gets all
//! its data from routes that check a permission.

use axum::Json;
use axum::extract::{Path, State};
use axum::http::{Method, header};
use axum::response::{IntoResponse, Redirect, Response};
use meridian_auth::Permission;
use meridian_types::{TableName, TableNameError};
use schemars::JsonSchema;
use serde::Serialize;

use super::Desk;
use super::extract::{Call, Refusal};
use super::parameters::Parameter;
use super::problem::invalid;
use super::route::{Access, Content, Route};
use crate::access::permissions;
use crate::codes;

/// The page loads only this node's files, runs no inline code, assigns no HTML and cannot be framed.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'; trusted-types 'none'";

const HTML: &str = "text/html";
const SCRIPT: &str = "text/javascript";
const STYLE: &str = "text/css";
const IMAGE: &str = "image/svg+xml";

macro_rules! files {
    ($($kind:ident: $($name:literal)*;)*) => {
        &[$($(($name, $kind, include_str!(concat!("../../console/", $name))),)*)*]
    };
}

/// Name, media type and content.
const FILES: &[(&str, &str, &str)] = files! {
    SCRIPT: "api.js" "app.js" "bounded.js" "charts.js" "cluster.js" "dom.js" "editor.js" "faults.js"
        "conflicts.js"
        "format.js" "guide.js" "history.js" "indexes.js" "key.js" "keys.js" "nodes.js" "overview.js"
        "pager.js" "partition.js" "replicas.js" "ring.js" "route.js" "sort-key.js" "topology.js"
        "widgets.js";
    STYLE: "console.css";
    IMAGE: "icon.svg";
};

const TABLE: Parameter =
    Parameter::own::<String>("table", "Also report the rights on this `keyspace.table`.");

pub(super) fn routes() -> Vec<Route> {
    let moved = |path, to: &'static str, name| {
        let redirect = move || async move { Redirect::to(to) };
        Route::new(Method::GET, path, redirect, name, "Redirects to the web console.")
            .local(Access::Public)
            .reply(303, "See `/console`", None)
    };
    let content = |media_type| Some(Content::opaque(media_type));
    vec![
        // Relative addresses also work behind a proxy that adds a path prefix.
        moved("/", "console", "GetRoot"),
        moved("/console/", "../console", "GetConsoleDirectory"),
        Route::new(Method::GET, "/console", page, "GetConsole", "Returns the web console.")
            .local(Access::Public)
            .reply(200, "Success", content(HTML)),
        Route::new(
            Method::GET,
            "/console/{file}",
            file,
            "GetConsoleFile",
            "Returns a console file.",
        )
        .local(Access::Public)
        .reply(200, "Success", content(SCRIPT))
        .reply(200, "Success", content(STYLE))
        .reply(200, "Success", content(IMAGE)),
        Route::new(Method::GET, "/v1/whoami", whoami, "WhoAmI", "Shows what the caller may do.")
            .with(&[TABLE])
            .returns::<Caller>(),
    ]
}

fn serve(media_type: &str, text: &'static str) -> Response {
    let content_type = format!("{media_type}; charset=utf-8");
    let headers = [
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::REFERRER_POLICY, "same-origin"),
        (header::CONTENT_TYPE, content_type.as_str()),
    ];
    (headers, text).into_response()
}

async fn page() -> Response {
    serve(HTML, include_str!("../../console/index.html"))
}

async fn file(Path(name): Path<String>) -> Result<Response, Refusal> {
    let found = FILES.iter().find(|file| file.0 == name);
    let missing = || Refusal::Door(codes::UNKNOWN_ROUTE, "the console has no such file".to_owned());
    found.map(|(_, media_type, text)| serve(media_type, text)).ok_or_else(missing)
}

#[derive(Serialize, JsonSchema)]
struct Caller {
    user: String,
    /// Whether the caller may read metrics, health and diagnostics.
    monitor: bool,
    /// Whether the caller has `admin:*`.
    admin: bool,
    /// Whether `meridian dev` started this node.
    dev: bool,
    default_consistency: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    table: Option<TableRights>,
}

#[derive(Serialize, JsonSchema)]
struct TableRights {
    read: bool,
    write: bool,
}

async fn whoami(State(desk): State<Desk>, call: Call) -> Result<Json<Caller>, Refusal> {
    let caller = &call.caller;
    let table = call.own(&TABLE)?.map(|name| String::from_utf8_lossy(&name).parse());
    let table =
        table.transpose().map_err(|why: TableNameError| invalid("table", why.to_string()))?;
    let rights = |table: TableName| TableRights {
        read: caller.allows(permissions::read(&table)),
        write: caller.allows(permissions::write(&table)),
    };
    Ok(Json(Caller {
        user: caller.name().to_owned(),
        monitor: caller.allows(Permission::Monitor),
        admin: caller.allows(Permission::CLUSTER_ADMIN),
        dev: desk.dev.is_some(),
        default_consistency: desk.front.options.default_consistency.name(),
        table: table.map(rights),
    }))
}
