//! Watches as server-sent events.

use std::convert::Infallible;

use axum::body::Body;
use axum::extract::State;
use axum::http::{Method, header};
use axum::response::{IntoResponse, Response};
use futures::StreamExt;
use meridian_service::{KeyChange, RequestError, Watch, WatchEvent, WatchedKeys, WatchedState};
use serde::Serialize;
use serde_json::json;

use super::Desk;
use super::collections::KeyPage;
use super::data::Item;
use super::extract::Call;
use super::kv::{JsonValue, with_id};
use super::parameters::Parameter;
use super::problem::Problem;
use super::route::{Content, Route};
use super::text::JsonBytes;
use crate::token::{parse_token, token};

const EVENT_STREAM: &str = "text/event-stream";

const PREFIX: Parameter = Parameter::own::<String>("prefix", "Watch only keys with this prefix.");
const INITIAL: Parameter = Parameter::own::<bool>("initial", "Deliver the existing keys too.");
const EXPIRIES: Parameter =
    Parameter::own::<bool>("expiries", "Deliver a key again when it expires.");
const DELTAS: Parameter = Parameter::own::<bool>(
    "deltas",
    "Deliver only what was added to a lattice. Implies `initial` and `expiries`.",
);
const CURSOR: Parameter = Parameter::query::<String>("cursor", "Resume after this checkpoint.");
const LAST_EVENT_ID: Parameter =
    Parameter::header("Last-Event-ID", "As `cursor`, which it overrides.");

pub(super) fn routes() -> Vec<Route> {
    let (table, key) = ("/v1/watch/{keyspace}/{table}", "/v1/watch/{keyspace}/{table}/{*key}");
    let routes = [
        Route::new(Method::GET, table, watch, "WatchTable", "Streams the changes of a table.")
            .with(&[PREFIX]),
        Route::new(Method::GET, key, watch, "WatchKey", "Streams the changes of a key."),
    ];
    let (events, content) = ("`change`, `checkpoint` and `failure`", Content::opaque(EVENT_STREAM));
    let describe = |route: Route| {
        route.with(&[INITIAL, EXPIRIES, DELTAS, CURSOR, LAST_EVENT_ID]).reply(
            200,
            events,
            Some(content),
        )
    };
    routes.map(describe).into()
}

/// The data of a `change` event.
#[derive(Serialize)]
struct Change {
    key: JsonBytes,
    deleted: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    delta: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    values: Option<Vec<JsonValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    contents: Option<KeyPage>,
    #[serde(skip_serializing_if = "Option::is_none")]
    items: Option<Vec<Item>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    stream: Option<serde_json::Value>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    partial: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    continued: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    merge_fault: Option<serde_json::Value>,
}

impl From<KeyChange> for Change {
    fn from(change: KeyChange) -> Self {
        let (stream, partial, continued) =
            (stream_change(&change), change.is_partial(), change.is_continued());
        let KeyChange { key, state, merge_fault } = change;
        let (values, contents) = match &state {
            WatchedState::Deleted => (None, None),
            WatchedState::Plain(values) => (Some(values.iter().map(Into::into).collect()), None),
            WatchedState::Typed(_) if stream.is_some() => (None, None),
            WatchedState::Typed(page) => (None, page.kind.map(|it| KeyPage::new(it, page, true))),
        };
        let merge_fault =
            merge_fault.map(|it| json!({ "function": it.function, "reason": it.reason }));
        let (key, deleted) = (key.as_ref().into(), state == WatchedState::Deleted);
        Self {
            key,
            deleted,
            delta: false,
            values,
            contents,
            items: Item::changed(&state),
            stream,
            partial,
            continued,
            merge_fault,
        }
    }
}

/// The `stream` member of an event, or `None` if its key is not a Redis stream.
#[doc(hidden)]
#[must_use]
pub fn stream_change(change: &KeyChange) -> Option<serde_json::Value> {
    let WatchedState::Typed(state) = &change.state else { return None };
    let entries = change.stream_entries()?.into_iter().map(|entry| {
        let fields = entry.fields.as_chunks().0.iter().map(|[name, value]| {
            json!({ "name": JsonBytes::from(&name[..]), "value": JsonBytes::from(&value[..]) })
        });
        let fields = Vec::from_iter(fields);
        json!({ "id": entry.id.to_string(), "origin": entry.origin, "fields": fields })
    });
    let (entries, expires) = (Vec::from_iter(entries), state.expires.map(|at| at.0));
    Some(json!({ "reset": change.is_reset(), "entries": entries, "expires": expires }))
}

async fn watch(State(desk): State<Desk>, call: Call) -> Response {
    let open = async { desk.front.watch(call.caller.clone(), call.context, request(&call)?).await };
    let response = match open.await {
        Ok(watch) => {
            let events = watch.into_stream().map(|event| Ok::<_, Infallible>(encode(event)));
            let headers = [
                (header::CONTENT_TYPE, EVENT_STREAM),
                // nginx would otherwise hold events back until its buffer is full.
                (header::HeaderName::from_static("x-accel-buffering"), "no"),
            ];
            (headers, Body::from_stream(events)).into_response()
        }
        Err(error) => Problem::from(&error).into_response(),
    };
    with_id(response, call.context.id)
}

fn request(call: &Call) -> Result<Watch, RequestError> {
    let key = call.key()?;
    let keys = match key.is_empty() {
        true => WatchedKeys::Prefix(call.own(&PREFIX)?.unwrap_or_default()),
        false => WatchedKeys::Key(key),
    };
    let mut watch = Watch::new(call.table()?, keys);
    // A browser reconnects with the original URL and the last id.
    watch.cursor = match call.headers.get(LAST_EVENT_ID.name).filter(|id| !id.is_empty()) {
        Some(id) => Some(parse_token(LAST_EVENT_ID.name, id.as_bytes())?),
        None => call.cursor()?,
    };
    watch.initial = call.own_parsed(&INITIAL)?.unwrap_or(false);
    watch.expiries = call.own_parsed(&EXPIRIES)?.unwrap_or(false);
    watch.deltas = call.own_parsed(&DELTAS)?.unwrap_or(false);
    watch.short_cursors = true;
    Ok(watch)
}

/// One event. Compact JSON has no line break, so no key or value can forge another event.
fn encode(event: Result<WatchEvent, RequestError>) -> String {
    match event {
        Ok(WatchEvent::Change(change)) => frame("change", &Change::from(change)),
        Ok(WatchEvent::Delta(change)) => frame("change", &Change { delta: true, ..change.into() }),
        Ok(WatchEvent::Checkpoint(checkpoint)) => {
            let data = json!({ "initial_done": checkpoint.initial_done });
            format!("id: {}\n{}", token(&checkpoint.cursor), frame("checkpoint", &data))
        }
        Ok(_) => ": heartbeat\n\n".to_owned(),
        // Browsers use the name `error` for a broken connection.
        Err(error) => frame("failure", &Problem::from(&error)),
    }
}

fn frame(name: &str, data: &impl Serialize) -> String {
    // These types have only string keys, so they always serialize.
    format!("event: {name}\ndata: {}\n\n", serde_json::to_string(data).unwrap_or_default())
}
