//! Messages for the parts of a transaction across slots.
//!
//! The leading replica *stages* a part: it runs the program, reserves the dots and holds the keys,
//! but stores nothing. The coordinator logs the deltas of all parts as one batch and then commits
//! each part. A replay sends these deltas, so no program runs twice.

use std::sync::Arc;

use meridian_command::Transaction;
use meridian_crdt::{Context, Delta, VnodeClock};
use meridian_service::TransactionOutcome;
use meridian_types::{BatchId, ConsistencyLevel, KeyspaceId, NodeId, RowKey, VnodeId, WriteId};

use crate::leadership::DotRange;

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
    /// Whether a majority must record the hold. It then lasts until a [`FinishRequest`].
    pub is_replicated: bool,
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

/// Ends a replicated hold, and applies its part unless the transaction was aborted.
#[derive(Clone, Debug, PartialEq)]
pub struct FinishRequest {
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// The vnode.
    pub vnode: VnodeId,
    /// The level at which the deltas are written.
    pub level: ConsistencyLevel,
    /// The hold.
    pub ticket: Ticket,
    /// The deltas to apply.
    pub writes: Vec<(RowKey, Delta)>,
    /// Their write ID.
    pub write_id: Option<WriteId>,
    /// Whether a batchlog has the deltas. If not, they apply only while the hold stands.
    pub is_logged: bool,
    /// The dots of a part that its coordinator has aborted.
    pub unused: Option<DotRange>,
}

impl FinishRequest {
    /// A request that only ends the hold.
    #[must_use]
    pub fn release((keyspace, vnode): (KeyspaceId, VnodeId), ticket: Ticket) -> Self {
        let (level, writes) = (ConsistencyLevel::LocalQuorum, Vec::new());
        Self {
            keyspace,
            vnode,
            level,
            ticket,
            writes,
            write_id: None,
            is_logged: false,
            unused: None,
        }
    }
}

/// Asks the coordinator or a batchlog node about a transaction whose hold lingers.
///
/// The reply is `Needed(true)` while the node coordinates it, and `KeptBefore` with the part's deltas
/// if the node has logged it. After `Needed(false)` the node never logs the part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Inquiry {
    /// The transaction's batch.
    pub batch: BatchId,
    /// The part's vnode and dots; `None` asks only whether the transaction is running.
    pub part: Option<(KeyspaceId, VnodeId, DotRange)>,
}
