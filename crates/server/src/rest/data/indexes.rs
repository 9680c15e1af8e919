//! Queries of secondary indexes.

use axum::body::Bytes as Body;
use meridian_wire::v1;
use schemars::JsonSchema;
use serde::Serialize;

use super::{Endpoint, page, route, target, values};
use crate::rest::extract::{Call, Refusal};
use crate::rest::kv::JsonValue;
use crate::rest::parameters::{CURSOR, LIMIT, MERGE_FAULT, Parameter};
use crate::rest::route::Route;
use crate::rest::text::JsonBytes;
use crate::token::token;

const BOUNDS: [Parameter; 5] = [
    Parameter::own::<String>("eq", "Equal to this JSON text, such as `\"ann\"` or `42`."),
    Parameter::own::<String>("gt", "Greater than this JSON text."),
    Parameter::own::<String>("gte", "At least this JSON text."),
    Parameter::own::<String>("lt", "Less than this JSON text."),
    Parameter::own::<String>("lte", "At most this JSON text."),
];

pub(super) fn routes() -> Vec<Route> {
    const PATH: &str = "/v1/indexes/{keyspace}/{table}/{index}";
    vec![
        route::<v1::QueryIndexRequest>(PATH, "QueryIndex", "Finds the keys whose field matches.")
            .with(&BOUNDS)
            .with(&[LIMIT, CURSOR])
            .returns_headers(&[MERGE_FAULT]),
    ]
}

/// Keys whose field matches. Any page can be short or empty.
#[derive(Serialize, JsonSchema)]
pub(super) struct IndexPage {
    matches: Vec<IndexMatch>,
    /// The cursor of the next page; null on the last page.
    next: Option<String>,
}

#[derive(Serialize, JsonSchema)]
struct IndexMatch {
    /// The key, or the partition key of an item.
    key: JsonBytes,
    /// Only for an item.
    #[serde(skip_serializing_if = "Option::is_none")]
    sort_key: Option<JsonBytes>,
    /// Only for an item.
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<String>,
    /// One value, or several siblings.
    values: Vec<JsonValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    context: Option<String>,
}

impl Endpoint for v1::QueryIndexRequest {
    type Reply = IndexPage;

    fn parse(call: &Call, _: &Body) -> Result<Self, Refusal> {
        let mut request = Self::default();
        (request.table, request.consistency) = target(call)?;
        (request.limit, request.cursor) = page(call)?;
        (request.index, request.with_context) = (call.last_part().to_owned(), true);
        let [eq, gt, gte, lt, lte] = BOUNDS.map(|it| call.own_parsed::<String>(&it));
        (request.eq, request.gt, request.gte) = (eq?, gt?, gte?);
        (request.lt, request.lte) = (lt?, lte?);
        Ok(request)
    }

    fn reply(page: v1::QueryIndexResponse) -> IndexPage {
        let matches = page.matches.into_iter().map(|found| IndexMatch {
            key: found.key[..].into(),
            sort_key: found.sort_key.as_deref().map(Into::into),
            version: found.sort_key.map(|_| found.version),
            values: values(found.values),
            context: found.context.as_deref().map(token),
        });
        IndexPage { matches: matches.collect(), next: page.next.as_deref().map(token) }
    }
}
