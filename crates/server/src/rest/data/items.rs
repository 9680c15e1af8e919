//! The items of a partition, in a table with sort keys.

use axum::body::Bytes as Body;
use meridian_crdt::typed::Element;
use meridian_service::{Expiry, RequestError, WatchedState};
use meridian_types::Millis;
use meridian_wire::client::DataOperation;
use meridian_wire::v1::{self, item_write::Action};
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize};

use super::{Endpoint, page, route, target, values, write_id};
use crate::rest::extract::{Call, Refusal, parse_ttl};
use crate::rest::kv::JsonValue;
use crate::rest::parameters::{CURSOR, LIMIT, MERGE_FAULT, PARTIAL_CONTEXT, Parameter};
use crate::rest::problem::invalid;
use crate::rest::route::Route;
use crate::rest::text::JsonBytes;
use crate::token::{parse_token, token};

const START: Parameter = Parameter::own::<String>("start", "The lowest sort key.");
const END: Parameter = Parameter::own::<String>("end", "The range ends before this sort key.");
const PREFIX: Parameter = Parameter::own::<String>("prefix", "Only sort keys with this prefix.");
const EQUALS: Parameter = Parameter::own::<String>("equals", "Only this sort key.");
const SORT_KEYS: Parameter = Parameter::own::<Vec<String>>("sort_key", "Only these sort keys.");
const COUNT: Parameter =
    Parameter::own::<bool>("count", "Return each page's count without its items.");
const REVERSE: Parameter = Parameter::own::<bool>("reverse", "Start at the highest sort key.");

pub(super) fn routes() -> Vec<Route> {
    const PATH: &str = "/v1/items/{keyspace}/{table}/{*key}";
    vec![
        route::<v1::ReadItemsRequest>(PATH, "ReadItems", "Reads a range of a partition's items.")
            .with(&[START, END, PREFIX, EQUALS, SORT_KEYS, COUNT, REVERSE, LIMIT, CURSOR])
            .returns_headers(&[MERGE_FAULT]),
        route::<v1::WriteItemsRequest>(
            PATH,
            "WriteItems",
            "Writes to a partition, all or nothing.",
        )
        .takes::<ItemBatch>()
        .returns_headers(&[PARTIAL_CONTEXT]),
    ]
}

/// Items in the order of their sort keys. Any page can be short or empty.
#[derive(Serialize, JsonSchema)]
pub(super) struct ItemPage {
    items: Vec<Item>,
    /// The number of items in this page, also if `count=true` leaves them out.
    count: u64,
    /// The cursor of the next page; null on the last page.
    next: Option<String>,
}

#[derive(Serialize, JsonSchema)]
pub(in crate::rest) struct Item {
    sort_key: JsonBytes,
    /// One value, or several siblings.
    values: Vec<JsonValue>,
    /// Changes whenever the values do.
    version: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    context: Option<String>,
}

impl Item {
    /// The changed items in an event of a watch, or `None` if its table has no sort keys.
    pub(in crate::rest) fn changed(state: &WatchedState) -> Option<Vec<Self>> {
        let WatchedState::Typed(state) = state else { return None };
        let (None, Element::Value(encoded)) = (state.kind, &state.elements.first()?.element) else {
            return None;
        };
        let page = v1::ReadItemsRequest::decode_response(encoded.clone()).ok()?;
        Some(v1::ReadItemsRequest::reply(page).items)
    }
}

impl Endpoint for v1::ReadItemsRequest {
    type Reply = ItemPage;

    fn parse(call: &Call, _: &Body) -> Result<Self, Refusal> {
        let (mut request, mut range) = (Self::default(), v1::SortKeyRange::default());
        range.start = call.own(&START)?.unwrap_or_default();
        range.prefix = call.own(&PREFIX)?.unwrap_or_default();
        (range.end, range.equals) = (call.own(&END)?, call.own(&EQUALS)?);
        (request.table, request.consistency) = target(call)?;
        (request.limit, request.cursor) = page(call)?;
        (request.partition, request.range) = (call.key()?, Some(range));
        request.reverse = call.own_parsed(&REVERSE)?.unwrap_or(false);
        request.sort_keys = call.own_all(&SORT_KEYS);
        request.count_only = call.own_parsed(&COUNT)?.unwrap_or(false);
        request.with_context = true;
        Ok(request)
    }

    fn reply(page: v1::ReadItemsResponse) -> ItemPage {
        let count = page.count + page.items.len() as u64;
        let items = page.items.into_iter().map(|item| Item {
            sort_key: item.sort_key[..].into(),
            values: values(item.values),
            version: item.version,
            context: item.context.as_deref().map(token),
        });
        ItemPage { items: items.collect(), count, next: page.next.as_deref().map(token) }
    }
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct ItemBatch {
    /// All conditions are checked first. The writes are then applied in order.
    writes: Vec<ItemWrite>,
}

/// One of `put`, `delete`, `touch` and `delete_range`. Without any, it only checks its conditions.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ItemWrite {
    /// Required, except with `delete_range`.
    sort_key: Option<JsonBytes>,
    /// The new value.
    #[serde(default, deserialize_with = "not_null", skip_serializing_if = "Option::is_none")]
    #[schemars(with = "JsonBytes")]
    put: Option<JsonBytes>,
    delete: Option<bool>,
    /// Changes only the item's expiry. Without one, it removes the TTL.
    touch: Option<bool>,
    /// It takes no other property.
    delete_range: Option<SortKeyRange>,
    /// The time to live of a put or touch: a duration such as `7d`, `never` or `keep`.
    ttl: Option<String>,
    /// The same in milliseconds.
    ttl_ms: Option<u64>,
    /// The expiry of a put or touch in Unix milliseconds.
    expires: Option<u64>,
    /// The context of a read of this item. The write replaces the values of that read.
    context: Option<String>,
    condition: Option<ItemCondition>,
    /// The item must still have this version, which the write then replaces.
    if_version: Option<String>,
}

