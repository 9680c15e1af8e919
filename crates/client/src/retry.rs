//! What may be tried again, and where.

use meridian_service::{Effect, LayoutStep, MergeFunctions, Outcome, Request, RequestError};

use crate::ClientError;

/// What to do after a failed attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    /// Give the error to the caller.
    GiveUp,
    /// Ask the same node again: it knows the write id (design rule 11).
    SameNode,
    /// Ask another node.
    OtherNode,
}

/// Whether a request can change something.
pub(crate) fn writes(request: &Request) -> bool {
    match request {
        Request::Put(_)
        | Request::Delete(_)
        | Request::Touch(_)
        | Request::Batch(_)
        | Request::AtomicBatch(_)
        | Request::Change(_)
        | Request::CreateKeyspace(_)
        | Request::CreateTable(_)
        | Request::ChangeTable(_)
        | Request::AcceptLoss(_) => true,
        Request::ChangeLayout(change) => change.step != LayoutStep::Plan,
        Request::MergeFunctions(functions) => *functions != MergeFunctions::List,
        Request::InSession(inside) => writes(&inside.request),
        Request::Get(_)
        | Request::MultiGet(_)
        | Request::ReadKey(_)
        | Request::Scan(_)
        | Request::Replicas(_)
        | Request::DescribeTable(_)
        | Request::ListTables
        | Request::Cluster
        // What it mends is whole then, however often it is asked for.
        | Request::Verify(_)
        | Request::Hot(_)
        | Request::Diagnose(_) => false,
    }
}

/// Whether a request may be repeated although it may have been done already: its second answer is
/// then as good as its first, and what is stored the same.
///
/// A conditional put would find its own value; a delete that reports would find nothing; a touch
/// has no write id; a creation would say that the name is taken; a number that was counted where a
/// replica has died since may be counted twice.
pub(crate) fn is_repeatable(request: &Request) -> bool {
    match request {
        Request::Put(put) => put.condition.is_none(),
        Request::Delete(delete) => !delete.report_existed,
        Request::Batch(_) | Request::AtomicBatch(_) => true,
        Request::InSession(inside) => is_repeatable(&inside.request),
        other => !writes(other),
    }
}

/// Corrects the outcome of a retry: an earlier attempt may have applied the items that it refused.
pub(crate) fn mark_unknown(request: &Request, outcome: &mut Outcome) {
    match (request, outcome) {
        (Request::InSession(request), Outcome::InSession(inside)) => {
            mark_unknown(&request.request, &mut inside.outcome);
        }
        (Request::Batch(batch), Outcome::Batch(done)) => {
            let errors = done.results.iter_mut().filter_map(|result| result.as_mut().err());
            for error in errors.filter(|error| error.effect() == Effect::NotApplied) {
                let why =
                    format!("an attempt had an unknown outcome, and its retry failed: {error}");
                let (level, acks) = (batch.consistency, Vec::new());
                *error = RequestError::Failed { level, acks, why, write: true };
            }
        }
        _ => {}
    }
}

/// What an error allows.
pub(crate) fn after(is_repeatable: bool, error: &ClientError) -> Next {
    let repeatable = error.effect() == Effect::NotApplied || is_repeatable;
    match error {
        _ if !repeatable => Next::GiveUp,
        ClientError::Request(error) if !error.is_retryable() => Next::GiveUp,
        ClientError::Request(RequestError::Timeout { .. } | RequestError::Failed { .. }) => {
            Next::SameNode
        }
        ClientError::Request(_) | ClientError::NotReached { .. } | ClientError::NoAnswer { .. } => {
            Next::OtherNode
        }
        ClientError::Refused { .. }
        | ClientError::Malformed { .. }
        | ClientError::Endpoint { .. }
        | ClientError::TableName(_) => Next::GiveUp,
    }
}
