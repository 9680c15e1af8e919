//! How a request is described in metrics and logs.

use std::time::Duration;

use meridian_service::{CallContext, Request, RequestError};
use meridian_telemetry::{Level, Operation, RequestResult, Requests, span};
use meridian_types::ConsistencyLevel;

/// Counts a request that has ended, and logs its error.
pub(crate) fn observe(
    requests: &Requests,
    context: &CallContext,
    (operation, level): (Operation, Level),
    took: Duration,
    error: Option<&RequestError>,
) {
    let Some(error) = error else {
        return requests.observe(operation, level, took, RequestResult::Ok);
    };
    tracing::debug!(request_id = %context.id, code = error.code().id, "request failed: {error}");
    let result = RequestResult::Error(error.code().name);
    if error.is_rate_limited() {
        // A node that enforces a limit works as it should.
        requests.observe_healthy(operation, level, took, result);
    } else {
        requests.observe(operation, level, took, result);
    }
}

pub(crate) fn labels(request: &Request) -> (Operation, Level) {
    let level = |level: ConsistencyLevel| Level::from_number(level as u8);
    match request {
        Request::Get(get) => (Operation::Get, level(get.consistency)),
        Request::Put(put) | Request::PutIf(put, _) => (Operation::Put, level(put.consistency)),
        Request::Delete(delete) => (Operation::Delete, level(delete.consistency)),
        Request::Touch(touch) => (Operation::Touch, level(touch.consistency)),
        Request::MultiGet(get) => (Operation::MultiGet, level(get.consistency)),
        Request::Batch(batch) => (Operation::Batch, level(batch.consistency)),
        Request::AtomicBatch(batch) => (Operation::Batch, level(batch.consistency)),
        Request::Change(change) => (Operation::Put, level(change.consistency)),
        Request::ReadKey(read) => (Operation::Get, level(read.consistency)),
        Request::Scan(scan) => (Operation::Scan, level(scan.consistency)),
        Request::Replicas(get) => (Operation::Replicas, level(get.consistency)),
        Request::InSession(inside) => labels(&inside.request),
        Request::CreateKeyspace(_)
        | Request::CreateTable(_)
        | Request::EnsureTable(_)
        | Request::ChangeTable(_)
        | Request::DescribeTable(_)
        | Request::ListTables
        | Request::Cluster
        | Request::AcceptLoss(_)
        | Request::Verify(_)
        | Request::Hot(_)
        | Request::Diagnose(_)
        | Request::ChangeLayout(_)
        | Request::MergeFunctions(_) => (Operation::Admin, Level::NONE),
    }
}

/// The key that a request is about, for its span.
fn key_of(request: &Request) -> Option<&[u8]> {
    match request {
        Request::Get(get) | Request::Replicas(get) => Some(&get.key),
        Request::Put(put) | Request::PutIf(put, _) => Some(&put.item.key),
        Request::Delete(delete) => Some(&delete.key),
        Request::Touch(touch) => Some(&touch.key),
        Request::Change(change) => Some(&change.key),
        Request::ReadKey(read) => Some(&read.key),
        Request::InSession(inside) => key_of(&inside.request),
        _ => None,
    }
}

/// One span a request, at debug level: where that is off it costs a comparison.
pub(crate) fn span_of(
    context: &CallContext,
    request: &Request,
    operation: Operation,
    level: Level,
) -> tracing::Span {
    if !tracing::enabled!(tracing::Level::DEBUG) {
        return tracing::Span::none();
    }
    let span = tracing::debug_span!(
        "request",
        request_id = %context.id,
        operation = operation.name(),
        consistency = level.name(),
        key_hash = tracing::field::Empty,
    );
    if let Some(key) = key_of(request) {
        let hash = xxhash_rust::xxh3::xxh3_64(key);
        span.record(span::KEY_HASH, tracing::field::display(format_args!("{hash:016x}")));
    }
    span
}
