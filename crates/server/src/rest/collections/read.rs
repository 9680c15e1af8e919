//! Reads of typed keys.

use std::ops::Bound;

use axum::Json;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures::stream::{self, StreamExt, TryStreamExt};
use meridian_crdt::typed::{Element, Kind, Selection, Span};
use meridian_service::{KeyOutcome, KeyPart, Mistyped, Outcome, ReadKey, Request, RequestError};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::value::RawValue;

use super::score_cursor::{ScoreCursor, turn_page};
use super::{COUNT, FIELDS, IN_FIELD, KeyContents, MAX, MEMBERS, MIN, OFFSET, REVERSE};
use crate::front::LaterPage;
use crate::rest::Desk;
use crate::rest::extract::{Call, Refusal};
use crate::rest::kv::{answer, with_id, with_session};
use crate::rest::problem::{Problem, invalid};
use crate::streams::{PageReader, is_among_entries, next_shown};
use crate::token::token;

/// The most elements that a scan shows of one collection.
const PREVIEW_ELEMENTS: usize = 100;
/// The size of the elements that one page of a scan shows, shared equally by its collections.
const PREVIEW_BYTES: usize = 16 << 20;
const PREVIEWS_AT_ONCE: usize = 8;

/// A counter.
#[derive(Serialize, JsonSchema)]
pub(super) struct Counter {
    /// The exact number, which can have more digits than a double. A missing counter is 0.
    #[schemars(with = "f64")]
    pub(super) value: Box<RawValue>,
    /// The key's expiry in Unix milliseconds. Only reads return it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) expires: Option<u64>,
}

/// The JSON number with the digits of a counter; `None` if the element is not a number.
pub(super) fn number(element: &Element) -> Option<Box<RawValue>> {
    let Element::Value(text) = element else { return None };
    let is_number = text.trim_ascii() == text.as_ref()
        && text.first().is_some_and(|first| *first == b'-' || first.is_ascii_digit());
    is_number.then(|| serde_json::from_slice(text).ok()).flatten()
}

/// One page of a key. A missing key is an empty collection.
#[derive(Serialize, JsonSchema)]
pub(in crate::rest) struct KeyPage {
    #[serde(flatten)]
    contents: KeyContents,
    /// The key's expiry in Unix milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    expires: Option<u64>,
    /// The cursor of the next page; null on the last page.
    next: Option<String>,
}

impl KeyPage {
    pub(in crate::rest) fn new(kind: Kind, read: &KeyOutcome, is_first: bool) -> Self {
        let contents = match is_first {
            true => KeyContents::new(kind, read),
            false => KeyContents::of(kind, &read.elements),
        };
        Self {
            contents,
            expires: read.expires.map(|at| at.0),
            next: next_shown(read).map(|next| token(next)),
        }
    }

    /// A page of a key of any type. One without rows has only its cursor to tell a stream by.
    pub(in crate::rest) fn after(cursor: Option<&Bytes>, kind: Kind, read: &KeyOutcome) -> Self {
        if !cursor.is_some_and(is_among_entries) {
            return Self::new(kind, read, cursor.is_none());
        }
        Self {
            contents: KeyContents::of_stream(&read.elements),
            expires: read.expires.map(|at| at.0),
            next: read.next.as_ref().filter(|it| is_among_entries(it)).map(|next| token(next)),
        }
    }
}

/// A page, or with `count=true` the number of elements.
#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
#[schemars(rename = "PageOrCount")]
pub(super) enum Read {
    Page(Box<KeyPage>),
    Count { count: u64 },
}

pub(super) fn read_of(
    call: &Call,
    field: Option<Bytes>,
    part: KeyPart,
) -> Result<ReadKey, Refusal> {
    Ok(ReadKey {
        table: call.table()?,
        key: call.key()?,
        field,
        part,
        consistency: call.consistency,
    })
}

pub(super) fn refuse(why: Mistyped) -> Response {
    Problem::from(&RequestError::from(why)).into_response()
}

