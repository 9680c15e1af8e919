//! Starts a read again after it has failed in the middle of a large key.
//!
//! The pages of such a key come from the replicas' snapshots. If one is gone or unusable, repeating
//! the request does not help, and the pages so far must be discarded.

use std::time::Duration;

use meridian_wire::records::IN_SNAPSHOT;

/// The pause before each restart.
const PAUSES_S: [u64; 5] = [0, 1, 2, 4, 8];

/// Why a read has ended early.
#[derive(Debug)]
#[non_exhaustive]
pub enum ReadError<E> {
    /// New snapshots may help.
    WithinKey(E),
    /// Starting again does not help.
    Final(E),
}

impl<E> ReadError<E> {
    /// Classifies the error of an `ExportRows` request. A retryable one has used up its retries.
    pub fn at(cursor: &str, is_retryable: bool, error: E) -> Self {
        match cursor.contains(IN_SNAPSHOT) && !is_retryable {
            true => Self::WithinKey(error),
            false => Self::Final(error),
        }
    }

    pub(crate) fn into_inner(self) -> E {
        let (Self::WithinKey(error) | Self::Final(error)) = self;
        error
    }
}

impl<E> From<E> for ReadError<E> {
    fn from(error: E) -> Self {
        Self::Final(error)
    }
}

/// Runs `read`, and again after it has failed within a key. `note` gets the cause of each restart.
///
/// # Errors
/// That of the last attempt.
pub async fn with_restarts<T, E, F: Future<Output = Result<T, ReadError<E>>>>(
    read: impl Fn() -> F,
    note: impl Fn(E),
) -> Result<T, E> {
    for pause in PAUSES_S {
        match read().await {
            Err(ReadError::WithinKey(cause)) => note(cause),
            result => return result.map_err(ReadError::into_inner),
        }
        tokio::time::sleep(Duration::from_secs(pause)).await;
    }
    read().await.map_err(ReadError::into_inner)
}
