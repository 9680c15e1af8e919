//! What nodes of a datacenter say to each other while vnodes change their owners.

use meridian_types::{DcId, Epoch, KeyspaceId, NodeId, VnodeId};

use super::moves::{Report, Targets};

/// Asks a node, or tells it something.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MovesRequest {
    /// Refuse what does not ask these targets: [`super::MovesAction::AskSeal`]. Not answered; a
    /// [`Self::Sealed`] comes for each vnode, when that is durable.
    Seal {
        /// Of which keyspace.
        keyspace: KeyspaceId,
        /// The vnodes, and since when they have their targets.
        vnodes: Targets,
    },
    /// The sender does: [`super::MovesAction::ConfirmSeal`]. Not answered.
    Sealed {
        /// Of which keyspace.
        keyspace: KeyspaceId,
        /// The vnodes, and for which targets.
        vnodes: Targets,
    },
    /// Say how far you are: [`super::StewardAction::Ask`].
    Report {
        /// Of which keyspace.
        keyspace: KeyspaceId,
    },
    /// Have your datacenter give a keyspace that is about to be created its first layout, if that is another
    /// one than the cluster would have begun with.
    Begin {
        /// Which keyspace.
        keyspace: KeyspaceId,
        /// How many replicas the datacenter has.
        replicas: u8,
    },
    /// Say whether you know who holds the keyspace, and no request of yours goes by what was before. For whoever
    /// is about to change how many do.
    Knows {
        /// Which keyspace.
        keyspace: KeyspaceId,
        /// The datacenters whose layouts have changed, and their epochs.
        layouts: Vec<(DcId, Epoch)>,
    },
    /// Have everything of the keyspace that the other replicas have now.
    Compare {
        /// Which keyspace.
        keyspace: KeyspaceId,
        /// The fenced or dead replicas, which are not asked.
        without: Vec<NodeId>,
    },
    /// Acknowledge nothing to a node until it knows the current replication factors.
    Fence {
        /// The keyspace whose factor is about to change.
        keyspace: KeyspaceId,
        /// The unreachable node.
        node: NodeId,
    },
    /// Pull what the sender has left of some vnodes: [`super::MovesAction::Offer`].
    Take {
        /// Of which keyspace.
        keyspace: KeyspaceId,
        /// The vnodes.
        vnodes: Vec<VnodeId>,
    },
}

/// Answers a [`MovesRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MovesReply {
    /// How far the node is.
    Reported(Report),
    /// Whether it is so, or done, durably.
    Taken(bool),
}
