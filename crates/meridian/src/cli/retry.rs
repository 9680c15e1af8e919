//! When `import` and `export` repeat a request.

use std::time::Duration;

use super::output::Failure;

/// The number of attempts per request.
pub(super) const ATTEMPTS: u32 = 6;

/// The wait before the first retry; it doubles with each.
const BACKOFF: Duration = Duration::from_millis(50);

/// A request that reads or writes thousands of records needs more than the usual timeout.
pub(super) const BULK_TIMEOUT: Duration = Duration::from_secs(30);

/// Waits before an attempt, counted from 1.
pub(super) async fn back_off(attempt: u32) {
    if attempt > 1 {
        tokio::time::sleep(BACKOFF * 2u32.pow(attempt - 2)).await;
    }
}

pub(super) fn is_retryable(failure: &Failure) -> bool {
    !matches!(failure, Failure::Request(error) if !error.is_retryable())
}
