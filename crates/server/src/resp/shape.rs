//! Turns the service's outcomes into Redis's replies.

use bytes::Bytes;
use meridian_service::{
    ClusterView, Effect, GetOutcome, Mistyped, Outcome, ReadValue, RequestError,
};
use meridian_types::Millis;

use super::action::{ExpiryShape, Shape};
use super::error::CommandError;
use super::reply::Reply;
use super::shards;
use crate::token::token;

type Replied = Result<Reply, CommandError>;

/// One read key: its value, if it has one.
pub(super) fn single(got: GetOutcome) -> Result<Option<ReadValue>, CommandError> {
    let mut values = got.values;
    match values.len() {
        0 | 1 => Ok(values.pop()),
        count => Err(RequestError::Siblings { count }.into()),
    }
}

/// All outcomes, or an error that says how many failed. Writes of which some succeeded have an
/// unknown effect as a whole.
pub(super) fn whole<T>(
    results: Vec<Result<T, RequestError>>,
    write: bool,
) -> Result<Vec<T>, CommandError> {
    let of = results.len();
    let mut errors = Vec::new();
    let mut good = Vec::with_capacity(of);
    for result in results {
        match result {
            Ok(outcome) => good.push(outcome),
            Err(error) => errors.push(error),
        }
    }
    let failed = errors.len();
    let unknown = errors.iter().any(|error| error.effect() == Effect::Unknown);
    let effect = if unknown || write && failed < of { Effect::Unknown } else { Effect::NotApplied };
    match errors.into_iter().next() {
        None => Ok(good),
        Some(error) => Err(CommandError::Partly { error, effect, failed, of }),
    }
}

/// As Redis shows it of a cluster whose every node takes every key.
fn cluster_info(view: &ClusterView) -> String {
    let alive = view.nodes.iter().filter(|node| node.alive).count();
    let state = if alive == view.nodes.len() { "ok" } else { "fail" };
    format!(
        "cluster_enabled:0\r\ncluster_state:{state}\r\ncluster_slots_assigned:16384\r\n\
         cluster_known_nodes:{}\r\ncluster_size:{alive}\r\n",
        view.nodes.len()
    )
}

pub(super) fn value(value: Option<ReadValue>) -> Reply {
    value.map_or(Reply::Null, |value| Reply::Bulk(value.value))
}

fn context_text(context: Option<Bytes>) -> Reply {
    context.map_or(Reply::Null, |context| Reply::Text(token(&context)))
}

fn flag(set: bool) -> Reply {
    Reply::Integer(set.into())
}

impl Shape {
    /// The reply to an outcome.
    pub(super) fn reply(self, outcome: Outcome) -> Replied {
        match (self, outcome) {
            (Self::Done, Outcome::Put(_) | Outcome::Created { .. }) => Ok(Reply::OK),
            (Self::Siblings, Outcome::Got(got)) => {
                let values = got.values.into_iter().map(|read| Reply::Bulk(read.value)).collect();
                Ok(Reply::Array(vec![Reply::Array(values), context_text(got.context)]))
            }
            (Self::Context, Outcome::Put(put)) => {
                Ok(if put.applied { context_text(put.context) } else { Reply::Null })
            }
            (Self::DoneIf, Outcome::Put(put)) => {
                Ok(if put.applied { Reply::OK } else { Reply::Null })
            }
            (Self::Applied, Outcome::Put(put)) => Ok(flag(put.applied)),
            (Self::Existed, Outcome::Touched(touched)) => Ok(flag(touched.existed)),
            (Self::Changed, Outcome::Touched(touched)) => Ok(flag(touched.changed)),
            (Self::Nodes, Outcome::Cluster(view)) => Ok(Reply::Verbatim(cluster_info(&view))),
            (Self::NodeId, Outcome::Cluster(view)) => Ok(Reply::Text(shards::id(view.answered_by))),
            (Self::AllDone, Outcome::Batch(batch)) => whole(batch.results, true).map(|_| Reply::OK),
            (Self::Values, Outcome::MultiGot(results)) => {
                let other_kind = RequestError::from(Mistyped::OtherKind);
                let results = results.into_iter().map(|got| match got {
                    // As in Redis: what is no string has no value here.
                    Err(error) if error == other_kind => Ok(GetOutcome::default()),
                    got => got,
                });
                let values =
                    whole(results.collect(), false)?.into_iter().map(|got| single(got).map(value));
                Ok(Reply::Array(values.collect::<Result<_, _>>()?))
            }
            (shape, Outcome::Got(got)) => shape.of_one(single(got)?),
            _ => Err(CommandError::OtherOutcome),
        }
    }

    fn of_one(self, got: Option<ReadValue>) -> Replied {
        match self {
            Self::Value => Ok(value(got)),
            Self::Length => Ok(Reply::count(got.map_or(0, |value| value.value.len()))),
            _ => Err(CommandError::OtherOutcome),
        }
    }
}

impl ExpiryShape {
    pub(super) fn show(self, at: Millis, now: Millis) -> i64 {
        let left = at.since(now);
        let shown = match self {
            // Redis rounds to the nearest second.
            Self::Seconds => left.saturating_add(500) / 1_000,
            Self::Millis => left,
            Self::AtSeconds => at.0.saturating_add(500) / 1_000,
            Self::AtMillis => at.0,
        };
        i64::try_from(shown).unwrap_or(i64::MAX)
    }
}
