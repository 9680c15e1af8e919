//! Registers, flags, grow-only types and HyperLogLogs.

use axum::Json;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use meridian_crdt::typed::{Element, Kind, Operation};
use meridian_service::{KeyOutcome, KeyPart, Mistyped, Outcome, Request, RequestError, Step};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::read::{Counter, read_of, refuse};
use super::update::{CounterUpdate, Done, Update, Updated, each};
use super::{IN_FIELD, KeyContents};
use crate::rest::Desk;
use crate::rest::extract::{Call, Refusal};
use crate::rest::kv::answer;
use crate::rest::text::JsonBytes;

/// The response to a read of a type that fits in one page.
pub(super) trait Whole: Serialize + JsonSchema + 'static {
    const KIND: Kind;

    fn of(read: &KeyOutcome) -> Self;
}

pub(super) async fn read<W: Whole>(State(desk): State<Desk>, call: Call) -> Response {
    let part = KeyPart::Page { after: None, limit: desk.front.limits().data.page_rows };
    let request = call.own(&IN_FIELD).map_err(Refusal::from);
    let request = request.and_then(|field| read_of(&call, field, part)).map(Request::ReadKey);
    answer(&desk, &call, request, |outcome| {
        let Outcome::Key(read) = outcome else { return None };
        let is_other = read.kind.is_some_and(|kind| kind != W::KIND)
            || read.is_list()
            || read.is_stream()
            || read.bounded().is_some()
            || read.next.is_some();
        Some(if is_other {
            refuse(Mistyped::OtherKind)
        } else {
            Json(W::of(&read)).into_response()
        })
    })
    .await
}

/// A multi-value register.
#[derive(Serialize, JsonSchema)]
pub(super) struct Register {
    /// The concurrent values; none for a missing key.
    versions: Vec<JsonBytes>,
}

impl Whole for Register {
    const KIND: Kind = Kind::MvRegister;

    fn of(read: &KeyOutcome) -> Self {
        Self { versions: KeyContents::new(Self::KIND, read).versions.unwrap_or_default() }
    }
}

/// A flag. A missing key is off.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Flag {
    on: bool,
}

impl Whole for Flag {
    const KIND: Kind = Kind::Flag;

    fn of(read: &KeyOutcome) -> Self {
        Self { on: read.elements.iter().any(|it| it.element == Element::On) }
    }
}

/// A HyperLogLog.
#[derive(Serialize, JsonSchema)]
pub(super) struct Estimate {
    /// The approximate number of distinct items.
    estimate: u64,
}

impl Whole for Estimate {
    const KIND: Kind = Kind::HyperLogLog;

    fn of(read: &KeyOutcome) -> Self {
        Self { estimate: KeyContents::new(Self::KIND, read).estimate.unwrap_or(0) }
    }
}

/// The result of an update that has nothing to report.
#[derive(Serialize, JsonSchema)]
pub(super) struct Applied {}

impl Update for Flag {
    type Response = Applied;

    fn steps(self) -> Result<Vec<Step>, RequestError> {
        Ok(vec![Step::new(Operation::Switch(self.on))])
    }

    fn response(_done: Vec<Done>) -> Option<Applied> {
        Some(Applied {})
    }
}

/// Replaces the values that the leading replica has.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct RegisterUpdate {
    set: JsonBytes,
}

impl Update for RegisterUpdate {
    type Response = Applied;

    fn steps(self) -> Result<Vec<Step>, RequestError> {
        Ok(vec![Step::new(Operation::Assign(self.set.into_bytes("value")?))])
    }

    fn response(_done: Vec<Done>) -> Option<Applied> {
        Some(Applied {})
    }
}

/// The amount to add.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct GrowOnlyCounterUpdate {
    increment: u32,
}

impl Update for GrowOnlyCounterUpdate {
    type Response = Counter;

    fn steps(self) -> Result<Vec<Step>, RequestError> {
        Ok(vec![Step::new(Operation::Grow(self.increment))])
    }

    fn response(done: Vec<Done>) -> Option<Counter> {
        CounterUpdate::response(done)
    }
}

/// The members to add.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct GrowOnlySetUpdate {
    #[schemars(length(min = 1))]
    add: Vec<JsonBytes>,
}

impl Update for GrowOnlySetUpdate {
    type Response = Updated;

    fn steps(self) -> Result<Vec<Step>, RequestError> {
        each(self.add, |member| Step::new(Operation::InsertForGood(member)))
    }

    fn response(done: Vec<Done>) -> Option<Updated> {
        Some(Updated::new(Kind::GSet, done))
    }
}

/// The items to count.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct HyperLogLogUpdate {
    #[schemars(length(min = 1))]
    add: Vec<JsonBytes>,
}

impl Update for HyperLogLogUpdate {
    type Response = Applied;

    fn steps(self) -> Result<Vec<Step>, RequestError> {
        each(self.add, |item| Step::new(Operation::Observe(item)))
    }

    fn response(_done: Vec<Done>) -> Option<Applied> {
        Some(Applied {})
    }
}
