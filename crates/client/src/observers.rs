//! The application's callbacks for the reports that accompany a response.

use std::sync::Arc;

use meridian_client_wire::client::{decode_merge_failure, decode_partial_context};
use meridian_service::{MergeFailure, PartialContext};

type Observer<T> = Option<Arc<dyn Fn(T) + Send + Sync>>;

/// See [`crate::Client::on_merge_failure`] and [`crate::Client::on_partial_context`].
#[derive(Clone, Default)]
pub(crate) struct Observers {
    pub(crate) merge_failure: Observer<MergeFailure>,
    pub(crate) partial_context: Observer<PartialContext>,
}

impl Observers {
    /// Passes on the reports in the values of two headers, which are empty if absent.
    pub(crate) fn notify(&self, merge_fault: &str, partial_context: &str) {
        if let Some(observer) = &self.merge_failure
            && let Some(failure) = decode_merge_failure(merge_fault)
        {
            observer(failure);
        }
        if let Some(observer) = &self.partial_context
            && let Some(report) = decode_partial_context(partial_context)
        {
            observer(report);
        }
    }
}
