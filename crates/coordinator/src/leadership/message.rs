//! The messages of a leading replica.

use std::sync::Arc;

use bytes::Bytes;
use meridian_command::Transaction;
use meridian_crdt::{Context, Delta, Dot, LiveEntry, VnodeClock};
use meridian_service::TransactionOutcome;
use meridian_types::{
    ConsistencyLevel, DcId, Epoch, KeyspaceId, ReadClass, RowKey, TableId, VnodeId, WriteId,
};

use super::{Acceptor, Ledger, Submission, Term, Vote};
use crate::message::WriteDelta;

/// A transaction on its way to the replica that runs it.
#[derive(Clone, Debug, PartialEq)]
pub struct ForwardedTransaction {
    /// The transaction.
    pub transaction: Transaction,
    /// The level with whose replicas the receiver catches up first. A session can raise it above
    /// the transaction's level.
    pub read_at: ConsistencyLevel,
    /// Set if the coordinator will retry after an unknown outcome.
    pub submission: Option<Submission>,
}

/// Asks a replica for its vnode clock.
#[derive(Clone, Debug, PartialEq)]
pub struct Probe {
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// The vnode.
    pub vnode: VnodeId,
    /// The replica answers only if it may serve reads of this class.
    pub class: ReadClass,
    /// The layout that the request was planned with.
    pub epoch: Epoch,
    /// The term that the replica is asked to promise.
    pub term: Option<Term>,
    /// The table, first key and write ID of a command whose earlier attempts are looked up.
    pub command: Option<(TableId, Bytes, WriteId)>,
    /// Dots that the replica must have before it answers. It pulls them from the sender.
    pub needs: Option<Context>,
    /// A transaction that the replica tries on this table without storing anything, to find
    /// [`ProbeReply::entries`].
    pub trial: Option<(TableId, Arc<Transaction>)>,
    /// The [home](crate::dedup::HomeVotes) that the sender proposes for the command.
    pub home: Option<DcId>,
    /// The [fence](crate::key_fence) that the replica raises first, on the key of the trial.
    pub fence: Option<meridian_types::Hlc>,
}

impl Probe {
    /// A probe that asks for nothing but the clock.
    #[must_use]
    pub const fn new(
        (keyspace, vnode): (KeyspaceId, VnodeId),
        class: ReadClass,
        epoch: Epoch,
    ) -> Self {
        Self {
            keyspace,
            vnode,
            class,
            epoch,
            term: None,
            command: None,
            needs: None,
            trial: None,
            fence: None,
            home: None,
        }
    }
}

/// A replica's answer to a [`Probe`].
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ProbeReply {
    /// The vnode's clock. Its writes are as durable as the sync policy requires.
    pub clock: Arc<VnodeClock>,
    /// The live entries that the trial read under that clock. The leader must not have lost any.
    pub entries: Vec<LiveEntry>,
    /// Set if the replica has promised the probe's term.
    pub promise: Option<Box<Promise>>,
}

/// What a replica reports to the leader of the term that it has promised.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Promise {
    /// Its last vote, unless that is from this term.
    pub vote: Option<VnodeVote>,
    /// What it knows of the probe's command.
    pub earlier: Option<Earlier>,
    /// It remembers every command that it has voted for within this time.
    pub memory_ms: u64,
    /// Whether it may have lost the receipt of the probe's command, whose ID is a client's.
    pub may_lack_receipt: bool,
    /// The first home that was proposed to it for that command, if the probe has proposed one.
    pub home: Option<DcId>,
}

/// An earlier attempt of a command.
#[derive(Clone, Debug, PartialEq)]
pub enum Earlier {
    /// It was applied, with this reply.
    Replied(TransactionOutcome),
    /// It may have been applied, and its reply is lost.
    Unanswered,
    /// The replica has voted for it. This is its first dot.
    Pending(Dot),
}

/// The deltas of one command, with what the next leader needs to answer a retry.
#[derive(Clone, Debug, PartialEq)]
pub struct PendingGroup {
    /// The deltas in dot order.
    pub writes: Vec<(RowKey, Delta)>,
    /// The command's write ID.
    pub write_id: Option<WriteId>,
    /// Set for a command that changed nothing. Its group has no deltas, and only leaves a receipt.
    pub table: Option<TableId>,
    /// Its first key.
    pub key: Bytes,
    /// Its reply, unless that is very large.
    pub reply: Option<TransactionOutcome>,
}

/// The groups of one proposal, in their order.
pub type Groups = Arc<[PendingGroup]>;

/// A vote on a vnode's next groups.
pub type VnodeVote = Vote<Groups, Ledger>;

/// A replica's promise and vote for one vnode.
pub type VnodeAcceptor = Acceptor<Groups, Ledger>;

/// Asks a replica to vote for groups that the sender has voted for.
#[derive(Clone, Debug, PartialEq)]
pub struct Proposal {
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// The vnode.
    pub vnode: VnodeId,
    /// The layout that the request was planned with.
    pub epoch: Epoch,
    /// The sender's vote.
    pub vote: VnodeVote,
    /// The sender's clock. The replica needs its datacenter's part of it before it votes.
    pub basis: Arc<VnodeClock>,
    /// How far the proposal is from a majority.
    pub standing: Standing,
}

/// Tells a replica when to apply a [`Proposal`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// Not yet: further votes are needed.
    Open,
    /// With its own vote, which makes the majority.
    Decisive,
    /// In any case.
    Committed,
}

/// The deltas of one transaction, which a replica applies atomically.
#[derive(Clone, Debug, PartialEq)]
pub struct GroupWrite {
    /// The last delta, and how the group is routed and acknowledged.
    pub last: WriteDelta,
    /// The other deltas in dot order, by row name. They belong to the same table and vnode.
    pub earlier: Vec<(Bytes, Delta)>,
}