pub(super) async fn counter(State(desk): State<Desk>, call: Call) -> Response {
    let part = KeyPart::Page { after: None, limit: 1 };
    let request = call.own(&IN_FIELD).map_err(Refusal::from);
    let request = request.and_then(|field| read_of(&call, field, part)).map(Request::ReadKey);
    answer(&desk, &call, request, |outcome| {
        let Outcome::Key(read) = outcome else { return None };
        let value = match (read.kind, read.elements.first()) {
            (Some(Kind::Value | Kind::GCounter), Some(first)) => number(&first.element),
            // Only a collection has enough tombstones to fill a page.
            (None, _) if read.next.is_none() => number(&Element::Value("0".into())),
            _ => return Some(refuse(Mistyped::OtherKind)),
        };
        let Some(value) = value else { return Some(refuse(Mistyped::NotANumber)) };
        Some(Json(Counter { value, expires: read.expires.map(|at| at.0) }).into_response())
    })
    .await
}

pub(super) async fn collection(State(desk): State<Desk>, mut call: Call, kind: Kind) -> Response {
    let plan = plan(&desk, &call, kind);
    let (counts, selection) = match &plan {
        Ok((ReadKey { part: KeyPart::Selected(_, it), .. }, counts)) => (*counts, Some(it.clone())),
        Ok((_, counts)) => (*counts, None),
        Err(_) => (false, None),
    };
    let cursor = call.cursor().ok().flatten();
    // The service does not see the cursor of a sorted set.
    let later = cursor.as_ref().filter(|_| selection.is_some() && !counts);
    if let Some(empty) =
        defer(&desk, &mut call, later, |page| KeyPage::new(kind, page, false)).await
    {
        return empty;
    }
    let after = cursor.and_then(ScoreCursor::decode);
    answer(&desk, &call, plan.map(|(read, _)| Request::ReadKey(read)), |outcome| {
        let Outcome::Key(mut read) = outcome else { return None };
        if read.kind.is_some_and(|found| found != kind) {
            return Some(refuse(Mistyped::OtherKind));
        }
        if let Some(selection) = &selection {
            turn_page(&mut read, selection, after.as_ref());
        }
        let body = match counts {
            true => Read::Count { count: read.count },
            false => Read::Page(Box::new(KeyPage::new(kind, &read, false))),
        };
        Some(Json(body).into_response())
    })
    .await
}

/// Waits for the rate limit before a page whose cursor the service does not see in time. Returns
/// the response if the page stays empty.
pub(in crate::rest) async fn defer<B: Serialize>(
    desk: &Desk,
    call: &mut Call,
    cursor: Option<&Bytes>,
    body: impl FnOnce(&KeyOutcome) -> B,
) -> Option<Response> {
    let (cursor, table) = (cursor?, &call.table().ok()?);
    let page = LaterPage { caller: &call.caller, table, cursor, session: call.session.as_deref() };
    let empty = page.defer(&desk.front, &mut call.context).await?;
    let response = Json(body(&empty.of_key())).into_response();
    Some(with_id(with_session(response, empty.session), call.context.id))
}

/// The read that a query asks for, and whether it only counts.
fn plan(desk: &Desk, call: &Call, kind: Kind) -> Result<(ReadKey, bool), Refusal> {
    let (field, names) = match kind {
        Kind::Map => (None, call.own_all(&FIELDS)),
        _ => (call.own(&IN_FIELD)?, call.own_all(&MEMBERS)),
    };
    let counts = call.own_parsed(&COUNT)?.unwrap_or(false);
    let after = call.cursor()?.filter(|_| !counts);
    let limit = call.query.limit.unwrap_or(desk.front.limits().default_page_rows);
    let has_range = [MIN, MAX, REVERSE, OFFSET].iter().any(|it| !call.own_all(it).is_empty());
    let is_paged = after.is_some() || call.query.limit.is_some();
    let part = if !names.is_empty() {
        if counts || has_range || is_paged {
            let why = "a read by name takes no count, limit, cursor or range";
            return Err(invalid("query", why.to_owned()).into());
        }
        KeyPart::Members(kind, names)
    } else if kind == Kind::SortedSet && (has_range || field.is_none()) {
        if limit == 0 {
            return Err(invalid("limit", "must be at least 1".to_owned()).into());
        }
        KeyPart::Selected(kind, selection(call, after, if counts { 0 } else { limit as u64 })?)
    } else if counts {
        KeyPart::Count
    } else {
        KeyPart::Page { after, limit }
    };
    Ok((read_of(call, field, part)?, counts))
}

