//! The messages of a leading replica.

use std::sync::Arc;

use bytes::Bytes;
use meridian_crdt::{Context, Delta, LiveEntry, VnodeClock};
use meridian_service::Transaction;
use meridian_types::{ConsistencyLevel, Epoch, KeyspaceId, ReadClass, TableId, VnodeId};

use crate::message::WriteDelta;

/// A transaction on its way to the replica that runs it.
#[derive(Clone, Debug, PartialEq)]
pub struct ForwardedTransaction {
    /// The transaction.
    pub transaction: Transaction,
    /// The level with whose replicas the receiver catches up first. A session can raise it above
    /// the transaction's level.
    pub read_at: ConsistencyLevel,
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
    /// Whether the sender also asks for the vnode's [`super::Lease`].
    pub leads: bool,
    /// Dots that the replica must have before it answers. It pulls them from the sender.
    pub needs: Option<Context>,
    /// A transaction that the replica tries on this table without storing anything, to find
    /// [`ProbeReply::entries`].
    pub trial: Option<(TableId, Arc<Transaction>)>,
}

/// A replica's answer to a [`Probe`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProbeReply {
    /// The vnode's clock. Its writes are as durable as the sync policy requires.
    pub clock: Arc<VnodeClock>,
    /// The live entries that the trial read under that clock. The leader must not have lost any.
    pub entries: Vec<LiveEntry>,
}

/// The deltas of one transaction, which a replica applies atomically.
#[derive(Clone, Debug, PartialEq)]
pub struct GroupWrite {
    /// The last delta, and how the group is routed and acknowledged.
    pub last: WriteDelta,
    /// The other deltas in dot order, by row name. They belong to the same table and vnode.
    pub earlier: Vec<(Bytes, Delta)>,
    /// What the receiver checks before it acknowledges; `None` for no check.
    pub basis: Option<Basis>,
}

/// The state from which a group was computed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Basis {
    /// The leading replica's clock at that moment.
    Clock(Arc<VnodeClock>),
    /// An earlier attempt computed the group, and its clock is no longer known.
    Retry,
}
