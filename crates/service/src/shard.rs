//! Slot routing for Redis Cluster clients.

use std::ops::RangeInclusive;

use meridian_types::NodeId;

/// A node as Redis Cluster clients see it, with its share of the 16,384 hash slots.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shard {
    /// The node.
    pub node: NodeId,
    /// Whether this is the responding node.
    pub is_own: bool,
    /// The address of its Redis Cluster listener, as `host:port`.
    pub address: String,
    /// The slots that clients should route to the node, in order.
    pub slots: Vec<RangeInclusive<u16>>,
}
