//! Messages for the parts of a transaction across slots.
//!
//! The leading replica *stages* a part: it runs the program, reserves the dots and holds the keys,
//! but stores nothing. The coordinator logs the deltas of all parts as one batch and then commits
//! each part. A replay sends these deltas, so no program runs twice.

use std::sync::Arc;

use meridian_crdt::{Context, Delta, VnodeClock};
use meridian_service::{Transaction, TransactionOutcome};
use meridian_types::{BatchId, ConsistencyLevel, NodeId, RowKey};

/// Identifies one attempt to stage one part.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket(pub u128);

/// Asks a leading replica to stage a part.
#[derive(Clone, Debug, PartialEq)]
pub struct StageRequest {
    /// The name under which the part is committed or aborted.
    pub ticket: Ticket,
    /// The batch that will log the deltas.
    pub batch: BatchId,
    /// The nodes that may log that batch.
    pub holders: Vec<NodeId>,
    /// The part.
    pub transaction: Transaction,
    /// The level with whose replicas the leader catches up first.
    pub read_at: ConsistencyLevel,
    /// What the client's session has seen of the vnode.
    pub seen: Option<Context>,
    /// Whether to wait for keys that another part holds.
    pub may_wait: bool,
    /// How long to hold the keys at most, in milliseconds.
    pub hold_ms: u64,
}

/// A part whose keys are held.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct StagedPart {
    /// The result for the client, if the part commits.
    pub outcome: TransactionOutcome,
    /// The deltas, in dot order.
    pub group: Vec<(RowKey, Delta)>,
    /// The vnode's clock when the program ran.
    pub clock: Arc<VnodeClock>,
}
