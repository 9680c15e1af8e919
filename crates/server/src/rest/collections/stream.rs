//! Reads Redis streams.

use axum::Json;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use meridian_crdt::typed::stream::Entry;
use schemars::JsonSchema;
use serde::Serialize;

use super::read::page_reader;
use super::{FIRST_ID, LAST_ID};
use crate::rest::Desk;
use crate::rest::extract::{Call, Refusal};
use crate::rest::kv::{with_id, with_session};
use crate::rest::text::JsonBytes;
use crate::streams::parse_ids;
use crate::token::token;

/// An entry of a stream.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct StreamEntry {
    id: String,
    /// In the order in which they were added. A name can repeat.
    fields: Vec<StreamField>,
}

/// A field of a stream's entry.
#[derive(Debug, Serialize, JsonSchema)]
struct StreamField {
    name: JsonBytes,
    value: JsonBytes,
}

impl From<Entry> for StreamEntry {
    fn from(entry: Entry) -> Self {
        let pairs = entry.fields.as_chunks().0.iter();
        let fields = pairs
            .map(|[name, value]| StreamField { name: name[..].into(), value: value[..].into() });
        Self { id: entry.id.to_string(), fields: fields.collect() }
    }
}

/// One page of a stream. A missing key has no entries.
#[derive(Serialize, JsonSchema)]
pub(super) struct StreamPage {
    /// In the order of their IDs.
    entries: Vec<StreamEntry>,
    /// The cursor of the next page; null on the last page.
    next: Option<String>,
}

pub(super) async fn read(State(desk): State<Desk>, call: Call) -> Response {
    with_id(range(&desk, &call).await.into_response(), call.context.id)
}

async fn range(desk: &Desk, call: &Call) -> Result<Response, Refusal> {
    let [start, end] = [FIRST_ID, LAST_ID].map(|it| call.own_parsed::<String>(&it));
    let ids = parse_ids(start?.as_deref(), end?.as_deref())?;
    let limit = call.query.limit.unwrap_or(desk.front.limits().default_page_rows);
    let mut session = call.session.clone();
    let mut reader = page_reader(desk, call, call.key()?, &mut session)?;
    let (entries, next) = reader.entries(ids, call.cursor()?, limit).await?;
    let entries = entries.into_iter().map(Into::into).collect();
    let page = Json(StreamPage { entries, next: next.as_deref().map(token) });
    Ok(with_session(page.into_response(), session.and_then(|mut it| it.pop())))
}
