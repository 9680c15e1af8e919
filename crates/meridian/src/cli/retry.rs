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

/// Repeats an idempotent request until it succeeds, fails for good or has used its attempts.
pub(super) async fn retried<T, F: Future<Output = Result<T, Failure>>>(
    request: impl Fn() -> F,
) -> Result<T, Failure> {
    let mut attempt = 1;
    loop {
        match request().await {
            Err(failure) if attempt < ATTEMPTS && is_retryable(&failure) => attempt += 1,
            result => return result,
        }
        back_off(attempt).await;
    }
}

pub(super) fn is_retryable(failure: &Failure) -> bool {
    !matches!(failure, Failure::Request(error) if !error.is_retryable())
}
