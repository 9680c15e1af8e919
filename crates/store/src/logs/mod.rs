//! Replication state that is stored in the metadata directory instead of in tables.
//!
//! - `hints`: hints for unreachable replicas, and intents of `ANY` writes.
//! - `batchlog`: atomic batches that are not yet fully applied.
//! - `registers`: the promises and votes of Paxos acceptors.

mod batch_records;
pub(crate) mod batchlog;
pub(crate) mod hints;
pub(crate) mod kept_batch;
mod locator;
pub(crate) mod registers;
#[cfg(test)]
mod tiered_tests;
