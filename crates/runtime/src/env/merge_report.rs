//! Collects the merges that failed during a request.
//!
//! The released outcome types have no field for the report, so it travels beside them, in a
//! task-local slot of the request.

use std::cell::RefCell;

use meridian_service::MergeFailure;

tokio::task_local! {
    static REPORT: RefCell<Option<MergeFailure>>;
}

/// Serves a request, and returns the merges that failed in its task.
pub(crate) async fn with_merge_report<T>(
    request: impl Future<Output = T>,
) -> (T, Option<MergeFailure>) {
    REPORT.scope(RefCell::new(None), async { (request.await, REPORT.with(RefCell::take)) }).await
}

/// Adds a failure to the report of the running request, if the request has one.
pub(crate) fn report_merge_failure(failure: MergeFailure) {
    let _no_slot = REPORT.try_with(|report| match &mut *report.borrow_mut() {
        Some(first) => first.keys = first.keys.saturating_add(failure.keys),
        none => *none = Some(failure),
    });
}
