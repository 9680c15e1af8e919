//! Bounded counters.

use std::collections::BTreeMap;

use axum::body::Bytes as Body;
use meridian_wire::v1;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Endpoint, route, target, write_id};
use crate::rest::extract::{Call, Refusal};
use crate::rest::route::Route;

pub(super) fn routes() -> Vec<Route> {
    const PATH: &str = "/v1/bounded-counters/{keyspace}/{table}/{*key}";
    let adds = "Adds to a bounded counter or takes from it.";
    vec![
        route::<v1::GetBoundedRequest>(PATH, "GetBoundedCounter", "Reads a bounded counter."),
        route::<v1::AddBoundedRequest>(PATH, "AddBoundedCounter", adds).takes::<BoundedUpdate>(),
    ]
}

#[derive(Serialize, JsonSchema)]
struct State {
    exists: bool,
    /// The value, as this datacenter knows it.
    value: i64,
    bound: i64,
    /// How much this datacenter can take without the others.
    available: u64,
}

impl From<&v1::BoundedResponse> for State {
    fn from(it: &v1::BoundedResponse) -> Self {
        Self { exists: it.exists, value: it.value, bound: it.bound, available: it.available }
    }
}

#[derive(Serialize, JsonSchema)]
pub(super) struct BoundedCounter {
    #[serde(flatten)]
    state: State,
    /// How much each datacenter can take, by name.
    shares: BTreeMap<String, u64>,
}

impl Endpoint for v1::GetBoundedRequest {
    type Reply = BoundedCounter;

    fn parse(call: &Call, _: &Body) -> Result<Self, Refusal> {
        let mut request = Self::default();
        (request.table, request.consistency) = target(call)?;
        request.key = call.key()?;
        Ok(request)
    }

    fn reply(counter: v1::BoundedResponse) -> BoundedCounter {
        BoundedCounter { state: (&counter).into(), shares: counter.shares }
    }
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct BoundedUpdate {
    /// A negative amount decrements. Any other creates a missing counter, which starts at its bound.
    amount: i64,
    /// The bound of a new counter, 0 by default. If it is given, an existing counter must have it.
    bound: Option<i64>,
    /// Refuses a decrement at once if this datacenter's share is too small, without waiting for more.
    local: Option<bool>,
}

/// With `none_left_here`, other datacenters hold the rest, and a later attempt can succeed.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub(super) enum BoundedRefusal {
    SoldOut,
    NoneLeftHere,
}

impl BoundedRefusal {
    pub(super) fn of(field: i32) -> Option<Self> {
        match field.try_into() {
            Ok(v1::BoundedRefusal::None) => None,
            Ok(v1::BoundedRefusal::SoldOut) => Some(Self::SoldOut),
            _ => Some(Self::NoneLeftHere),
        }
    }
}

#[derive(Serialize, JsonSchema)]
pub(super) struct BoundedResult {
    /// False if a decrement was refused.
    applied: bool,
    refusal: Option<BoundedRefusal>,
    #[serde(flatten)]
    state: State,
}

impl Endpoint for v1::AddBoundedRequest {
    type Reply = BoundedResult;

    fn parse(call: &Call, body: &Body) -> Result<Self, Refusal> {
        let (update, mut request) = (call.json::<BoundedUpdate>(body)?, Self::default());
        (request.table, request.consistency) = target(call)?;
        (request.key, request.write_id) = (call.key()?, write_id(call)?);
        (request.amount, request.bound) = (update.amount, update.bound);
        request.local = update.local.unwrap_or_default();
        Ok(request)
    }

    fn reply(done: v1::BoundedResponse) -> BoundedResult {
        let refusal = BoundedRefusal::of(done.refusal);
        BoundedResult { applied: refusal.is_none(), refusal, state: (&done).into() }
    }

    fn is_refused(reply: &BoundedResult) -> bool {
        !reply.applied
    }
}
