//! The report that accompanies a read on which a merge function failed.

use std::future::Future;
use std::pin::Pin;

use bytes::Bytes;

/// The argument and the result of [`Service::report_merges`](crate::Service::report_merges).
pub type Reporting<'a, T = Option<MergeFailure>> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// A merge function failed during a successful read, so the response has the table's fallback for
/// some keys: their siblings, or the last written one.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MergeFailure {
    /// The function's name.
    pub function: String,
    /// The number of keys of the request on which it failed.
    pub keys: u64,
    /// The first of those keys, cut to [`Self::MAX_BYTES`].
    pub key: Bytes,
    /// Why the function failed on that key, cut to [`Self::MAX_BYTES`].
    pub reason: String,
}

impl MergeFailure {
    /// The maximum length of the key and of the reason, which travel in a header.
    pub const MAX_BYTES: usize = 400;

    /// A failure on one key.
    #[must_use]
    pub fn new(function: &str, key: &[u8], reason: &str) -> Self {
        Self {
            function: function.to_owned(),
            keys: 1,
            key: Bytes::copy_from_slice(&key[..key.len().min(Self::MAX_BYTES)]),
            reason: reason[..reason.floor_char_boundary(Self::MAX_BYTES)].to_owned(),
        }
    }
}
