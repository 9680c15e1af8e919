//! Datacenter layouts and topology changes.

use std::collections::BTreeMap;

use meridian_types::Millis;

/// Shows a datacenter's layout, or plans, starts or stops a topology change. Nodes are identified
/// by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChangeLayout {
    /// Defaults to the datacenter of the nodes in `edits`, or else to the coordinator's.
    pub datacenter: Option<String>,
    /// The edits. If empty, the response reports the current status.
    pub edits: Vec<LayoutEdit>,
    /// Permanently lost nodes, which the change does not wait for. With [`LayoutEdit::Remove`],
    /// name the datacenter here if all its nodes are lost.
    pub gone: Vec<String>,
    /// Whether to plan, start or stop the change.
    pub step: LayoutStep,
}

/// One topology edit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LayoutEdit {
    /// Decommissions a node, moving its vnodes to other nodes.
    Leave(String),
    /// Adds a new or previously decommissioned node and moves a share of the vnodes to it.
    Join {
        /// The node's name.
        node: String,
        /// Required if the node is new to the cluster.
        new: Option<NewNode>,
    },
    /// Moves all vnodes of one node to a replacement.
    Replace {
        /// The node to replace.
        node: String,
        /// The replacement.
        by: String,
        /// Required if the replacement is new to the cluster.
        new: Option<NewNode>,
    },
    /// Sets a node's capacity, which determines its share of the vnodes.
    Weigh {
        /// The node's name.
        node: String,
        /// The relative capacity; 1000 is the default.
        thousandths: u32,
    },
    /// Moves a node to another rack.
    MoveRack {
        /// The node's name.
        node: String,
        /// The new rack.
        rack: String,
    },
    /// Rebalances vnodes across the current nodes.
    Rebalance,
    /// Removes a node that has been decommissioned and shut down.
    Forget(String),
    /// Sets a keyspace's replication factor in the datacenter. Cannot be combined with other edits.
    Replicas {
        /// The keyspace.
        keyspace: String,
        /// The replication factor; 0 removes all replicas from the datacenter.
        replicas: u8,
    },
    /// Adds the datacenter with its first node. Cannot be combined with other edits.
    Found {
        /// The node's name.
        node: String,
        /// The node's id, rack and address.
        new: NewNode,
    },
    /// Removes the datacenter, which must have no replicas unless it is listed in
    /// [`ChangeLayout::gone`]. Cannot be combined with other edits.
    Remove,
}

/// A node that is new to the cluster. The values must match its `node.join_as` setting.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NewNode {
    /// The node id. Ids must never be reused.
    pub number: u32,
    /// Its rack.
    pub rack: String,
    /// The internode address, as `host:port`.
    pub address: String,
}

/// Whether to plan, start or stop the change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LayoutStep {
    /// A dry run that changes nothing.
    #[default]
    Plan,
    /// Starts the change. Data then migrates in the background.
    Commit,
    /// Stops the change in progress. Vnodes that have already moved stay on their new nodes.
    Stop,
}

/// A datacenter's layout and the data movement that a change causes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LayoutView {
    /// The datacenter.
    pub datacenter: String,
    /// The layout version, which grows with every committed update.
    pub version: u64,
    /// Its nodes, by name.
    pub nodes: BTreeMap<String, NodeShare>,
    /// The data transfers that the change requires.
    pub flows: Vec<LayoutFlow>,
    /// The estimated duration of the transfers.
    pub takes: Millis,
    /// Warnings to review before committing, most severe first.
    pub risks: Vec<String>,
    /// The keyspaces with a migration in progress.
    pub moving: Vec<LayoutProgress>,
}

/// A node's share of the layout.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeShare {
    /// The number of vnodes that the node owns, across all keyspaces.
    pub vnodes: u64,
    /// Whether the node is being decommissioned.
    pub leaves: bool,
    /// For a decommissioned node: vnode copies not yet dropped, plus writes not yet delivered. The
    /// node can be shut down when this is 0.
    pub keeps: u64,
}

/// A data transfer between two nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LayoutFlow {
    /// The source node.
    pub from: String,
    /// The destination node.
    pub to: String,
    /// The number of vnodes.
    pub vnodes: u64,
    /// The estimated size in bytes.
    pub bytes: u64,
}

/// The migration progress of a keyspace.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LayoutProgress {
    /// The keyspace.
    pub keyspace: String,
    /// The number of vnodes to move.
    pub planned: u64,
    /// The number of vnodes moved so far.
    pub moved: u64,
    /// The number of replicas still to be copied.
    pub copying: u64,
    /// The number of new replicas that lack only recent writes.
    pub catching_up: u64,
    /// The number of old replicas waiting to be dropped.
    pub leaving: u64,
    /// The number of replicas waiting for an operator to accept data loss.
    pub lost: u64,
    /// The number of vnodes waiting for each unreachable node.
    pub missing: BTreeMap<String, u64>,
    /// The current and target replication factors in this datacenter.
    pub replicas: (u64, u64),
    /// The nodes or datacenters that the next replication factor step is waiting for.
    pub waits_for: Vec<String>,
    /// Vnodes migrated per minute, once known.
    pub a_minute: Option<u64>,
}

impl LayoutProgress {
    /// The estimated remaining time at the current rate.
    #[must_use]
    pub fn left(&self) -> Option<Millis> {
        let left = self.planned.saturating_sub(self.moved);
        Some(Millis(left.saturating_mul(60_000).checked_div(self.a_minute?)?))
    }
}