/// A range of a sorted set.
fn selection(call: &Call, cursor: Option<Bytes>, count: u64) -> Result<Selection, RequestError> {
    let bound = |parameter| match call.own_parsed::<f64>(parameter)? {
        Some(score) if score.is_nan() => Err(invalid("query", "a score cannot be NaN".to_owned())),
        score => Ok(score.map_or(Bound::Unbounded, Bound::Included)),
    };
    let span = match (bound(&MIN)?, bound(&MAX)?) {
        (Bound::Unbounded, Bound::Unbounded) => Span::All,
        (min, max) => Span::Scores(min, max),
    };
    let (reversed, skip) =
        (call.own_parsed(&REVERSE)?.unwrap_or(false), call.own_parsed(&OFFSET)?.unwrap_or(0));
    let first = Selection { span, reversed, skip, count };
    let Some(cursor) = cursor else { return Ok(first) };
    let after = ScoreCursor::decode(cursor).map(|after| after.narrow(first));
    after.ok_or_else(|| invalid("cursor", "not from this sorted set".to_owned()))
}

pub(super) fn page_reader<'a>(
    desk: &'a Desk,
    call: &Call,
    key: Bytes,
    session: &'a mut Option<Vec<Bytes>>,
) -> Result<PageReader<'a>, Refusal> {
    let (table, consistency) = (call.table()?, call.consistency);
    let key = ReadKey { table, key, field: None, part: KeyPart::Kind, consistency };
    let (caller, context) = (call.caller.clone(), call.context);
    Ok(PageReader { front: &desk.front, caller, context, key, session })
}

/// See [`PageReader::page`].
pub(in crate::rest) async fn first_page(
    desk: &Desk,
    call: &Call,
    key: Bytes,
    (after, limit): (Option<Bytes>, usize),
    session: &mut Option<Vec<Bytes>>,
) -> Result<KeyOutcome, Refusal> {
    Ok(page_reader(desk, call, key, session)?.page(after, limit).await?)
}

/// The first elements of a collection in a scan.
#[derive(Serialize, JsonSchema)]
pub(in crate::rest) struct Preview {
    #[serde(flatten)]
    contents: KeyContents,
    /// The key's expiry in Unix milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    expires: Option<u64>,
    /// Whether the key may have more elements.
    truncated: bool,
}

impl Preview {
    fn new(mut read: KeyOutcome, mut bytes: usize) -> Option<Self> {
        let fit = read.elements.iter().take_while(|element| {
            bytes
                .checked_sub(element.bytes() + size_of::<KeyContents>())
                .map(|it| bytes = it)
                .is_some()
        });
        let (fit, kind) = (fit.count(), read.kind?);
        let truncated = next_shown(&read).is_some() || fit < read.elements.len();
        let contents = match truncated {
            true => KeyContents::first(kind, &read.elements, fit),
            false => KeyContents::new(kind, &read),
        };
        Some(Self { contents, expires: read.expires.take().map(|at| at.0), truncated })
    }
}

/// Reads the beginning of each key; `None` for one that was deleted since the scan.
pub(in crate::rest) async fn previews(
    desk: &Desk,
    call: &Call,
    keys: Vec<Bytes>,
    session: &mut Option<Vec<Bytes>>,
) -> Result<Vec<Option<Preview>>, Refusal> {
    let bytes = PREVIEW_BYTES / keys.len().max(1);
    let page = || (None, PREVIEW_ELEMENTS.min(desk.front.limits().data.page_rows));
    if session.is_none() {
        let read = |key| async move {
            Ok(Preview::new(first_page(desk, call, key, page(), &mut None).await?, bytes))
        };
        return stream::iter(keys).map(read).buffered(PREVIEWS_AT_ONCE).try_collect().await;
    }
    // Each read needs the token of the one before it.
    let mut previews = Vec::new();
    for key in keys {
        previews.push(Preview::new(first_page(desk, call, key, page(), session).await?, bytes));
    }
    Ok(previews)
}
