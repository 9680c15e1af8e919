//! When a command repeats a request.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Once};
use std::time::Duration;

use meridian_client::ClientError;
use meridian_service::RequestError;

use super::output::{Failure, Output};

/// The number of attempts per request.
pub(super) const ATTEMPTS: u32 = 6;

/// The wait before the first retry; it doubles with each.
const BACKOFF: Duration = Duration::from_millis(50);

/// The attempt whose backoff, 800 ms, is the longest. A node saves up one second of a rate limit, so
/// this wastes none of it.
const SLOWEST_ATTEMPT: u32 = 6;

/// A request that reads or writes thousands of records needs more than the usual timeout.
pub(super) const BULK_TIMEOUT: Duration = Duration::from_secs(30);

/// Waits before an attempt, counted from 1.
pub(super) async fn back_off(attempt: u32) {
    if attempt > 1 {
        tokio::time::sleep(BACKOFF * 2u32.pow(attempt.min(SLOWEST_ATTEMPT) - 2)).await;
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

/// Slows a command down to its user's rate limit once it has begun, so that it does not fail halfway.
#[derive(Clone)]
pub(super) struct Pace {
    has_begun: Arc<AtomicBool>,
    noted: Arc<Once>,
    output: Output,
}

impl Pace {
    pub(super) fn new(output: Output) -> Self {
        Self { has_begun: Arc::default(), noted: Arc::new(Once::new()), output }
    }

    /// From now on requests wait for the limit. The first successful request does this too.
    pub(super) fn begin(&self) {
        self.has_begun.store(true, Ordering::Relaxed);
    }

    /// Repeats a request that the limit has refused, which had no effect. That costs none of the
    /// [`ATTEMPTS`]: an attempt can be several requests, and the first may use up the limit each time.
    pub(super) async fn send<T, F: Future<Output = Result<T, ClientError>>>(
        &self,
        request: impl Fn() -> F,
    ) -> Result<T, ClientError> {
        let mut attempt = 1_u32;
        loop {
            let error = match Box::pin(request()).await {
                Ok(done) => {
                    self.begin();
                    return Ok(done);
                }
                Err(error) => error,
            };
            let is_limited = error.as_request_error().is_some_and(RequestError::is_rate_limited);
            if !is_limited || !self.has_begun.load(Ordering::Relaxed) {
                return Err(error);
            }
            self.noted.call_once(|| self.output.note("slowing down to the user's rate limit"));
            attempt = attempt.saturating_add(1);
            back_off(attempt).await;
        }
    }
}

pub(super) fn is_retryable(failure: &Failure) -> bool {
    !matches!(failure, Failure::Request(error) if !error.is_retryable())
}
