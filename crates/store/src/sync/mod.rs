//! The local side of anti-entropy and of replica verification.

pub(crate) mod full_sync;
mod incremental;
pub(crate) mod ingest;
pub(crate) mod pull;
pub(crate) mod span_digests;
pub(crate) mod verify;
