//! The options with which a node starts.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use meridian_crdt::SessionLimits;
use meridian_store::{HintLimits, StoreOptions};
use meridian_topology::{DcInfo, KeyspaceMap, NodeInfo, Topology};
use meridian_types::{Catalog, ConsistencyLevel, Limits, NodeId};

use super::own_functions::OwnFunctions;
use super::placements::PlacementCache;

/// Settings of tombstone garbage collection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ForgettingSettings {
    /// Whether this node collects tombstones. It always sends stability reports to peers that do.
    pub enabled: bool,
    /// The pause between two passes over all vnodes.
    pub every: Duration,
    /// The maximum difference between the cluster's wall clocks.
    pub max_skew: Duration,
}

impl ForgettingSettings {
    /// Collects every minute and assumes at most a minute of clock skew.
    pub const DEFAULT: Self =
        Self { enabled: true, every: Duration::from_secs(60), max_skew: Duration::from_secs(60) };
}

/// Everything that a node needs to start. The caller validates it.
#[derive(Clone, Debug)]
pub struct NodeOptions {
    /// The cluster's name. The node refuses peers of another cluster.
    pub cluster: String,
    /// The cluster's secret. The key that authenticates causal contexts is derived from it, so it
    /// must be the same on all nodes.
    pub secret: Vec<u8>,
    /// Which node of the topology this is.
    pub node: NodeId,
    /// The initial datacenters, racks, nodes and vnodes. It is the same on every node and never
    /// changes; layouts record later changes.
    pub topology: Topology,
    /// This node, if it is not in the initial topology.
    pub newcomer: Option<NodeInfo>,
    /// This node's datacenter, if it is not in the initial topology.
    pub new_dc: Option<DcInfo>,
    /// The replication factors of keyspaces that specify none.
    pub default_replication: KeyspaceMap,
    /// The initial keyspaces and tables, the same on every node.
    pub initial_catalog: Catalog,
    /// Merge functions in Rust, for tables that name them.
    pub merge_functions: OwnFunctions,
    /// Where the node keeps its data.
    pub data_dir: PathBuf,
    /// The internode address. Port 0 selects a free port.
    pub listen: SocketAddr,
    /// The host and port of each peer.
    pub peers: Vec<(NodeId, String)>,
    /// The consistency level of requests that specify none.
    pub default_consistency: ConsistencyLevel,
    /// The timeout of requests that other nodes forward.
    pub request_timeout: Duration,
    /// The upper limit of a client's timeout.
    pub max_timeout: Duration,
    /// How long the coordinator waits for a replica before it stores a hint.
    pub hint_after: Duration,
    /// The delay after which a read is hedged to another replica; `None` disables hedging.
    pub hedge_after: Option<Duration>,
    /// How often clocks are compared with each peer.
    pub anti_entropy_every: Duration,
    /// The gossip interval. It should be the same on all nodes, because the failure detector
    /// expects it of peers.
    pub gossip_every: Duration,
    /// The interval of keep-alive messages on a link.
    pub keep_alive: Duration,
    /// The silence after which a link counts as down.
    pub down_after: Duration,
    /// Request size limits.
    pub limits: Limits,
    /// The storage engine.
    pub store: StoreOptions,
    /// Limits on stored hints.
    pub hints: HintLimits,
    /// How much a session tracks exactly. It should be the same on all nodes.
    pub session: SessionLimits,
    /// Tombstone garbage collection.
    pub forgetting: ForgettingSettings,
    /// Verification of stored rows.
    pub verification: VerificationSettings,
    /// A cache that the nodes of one process can share.
    pub placements: Arc<PlacementCache>,
}

impl NodeOptions {
    /// This node; `None` if neither the topology nor [`Self::newcomer`] names it.
    #[must_use]
    pub fn own_node(&self) -> Option<&NodeInfo> {
        let newcomer = self.newcomer.as_ref().filter(|node| node.id == self.node);
        newcomer.or_else(|| self.topology.node(self.node))
    }

    /// The name of this node's datacenter.
    pub(crate) fn own_dc_name(&self) -> Option<&str> {
        let dc = self.own_node()?.dc;
        let new = self.new_dc.as_ref().filter(|new| new.id == dc).map(|new| new.name.as_str());
        new.or_else(|| self.topology.dc_name(dc))
    }

    /// 5 s for forwarded requests.
    pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
    /// No request waits longer than a minute.
    pub const MAX_TIMEOUT: Duration = Duration::from_secs(60);
    /// 2 s: several round trips of the longest link, and shorter than most clients wait.
    pub const HINT_AFTER: Duration = Duration::from_secs(2);
    /// 200 ms: far beyond a datacenter's p99, short beside a timeout.
    pub const HEDGE_AFTER: Duration = Duration::from_millis(200);
    /// 3 s: one digest per peer and keyspace when nothing differs.
    pub const ANTI_ENTROPY_EVERY: Duration = Duration::from_secs(3);
    /// 1 s: a silent node is suspect after 10 s and down after 30 s.
    pub const GOSSIP_EVERY: Duration = Duration::from_secs(1);
    /// 500 ms.
    pub const KEEP_ALIVE: Duration = Duration::from_millis(500);
    /// 3 s: six missed keep-alives.
    pub const DOWN_AFTER: Duration = Duration::from_secs(3);
}

/// Settings of periodic verification.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VerificationSettings {
    /// Whether this node starts verification rounds. It always answers those of its peers.
    pub enabled: bool,
    /// The time between the starts of two rounds.
    pub every: Duration,
}

impl VerificationSettings {
    /// Once a day.
    pub const DEFAULT: Self = Self { enabled: true, every: Duration::from_hours(24) };
}
