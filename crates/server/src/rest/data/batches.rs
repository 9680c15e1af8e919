//! Atomic batches over keys, items and bounded counters.

use axum::body::Bytes as Body;
use meridian_service::RequestError;
use meridian_types::Millis;
use meridian_wire::client::consistency;
use meridian_wire::v1::{self, batch_step::Action};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::bounded::BoundedRefusal;
use super::items::{ItemWrite, expiry, not_null};
use super::{Endpoint, route, write_id};
use crate::rest::extract::{Call, Refusal};
use crate::rest::parameters::PARTIAL_CONTEXT;
use crate::rest::problem::invalid;
use crate::rest::route::Route;
use crate::rest::text::JsonBytes;
use crate::token::parse_token;

pub(super) fn routes() -> Vec<Route> {
    let summary = "Writes keys, items and bounded counters of one keyspace, all or nothing.";
    vec![
        route::<v1::CommitBatchRequest>("/v1/batches", "CommitBatch", summary)
            .takes::<AtomicBatch>()
            .returns_headers(&[PARTIAL_CONTEXT]),
    ]
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct AtomicBatch {
    steps: Vec<BatchStep>,
    /// Refuses a decrement at once if this datacenter's share is too small, without waiting for more.
    local: Option<bool>,
}

/// One of `put`, `delete`, `item` and `add`.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct BatchStep {
    /// `keyspace.table`.
    table: String,
    /// A key, or the partition key of an item.
    key: JsonBytes,
    /// The key's new value.
    #[serde(default, deserialize_with = "not_null", skip_serializing_if = "Option::is_none")]
    #[schemars(with = "JsonBytes")]
    put: Option<JsonBytes>,
    delete: Option<bool>,
    item: Option<ItemWrite>,
    /// The amount to add to a bounded counter. A negative one decrements.
    add: Option<i64>,
    /// The time to live of `put`: a duration such as `7d`, or `never`.
    ttl: Option<String>,
    /// The same in milliseconds.
    ttl_ms: Option<u64>,
    /// The expiry of `put` in Unix milliseconds.
    expires: Option<u64>,
    /// The causal context of `put` or `delete`.
    context: Option<String>,
}

impl BatchStep {
    fn into_message(self, now: Millis) -> Result<v1::BatchStep, RequestError> {
        let mut step = v1::BatchStep::default();
        (step.table, step.key) = (self.table, self.key.into_bytes("key")?);
        step.action = Some(match (self.put, self.delete.unwrap_or(false), self.item, self.add) {
            (Some(value), false, None, None) => Action::Put(value.into_bytes("put")?),
            (None, true, None, None) => Action::Delete(true),
            (None, false, Some(item), None) => Action::Item(item.into_message(now)?),
            (None, false, None, Some(amount)) => Action::Add(amount),
            _ => {
                let why = "each needs exactly one of `put`, `delete`, `item` and `add`";
                return Err(invalid("steps", why.to_owned()));
            }
        });
        step.expiry = expiry("steps", (self.ttl, self.ttl_ms, self.expires), now)?;
        step.context = self.context.map(|it| parse_token("context", it.as_bytes())).transpose()?;
        Ok(step)
    }
}

#[derive(Serialize, JsonSchema)]
pub(super) struct BatchResult {
    /// False if a condition did not hold or a decrement was refused. Nothing was written then.
    applied: bool,
    /// The positions of those steps.
    failed: Vec<u32>,
    refusal: Option<BoundedRefusal>,
}

impl Endpoint for v1::CommitBatchRequest {
    type Reply = BatchResult;

    fn parse(call: &Call, body: &Body) -> Result<Self, Refusal> {
        let (AtomicBatch { steps, local }, mut request) = (call.json(body)?, Self::default());
        request.steps =
            steps.into_iter().map(|it| it.into_message(call.now)).collect::<Result<_, _>>()?;
        (request.local, request.write_id) = (local.unwrap_or_default(), write_id(call)?);
        request.set_consistency(consistency(call.consistency));
        Ok(request)
    }

    fn reply(done: v1::CommitBatchResponse) -> BatchResult {
        let refusal = BoundedRefusal::of(done.refusal);
        BatchResult { applied: done.applied, failed: done.failed, refusal }
    }

    fn is_refused(reply: &BatchResult) -> bool {
        !reply.applied
    }
}
