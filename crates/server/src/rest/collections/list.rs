//! Lists. A read or an update is one list command.

use axum::Json;
use axum::body::Bytes as Body;
use axum::extract::State;
use axum::extract::rejection::BytesRejection;
use axum::response::{IntoResponse, Response};
use meridian_crdt::typed::list::Side;
use meridian_service::{ListCommand, ListOperation, ListOutcome, RequestError};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{START, STOP};
use crate::rest::Desk;
use crate::rest::extract::{Call, Refusal};
use crate::rest::kv::{with_id, with_session};
use crate::rest::problem::invalid;
use crate::rest::text::JsonBytes;

/// An end of a list, or a side of an element.
#[derive(Clone, Copy, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub(super) enum ListSide {
    Left,
    Right,
}

impl From<ListSide> for Side {
    fn from(side: ListSide) -> Self {
        match side {
            ListSide::Left => Self::Left,
            ListSide::Right => Self::Right,
        }
    }
}

/// One operation. An index counts from 0 at the left, or from -1 at the right.
#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(super) enum ListUpdate {
    /// Adds each value in turn to one end; by default the right one.
    Push { values: Vec<JsonBytes>, side: Option<ListSide> },
    /// Removes and returns elements; by default one, from the left.
    Pop { count: Option<u64>, side: Option<ListSide> },
    /// Moves one element to another list of the table; by default from the left to the right.
    Move { destination: JsonBytes, from: Option<ListSide>, to: Option<ListSide> },
    /// Replaces the element at an index, if there is one.
    Set { index: i64, value: JsonBytes },
    /// Adds a value beside the first element that equals the pivot; by default to its right.
    Insert { pivot: JsonBytes, value: JsonBytes, side: Option<ListSide> },
    /// Removes the elements that equal a value; by default all, starting at the left.
    Remove { value: JsonBytes, count: Option<u64>, from: Option<ListSide> },
    /// Keeps only the elements from `start` to `stop`, inclusive.
    Trim { start: i64, stop: i64 },
}

impl ListUpdate {
    fn operation(self) -> Result<ListOperation, RequestError> {
        let left = |side: Option<ListSide>| side.map_or(Side::Left, Side::from);
        let right = |side: Option<ListSide>| side.map_or(Side::Right, Side::from);
        let bytes = |value: JsonBytes| value.into_bytes("value");
        Ok(match self {
            Self::Push { values, side } => {
                let values = values.into_iter().map(bytes).collect::<Result<_, _>>()?;
                ListOperation::Push { side: right(side), values, only_existing: false }
            }
            Self::Pop { count, side } => {
                ListOperation::Pop { side: left(side), count: count.unwrap_or(1) }
            }
            Self::Move { destination, from, to } => {
                let destination = destination.into_bytes("destination")?;
                ListOperation::Move { from: left(from), destination, to: right(to) }
            }
            Self::Set { index, value } => ListOperation::Set { index, value: bytes(value)? },
            Self::Insert { pivot, value, side } => {
                let (pivot, value) = (pivot.into_bytes("pivot")?, bytes(value)?);
                ListOperation::Insert { side: right(side), pivot, value }
            }
            Self::Remove { count: Some(0), .. } => {
                return Err(invalid("count", "must be at least 1; omit it for all".to_owned()));
            }
            Self::Remove { value, count, from } => {
                let (value, count) = (bytes(value)?, count.unwrap_or(0));
                ListOperation::Remove { value, from: left(from), count }
            }
            Self::Trim { start, stop } => ListOperation::Trim { start, stop },
        })
    }
}

/// The result of a read or an update. A missing key is an empty list.
#[derive(Serialize, JsonSchema)]
pub(super) struct ListResult {
    /// The list's length afterwards.
    length: u64,
    /// The number of elements that were added, replaced or removed. Only updates return it.
    #[serde(skip_serializing_if = "Option::is_none")]
    changed: Option<u64>,
    /// The elements that were read, popped or moved.
    values: Vec<JsonBytes>,
}

pub(super) async fn read(State(desk): State<Desk>, call: Call) -> Response {
    respond(&call, run(&desk, &call, range(&desk, &call)).await)
}

/// Without `stop`, a read from the left returns one page.
fn range(desk: &Desk, call: &Call) -> Result<ListOperation, Refusal> {
    let start: i64 = call.own_parsed(&START)?.unwrap_or(0);
    let page = i64::try_from(desk.front.limits().default_page_rows).unwrap_or(i64::MAX);
    let end_of_page = if start < 0 { -1 } else { start.saturating_add(page - 1) };
    Ok(ListOperation::Range { start, stop: call.own_parsed(&STOP)?.unwrap_or(end_of_page) })
}

pub(super) async fn update(
    State(desk): State<Desk>,
    call: Call,
    body: Result<Body, BytesRejection>,
) -> Response {
    let operation = body
        .map_err(Refusal::from)
        .and_then(|body| Ok(call.json::<ListUpdate>(&body)?.operation()?));
    respond(&call, run(&desk, &call, operation).await)
}

async fn run(
    desk: &Desk,
    call: &Call,
    operation: Result<ListOperation, Refusal>,
) -> Result<Response, Refusal> {
    let mut command = ListCommand::new(call.key()?, operation?);
    let writes = command.operation.writes();
    command.expiry = call.expiry()?;
    let mut transaction = command.into_transaction(call.table()?, call.consistency);
    (transaction.write_id, transaction.session) = (call.write_id()?, call.session.clone());
    let done = desk.front.transact_to_the_end(call.caller.clone(), call.context, transaction);
    let mut done = done.await?;
    let token = done.session.take();
    let ListOutcome { length, changed, values, .. } = done.try_into()?;
    let values = values.iter().map(|value| JsonBytes::from(value.as_ref())).collect();
    let body = ListResult { length, changed: writes.then_some(changed), values };
    Ok(with_session(Json(body).into_response(), token))
}

fn respond(call: &Call, result: Result<Response, Refusal>) -> Response {
    with_id(result.unwrap_or_else(Refusal::into_response), call.context.id)
}
