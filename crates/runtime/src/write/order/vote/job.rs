//! A command on its way through its leading replica.

use std::sync::Arc;

use meridian_command::Transaction;
use meridian_coordinator::WritePlan;
use meridian_coordinator::dedup::{Holders, Lookup};
use meridian_coordinator::leadership::{SlotHold, Submission, Term};
use meridian_coordinator::stage::FinishRequest;
use meridian_crdt::{Context, Dot, VnodeClock};
use meridian_service::{KeyVersion, RequestError, TransactionOutcome};
use meridian_types::{ConsistencyLevel, Epoch, Hlc, Millis, TableId, VnodeId, WriteId};
use tokio::sync::oneshot;

use crate::cluster::TableRef;
use crate::coordinate::{Waiting, read_level};
use crate::env::failure;
use crate::load::Budget;
pub(crate) use crate::replica::is_ordered;
use crate::replica::{Attempt, Evaluated, Place};
use crate::write::replicate::PutAnswer;

/// How a transaction gets its place among those of other replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ordering {
    /// It only reads, or its level lets it merge with concurrent ones.
    Unordered,
    /// This is the datacenter's only replica, so its own vote is a majority.
    Alone,
    /// A majority votes for it before it is stored.
    Voted,
}

/// A transaction that this replica is to evaluate.
pub(crate) struct Turn<'a> {
    pub(crate) table: &'a Arc<TableRef>,
    pub(crate) vnode: VnodeId,
    pub(crate) level: ConsistencyLevel,
    /// The level with whose replicas this one catches up first.
    pub(crate) read_at: ConsistencyLevel,
    /// The other replicas check that this one has lost none of the rows that it reads.
    pub(crate) transaction: Option<&'a Transaction>,
    /// What the client's session has seen of the vnode.
    pub(crate) seen: Option<&'a Context>,
    pub(crate) submission: Option<Submission>,
    /// Set for a part of a transaction across slots: until when it waits for held keys.
    pub(crate) stages_by: Option<Millis>,
    /// The [fence](meridian_coordinator::key_fence) for the only key of the transaction.
    pub(crate) fence: Option<Hlc>,
}

impl<'a> Turn<'a> {
    pub(crate) fn new(table: &'a Arc<TableRef>, vnode: VnodeId, level: ConsistencyLevel) -> Self {
        let read_at = read_level(level);
        Self {
            table,
            vnode,
            level,
            read_at,
            transaction: None,
            seen: None,
            submission: None,
            stages_by: None,
            fence: None,
        }
    }

    pub(super) fn place(&self) -> Place {
        (self.table.def.keyspace, self.vnode)
    }
}

/// The name under which replicas remember a command.
pub(super) fn command_of<'a>(
    table: &TableRef,
    transaction: &'a Transaction,
) -> Option<(TableId, &'a [u8], WriteId)> {
    Some((table.def.id, transaction.keys.first()?, transaction.write_id?))
}

/// A replica's permission to evaluate one transaction: it has every write that a read would have
/// seen when it probed.
#[derive(Clone)]
pub(crate) struct LeaderPermit {
    pub(super) place: Place,
    /// Planned before the probe, so that its epochs are no newer than the probe's.
    pub(super) plan: Arc<WritePlan>,
    pub(super) epoch: Epoch,
    pub(super) ordering: Ordering,
    /// The permit ends with this term.
    pub(super) term: Option<Term>,
    /// The clocks of the other replicas that answered.
    pub(super) clocks: Vec<Arc<VnodeClock>>,
    /// What they know of earlier attempts.
    pub(super) earlier: EarlierAttempts,
}

/// What the voters have reported on a command.
#[derive(Clone)]
pub(super) struct EarlierAttempts {
    pub(super) lookup: Lookup<Arc<TransactionOutcome>>,
    /// The first dots of the attempts that they have only voted for.
    pub(super) pending: Vec<Dot>,
}

impl EarlierAttempts {
    pub(super) fn among(holders: Holders) -> Self {
        Self { lookup: Lookup::new(holders), pending: Vec::new() }
    }
}

impl LeaderPermit {
    pub(crate) fn is_voted(&self) -> bool {
        self.ordering == Ordering::Voted
    }

    /// The epoch under which the store must admit the transaction's writes.
    pub(crate) const fn epoch(&self) -> Epoch {
        self.epoch
    }
}

/// Evaluates a command on an LWW or siblings table, and holds the dot of its delta.
type RowCommand = Box<dyn Fn(&Transaction, Epoch) -> Result<Evaluated, RequestError> + Send + Sync>;

/// Reads the versions of a transaction's keys.
type Versions = Box<dyn Fn() -> Vec<KeyVersion> + Send + Sync>;

/// What a majority is asked to agree on.
pub(crate) enum Work {
    Command {
        transaction: Transaction,
        /// `None` on a typed table.
        row: Option<RowCommand>,
        /// Called after the commit and before the next command.
        versions: Option<Versions>,
    },
    /// Runs a part of a transaction across slots, and records its hold instead of its deltas.
    Stage(Transaction, SlotHold),
    Finish(FinishRequest),
}

/// Work that has its place in the order. A new group is applied here and is being replicated.
pub(super) struct Ordered {
    pub(super) evaluated: Evaluated,
    pub(super) replication: Option<Waiting<PutAnswer>>,
}

/// `None` means that nothing was done, and that the replica must probe again.
pub(super) type Verdict = Result<Option<Attempt<Ordered>>, RequestError>;

/// Work in a vnode's queue.
pub(super) struct Job {
    pub(super) table: Arc<TableRef>,
    pub(super) work: Arc<Work>,
    pub(super) permit: LeaderPermit,
    pub(super) submission: Option<Submission>,
    pub(super) budget: Budget,
    pub(super) reply: oneshot::Sender<Verdict>,
}

impl Job {
    pub(super) fn answer(self, verdict: Verdict) {
        // The client may have gone.
        drop(self.reply.send(verdict));
    }

    pub(super) fn is_retry(&self) -> bool {
        self.submission.is_some_and(|submission| submission.retry.is_some())
    }
}

/// The error that sends the coordinator to the next replica.
pub(crate) fn refused(level: ConsistencyLevel, why: impl std::fmt::Display) -> RequestError {
    failure(level, format!("{why}; the request had no effect"), false)
}

pub(crate) fn undecided(level: ConsistencyLevel, why: impl std::fmt::Display) -> RequestError {
    RequestError::Failed { level, acks: Vec::new(), why: why.to_string(), write: true }
}

/// The error of a write that has taken effect, but not at its level.
pub(crate) fn unreplicated(level: ConsistencyLevel, cause: &RequestError) -> RequestError {
    let why = format!("the write is stored, but was not replicated: {cause}");
    RequestError::Failed { level, acks: Vec::new(), why, write: true }
}