/// A null value deletes in other batches, so it must not pass for a mere check here.
pub(super) fn not_null<'de, D: Deserializer<'de>>(input: D) -> Result<Option<JsonBytes>, D::Error> {
    JsonBytes::deserialize(input).map(Some)
}

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
enum ItemCondition {
    Absent,
    Present,
}

/// The sort keys that meet all properties. Without any, it is the whole partition.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct SortKeyRange {
    /// The lowest sort key.
    start: Option<JsonBytes>,
    /// The range ends before this sort key.
    end: Option<JsonBytes>,
    prefix: Option<JsonBytes>,
    /// The delete fails if this text or tuple has the wrong type for the partition's sort keys. It
    /// selects nothing. Default: `start`, if that is a string.
    typed_start: Option<JsonBytes>,
    /// The same for `end`.
    typed_end: Option<JsonBytes>,
}

impl SortKeyRange {
    fn into_message(self) -> Result<v1::SortKeyRange, RequestError> {
        let bytes = |it: Option<JsonBytes>| it.map(|it| it.into_bytes("delete_range")).transpose();
        let text =
            |it: &Option<JsonBytes>| it.clone().filter(|it| matches!(it, JsonBytes::Text(_)));
        Ok(v1::SortKeyRange {
            typed_start: bytes(self.typed_start.or(text(&self.start)))?.unwrap_or_default(),
            typed_end: bytes(self.typed_end.or(text(&self.end)))?.unwrap_or_default(),
            start: bytes(self.start)?.unwrap_or_default(),
            end: bytes(self.end)?,
            prefix: bytes(self.prefix)?.unwrap_or_default(),
            equals: None,
        })
    }
}

/// Converts the properties `ttl`, `ttl_ms` and `expires` of an element of the array `what`.
pub(super) fn expiry(
    what: &'static str,
    properties: (Option<String>, Option<u64>, Option<u64>),
    now: Millis,
) -> Result<Option<v1::Expiry>, RequestError> {
    match properties {
        (None, None, None) => Ok(None),
        (Some(text), None, None) => Ok(Some(parse_ttl(&text, now)?.into())),
        (None, Some(millis), None) => Ok(Some(Expiry::At(now.plus(millis)).into())),
        (None, None, Some(at)) => Ok(Some(Expiry::At(Millis(at)).into())),
        _ => Err(invalid(what, "each takes only one of `ttl`, `ttl_ms` and `expires`".to_owned())),
    }
}

impl ItemWrite {
    pub(super) fn into_message(self, now: Millis) -> Result<v1::ItemWrite, RequestError> {
        let refuse = |why: &str| Err(invalid("writes", why.to_owned()));
        let mut write = v1::ItemWrite::default();
        match (self.sort_key, &self.delete_range) {
            (Some(sort_key), None) => write.sort_key = sort_key.into_bytes("sort_key")?,
            (None, Some(_)) => {}
            _ => return refuse("each needs either `sort_key` or `delete_range`"),
        }
        let [delete, touch] = [self.delete, self.touch].map(Option::unwrap_or_default);
        write.action = match (self.put, delete, touch, self.delete_range) {
            (None, false, false, None) => None,
            (Some(value), false, false, None) => Some(Action::Put(value.into_bytes("put")?)),
            (None, true, false, None) => Some(Action::Delete(true)),
            (None, false, true, None) => Some(Action::Touch(true)),
            (None, false, false, Some(range)) => Some(Action::DeleteRange(range.into_message()?)),
            _ => {
                return refuse(
                    "each takes only one of `put`, `delete`, `touch` and `delete_range`",
                );
            }
        };
        write.expiry = expiry("writes", (self.ttl, self.ttl_ms, self.expires), now)?;
        write.context = self.context.map(|it| parse_token("context", it.as_bytes())).transpose()?;
        write.set_condition(match self.condition {
            None => v1::Condition::None,
            Some(ItemCondition::Absent) => v1::Condition::Absent,
            Some(ItemCondition::Present) => v1::Condition::Present,
        });
        write.if_version = self.if_version;
        Ok(write)
    }
}

#[derive(Serialize, JsonSchema)]
pub(super) struct ItemsWritten {
    /// False if a condition did not hold. Nothing was written then.
    applied: bool,
    /// The positions in `writes` of the conditions that did not hold.
    failed: Vec<u32>,
}

impl Endpoint for v1::WriteItemsRequest {
    type Reply = ItemsWritten;

    fn parse(call: &Call, body: &Body) -> Result<Self, Refusal> {
        let writes = call.json::<ItemBatch>(body)?.writes.into_iter();
        let mut request = Self::default();
        (request.table, request.consistency) = target(call)?;
        (request.partition, request.write_id) = (call.key()?, write_id(call)?);
        request.writes = writes.map(|it| it.into_message(call.now)).collect::<Result<_, _>>()?;
        Ok(request)
    }

    fn reply(done: v1::WriteItemsResponse) -> ItemsWritten {
        ItemsWritten { applied: done.applied, failed: done.failed }
    }

    fn is_refused(reply: &ItemsWritten) -> bool {
        !reply.applied
    }
}
