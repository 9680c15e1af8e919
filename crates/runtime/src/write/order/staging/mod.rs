//! Transactions across slots (`docs/internals/coordination.md`).
//!
//! [`StagedBatches`] coordinates one: it stages every part, logs the deltas and commits the parts.
//! On the leading replica, [`ReplicatedParts`] has a majority record each hold, and [`HoldResolver`]
//! ends those of failed coordinators. [`Stager`] serves the parts that can get no vote.

mod commit;
mod coordinator;
mod merge;
mod parts;
mod replicated;
mod resolver;
mod stager;

pub(crate) use coordinator::{Committed, StagedBatches};
pub(crate) use parts::{Gate, PartPlan, Precondition, Revision};
pub(crate) use replicated::ReplicatedParts;
pub(crate) use resolver::HoldResolver;
pub(crate) use stager::Stager;

use crate::env::failure;
use meridian_service::RequestError;
use meridian_types::ConsistencyLevel;

/// How long a request waits for held keys before it reports them as busy, in milliseconds.
const WAIT_MS: u64 = 200;

/// The error of a transaction that may be applied although it has no reply.
fn unknown(level: ConsistencyLevel, why: impl std::fmt::Display) -> RequestError {
    failure(level, format!("{why}; the whole transaction may still be applied"), true)
}

/// The error of a transaction that was aborted before it was logged.
fn not_applied(level: ConsistencyLevel, why: impl std::fmt::Display) -> RequestError {
    failure(level, format!("{why}; nothing was written"), false)
}
