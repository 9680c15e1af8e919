//! The local side of anti-entropy and of replica verification.
//!
//! - `pull`: serving the rows that a peer lacks.
//! - `incremental`: finding those rows without scanning the vnode.
//! - `full_sync`: applying a full sync, which also removes what the peer saw deleted.
//! - `span_digests`: digests that let a full sync skip identical ranges.
//! - `verify`: comparing stored rows with those of other replicas.
//! - `liveness`: which entries no replica may have collected, and whether this one lost any.
//! - `persisted_contexts`: the index of rows with a context across a clean shutdown.

pub(crate) mod full_sync;
mod incremental;
mod liveness;
mod persisted_contexts;
pub(crate) mod pull;
pub(crate) mod span_digests;
pub(crate) mod verify;
