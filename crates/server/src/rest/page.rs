//! Pages of a table.

use axum::Json;
use axum::extract::State;
use axum::http::Method;
use axum::response::{IntoResponse, Response};
use meridian_service::{Outcome, Request, Scan};
use schemars::JsonSchema;
use serde::Serialize;

use super::Desk;
use super::collections::{Preview, previews};
use super::extract::{Call, Refusal};
use super::kv::{JsonValue, with_id, with_merge_fault, with_session};
use super::parameters::{CURSOR, LIMIT, MERGE_FAULT, Parameter};
use super::route::Route;
use super::text::JsonBytes;
use crate::codes;
use crate::front::{apart, in_session};
use crate::token::token;

const PREFIX: Parameter = Parameter::own::<String>("prefix", "List only keys with this prefix.");

pub(super) fn routes() -> Vec<Route> {
    let values = Parameter::query::<bool>("values", "Include values and collections.");
    vec![
        Route::new(
            Method::GET,
            "/v1/kv/{keyspace}/{table}",
            scan,
            "Scan",
            "Lists keys in ring order.",
        )
        .of_data()
        .with(&[LIMIT, CURSOR, PREFIX, values])
        .returns::<Page>()
        .returns_headers(&[MERGE_FAULT]),
    ]
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "ScanRow")]
struct Row {
    key: JsonBytes,
    #[serde(skip_serializing_if = "Option::is_none")]
    values: Option<Vec<JsonValue>>,
    /// Present if the key holds another data type than a string; `values` is then empty.
    #[serde(skip_serializing_if = "Option::is_none")]
    contents: Option<Preview>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "ScanPage")]
struct Page {
    rows: Vec<Row>,
    next: Option<String>,
}

async fn scan(State(desk): State<Desk>, call: Call) -> Response {
    with_id(page(&desk, &call).await.into_response(), call.context.id)
}

async fn page(desk: &Desk, call: &Call) -> Result<Response, Refusal> {
    let table = call.table()?;
    // A partition has no value of its own.
    let with_values =
        call.query.values == Some(true) && desk.front.item_policy_of(&table).is_none();
    let scan = Request::Scan(Scan {
        table,
        cursor: call.cursor()?,
        limit: call.query.limit.unwrap_or(desk.front.limits().default_page_rows),
        prefix: call.own(&PREFIX)?.unwrap_or_default(),
        with_values,
        consistency: call.consistency,
    });
    let request = in_session(call.session.clone(), scan);
    let (outcome, report) =
        desk.front.call_reporting(call.caller.clone(), call.context, request).await;
    let (Outcome::Page(found), session) = apart(outcome?) else {
        return Err(Refusal::Door(codes::BUG, "unexpected response type".to_owned()));
    };
    // The service returns a collection as a row without values.
    let collections = found.rows.iter().filter(|row| with_values && row.values.is_empty());
    let keys = collections.map(|row| row.key.clone()).collect();
    let mut session = session.map(|token| vec![token]);
    let mut previews = previews(desk, call, keys, &mut session).await?.into_iter();
    let rows = found.rows.iter().filter_map(|row| {
        let is_collection = with_values && row.values.is_empty();
        Some(Row {
            contents: if is_collection { Some(previews.next()??) } else { None },
            key: JsonBytes::from(row.key.as_ref()),
            values: with_values.then(|| row.values.iter().map(Into::into).collect()),
        })
    });
    let page = Page { rows: rows.collect(), next: found.next.as_deref().map(token) };
    let response = with_merge_fault(Json(page).into_response(), report);
    Ok(with_session(response, session.and_then(|mut it| it.pop())))
}
