//! What may be tried again, and where.

use meridian_client_wire::operations::{
    AdminOperation, AlterTableSettingsRequest, CreateIndexRequest, CreateSortedTableRequest,
    DropIndexRequest,
};
use meridian_service::{
    AdminCall, Effect, LayoutStep, MergeFunctions, Outcome, Request, RequestError,
};
use meridian_types::ConsistencyLevel;

use crate::ClientError;

/// Where a request may be sent again after an attempt whose effect is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Repeat {
    Never,
    InDatacenter,
    Anywhere,
}

impl Repeat {
    /// For a write that is safe to repeat only if it meets a replica that knows its id.
    pub(crate) fn by_write_id(level: ConsistencyLevel) -> Self {
        use ConsistencyLevel::{All, EachQuorum, LocalQuorum, LocalSerial, Quorum, Serial};
        match level {
            LocalQuorum | Quorum | EachQuorum | All | LocalSerial | Serial => Self::InDatacenter,
            _ => Self::Never,
        }
    }

    /// For puts and deletes, whose causal context is a condition at the serial levels.
    fn by_context(level: ConsistencyLevel, has_context: bool) -> Self {
        let is_serial = matches!(level, ConsistencyLevel::LocalSerial | ConsistencyLevel::Serial);
        if is_serial && has_context { Self::InDatacenter } else { Self::Anywhere }
    }
}

/// Whether a request can change something.
pub(crate) fn writes(request: &Request) -> bool {
    match request {
        Request::Put(_)
        | Request::PutIf(..)
        | Request::Delete(_)
        | Request::Touch(_)
        | Request::Batch(_)
        | Request::AtomicBatch(_)
        | Request::Change(_)
        | Request::CreateKeyspace(_)
        | Request::CreateTable(_)
        | Request::EnsureTable(_)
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

/// A repeated delete that reports would find nothing, a touch has no write id, and a plain creation
/// would say that the name is taken.
pub(crate) fn repeat(request: &Request) -> Repeat {
    match request {
        Request::Put(put) if put.condition.is_some() => Repeat::by_write_id(put.consistency),
        Request::PutIf(put, _) => Repeat::by_write_id(put.consistency),
        Request::Change(change) => Repeat::by_write_id(change.consistency),
        Request::Delete(delete) if delete.report_existed => Repeat::Never,
        Request::Put(put) => Repeat::by_context(put.consistency, put.item.context.is_some()),
        Request::Delete(delete) => Repeat::by_context(delete.consistency, delete.context.is_some()),
        Request::Batch(batch) => {
            Repeat::by_context(batch.consistency, batch.items.iter().any(|it| it.context.is_some()))
        }
        Request::CreateKeyspace(create) if create.if_not_exists => Repeat::Anywhere,
        Request::CreateTable(create) | Request::EnsureTable(create) if create.if_not_exists => {
            Repeat::Anywhere
        }
        Request::AtomicBatch(_) => Repeat::InDatacenter,
        Request::InSession(inside) => repeat(&inside.request),
        other if writes(other) => Repeat::Never,
        _ => Repeat::Anywhere,
    }
}

/// Whether an admin operation is a schema change that succeeds again without changing more.
pub(crate) fn is_idempotent(call: &AdminCall) -> bool {
    fn has<O: AdminOperation>(call: &AdminCall, flag: fn(O) -> bool) -> bool {
        call.operation == O::NAME && O::decode_request(call.request.clone()).is_ok_and(flag)
    }
    call.operation == AlterTableSettingsRequest::NAME
        || has(call, |it: CreateSortedTableRequest| it.if_not_exists)
        || has(call, |it: CreateIndexRequest| it.if_not_exists)
        || has(call, |it: DropIndexRequest| it.if_exists)
}

/// See [`crate::call::Sendable::settles_unknown`].
pub(crate) fn settles_unknown(request: &Request, outcome: &mut Outcome) -> bool {
    match (request, outcome) {
        (Request::InSession(request), Outcome::InSession(inside)) => {
            settles_unknown(&request.request, &mut inside.outcome)
        }
        (_, Outcome::Put(done)) => done.applied,
        (_, Outcome::Changed(done)) => done.applied,
        (Request::Batch(batch), Outcome::Batch(done)) => {
            for result in &mut done.results {
                let error = match result {
                    Ok(put) if !put.applied => "the condition is false".to_owned(),
                    Err(error) if error.effect() == Effect::NotApplied => error.to_string(),
                    _ => continue,
                };
                let why =
                    format!("an attempt had an unknown outcome, and its retry failed: {error}");
                let (level, acks) = (batch.consistency, Vec::new());
                *result = Err(RequestError::Failed { level, acks, why, write: true });
            }
            true
        }
        _ => true,
    }
}

/// Whether the node reaches too few of the replicas in its own datacenter.
pub(crate) fn lacks_quorum(error: &RequestError) -> bool {
    use ConsistencyLevel::{LocalOne, LocalQuorum, LocalSerial};
    let RequestError::Unavailable { level, missing, .. } = error else { return false };
    matches!(level, LocalOne | LocalQuorum | LocalSerial)
        && missing.iter().all(|it| it.replicas > 0)
}

/// See [`crate::call::Sendable::without_quorum`].
pub(crate) fn without_quorum(outcome: &Outcome) -> Option<&RequestError> {
    fn of<T>(results: &[Result<T, RequestError>]) -> Option<&RequestError> {
        let all_lack = results.iter().all(|it| it.as_ref().is_err_and(lacks_quorum));
        results.first().filter(|_| all_lack)?.as_ref().err()
    }
    match outcome {
        Outcome::InSession(inside) => without_quorum(&inside.outcome),
        Outcome::Batch(batch) => of(&batch.results),
        Outcome::MultiGot(results) => of(results),
        _ => None,
    }
}

/// Whether the same request may succeed later or elsewhere.
pub(crate) fn is_retryable(error: &ClientError) -> bool {
    match error {
        ClientError::Request(error) => error.is_retryable(),
        ClientError::NotReached { .. } | ClientError::NoAnswer { .. } => true,
        ClientError::Refused { .. }
        | ClientError::Malformed { .. }
        | ClientError::Endpoint { .. }
        | ClientError::TableName(_) => false,
    }
}
