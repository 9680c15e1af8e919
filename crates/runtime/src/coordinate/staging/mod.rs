//! Transactions across slots (`docs/internals/coordination.md`).
//!
//! [`StagedBatches`] coordinates one: it stages every part, logs the deltas and commits the parts.
//! [`Stager`] is the leading replica's side.

mod commit;
mod coordinator;
mod stager;

pub(crate) use coordinator::{PartPlan, StagedBatches};
pub(crate) use stager::Stager;

use meridian_service::RequestError;
use meridian_types::ConsistencyLevel;

/// The error of a transaction that may be applied although it has no reply.
fn unknown(level: ConsistencyLevel, why: impl std::fmt::Display) -> RequestError {
    let why = format!("{why}; the whole transaction may still be applied");
    RequestError::Failed { level, acks: Vec::new(), why, write: true }
}

/// The error of a transaction that was aborted before it was logged.
fn not_applied(level: ConsistencyLevel, why: impl std::fmt::Display) -> RequestError {
    let why = format!("{why}; nothing was written");
    RequestError::Failed { level, acks: Vec::new(), why, write: false }
}
