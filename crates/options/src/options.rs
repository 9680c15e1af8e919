//! The validated options, typed as those who act on them want them.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use meridian_tls::NodeTlsOptions;
use meridian_topology::{DcInfo, NodeInfo, Shape};
use meridian_types::{ConsistencyLevel, DcId, Limits, NodeId};

use crate::DiscoveryOptions;

/// A text that is never shown.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(String);

impl Secret {
    /// Keeps a text from being shown.
    #[must_use]
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    /// The text itself: for comparing and deriving keys, never for messages.
    #[must_use]
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(hidden)")
    }
}

/// Everything a node needs to know before it starts. Total, and consistent in itself.
#[derive(Clone, Debug)]
pub struct Options {
    /// This node.
    pub node: NodeOptions,
    /// Its cluster.
    pub cluster: ClusterOptions,
    /// The `[peers]` table: the `host:port` at which this node dials other nodes, by ID.
    pub peers: BTreeMap<NodeId, String>,
    /// Seeds and advertised addresses.
    pub discovery: DiscoveryOptions,
    /// The links between nodes.
    pub links: LinksOptions,
    /// The doors for clients.
    pub doors: DoorsOptions,
    /// TLS, if any connection uses it.
    pub tls: Option<NodeTlsOptions>,
    /// The storage engine.
    pub storage: StorageOptions,
    /// The L2 cache servers.
    pub l2: meridian_cache::CacheOptions,
    /// The thresholds of the health checks.
    pub health: meridian_health::Thresholds,
    /// The threshold for the lag behind another datacenter, or zero.
    pub lag_limit: Duration,
    /// Requests and what keeps replicas equal.
    pub replication: ReplicationOptions,
    /// What becomes of deletes.
    pub forgetting: ForgettingOptions,
    /// How what replicas store is compared.
    pub verification: VerificationOptions,
    /// Logs.
    pub telemetry: TelemetryOptions,
    /// Direct backups.
    pub backup: crate::BackupOptions,
    /// Trace export.
    pub traces: crate::TraceOptions,
    /// Bounds.
    pub limits: LimitsOptions,
}

/// This node.
#[derive(Clone, Debug)]
pub struct NodeOptions {
    /// Its name.
    pub name: String,
    /// Its number.
    pub id: NodeId,
    /// Its datacenter.
    pub dc: DcId,
    /// The whole of it, if the shape does not name it.
    pub newcomer: Option<NodeInfo>,
    /// Its datacenter, if the shape does not name that.
    pub new_dc: Option<DcInfo>,
    /// Where it keeps everything.
    pub data_dir: PathBuf,
    /// Threads that serve requests; `None` takes one per core.
    pub worker_threads: Option<usize>,
}

/// The cluster.
#[derive(Clone, Debug)]
pub struct ClusterOptions {
    /// Its name.
    pub name: String,
    /// What seals causal contexts.
    pub secret: Secret,
    /// The next or the previous secret.
    pub accepted_secret: Option<Secret>,
    /// Its datacenters, racks, nodes and default replication.
    pub shape: Shape,
}

/// The links between nodes.
#[derive(Clone, Debug)]
pub struct LinksOptions {
    /// Where other nodes reach this one; `None` in a cluster of one.
    pub listen: Option<SocketAddr>,
    /// How often a silent link is asked whether it lives.
    pub keep_alive: Duration,
    /// How long a link may be silent before the node behind it is down.
    pub down_after: Duration,
    /// How often a node gossips.
    pub gossip_interval: Duration,
    /// Whether data for other datacenters is compressed.
    pub compression: bool,
}

/// The doors for clients.
#[derive(Clone, Debug)]
pub struct DoorsOptions {
    /// RESP, where open.
    pub resp: Option<SocketAddr>,
    /// RESP for Redis Cluster clients, where open.
    pub resp_cluster: Option<SocketAddr>,
    /// Where they reach it, if that is not where it listens.
    pub resp_cluster_announced: Option<String>,
    /// REST, where open.
    pub rest: Option<SocketAddr>,
    /// gRPC, where open.
    pub grpc: Option<SocketAddr>,
    /// Whether `MULTI` on RESP takes what is no single step, too.
    pub resp_pipelined_transactions: bool,
    /// Asked for at every door.
    pub password: Option<Secret>,
}

/// When a write is durable on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SyncPolicy {
    /// After `interval` or `writes`, whichever is first.
    Every {
        /// The longest time between a write and its sync.
        interval: Duration,
        /// The most writes between two syncs.
        writes: u32,
    },
    /// Before it is acknowledged.
    Always,
    /// When the operating system likes.
    Os,
}

/// The storage engine.
#[derive(Clone, Debug)]
pub struct StorageOptions {
    /// When a write is durable.
    pub sync: SyncPolicy,
    /// The budget that the sizes of the caches and memtables were derived from.
    pub memory_bytes: u64,
    /// The size of the row cache.
    pub row_cache_bytes: u64,
    /// The size of the cache of merge results.
    pub merge_cache_bytes: u64,
    /// Bytes of blocks in memory.
    pub block_cache_bytes: u64,
    /// Bytes of one table's memtable.
    pub memtable_bytes: usize,
    /// Bytes of all memtables.
    pub memtables_bytes: usize,
    /// Bytes after which a new WAL file begins.
    pub wal_segment_bytes: u64,
    /// The limit on how fast compactions write, in bytes per second.
    pub compaction_rate: Option<u64>,
    /// Threads that flush and compact.
    pub workers: usize,
}

/// Requests and what keeps replicas equal.
#[derive(Clone, Debug)]
pub struct ReplicationOptions {
    /// Level of requests that name none.
    pub default_consistency: ConsistencyLevel,
    /// Deadline of requests that name none.
    pub request_timeout: Duration,
    /// How long hints are kept.
    pub hint_window: Duration,
    /// Memory budget for hints, in bytes.
    pub hint_memory_bytes: usize,
    /// How often replicas compare their clocks.
    pub anti_entropy_interval: Duration,
}

/// What becomes of deletes and of what has expired.
#[derive(Clone, Debug)]
pub struct ForgettingOptions {
    /// Whether they are forgotten when all replicas know them.
    pub enabled: bool,
    /// How long a node waits after it looked through what it may forget.
    pub interval: Duration,
    /// By how much wall clocks may differ.
    pub max_skew: Duration,
}

/// How what replicas store is compared.
#[derive(Clone, Debug)]
pub struct VerificationOptions {
    /// Whether this node does so with what it leads.
    pub enabled: bool,
    /// How often everything is compared.
    pub interval: Duration,
}

/// How log lines are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// For people.
    Text,
    /// For programs.
    Json,
}

/// Logs.
#[derive(Clone, Debug)]
pub struct TelemetryOptions {
    /// A level, or a list of `target=level`.
    pub level: String,
    /// How lines are written.
    pub format: LogFormat,
}

/// Bounds.
#[derive(Clone, Copy, Debug)]
pub struct LimitsOptions {
    /// Sizes of keys, values, batches and pages.
    pub sizes: Limits,
    /// Most connections of each door.
    pub connections: usize,
}
