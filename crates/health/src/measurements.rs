//! What the checks look at. These types are the `measurements` object of `/health`.

use schemars::JsonSchema;
use serde::Serialize;

/// The inputs of the five checks. A value that the system does not report is null.
#[derive(Clone, Debug, Default, PartialEq, Serialize, JsonSchema)]
#[schemars(rename = "HealthMeasurements")]
pub struct Measurements {
    /// The period that rates and latencies cover. It is shorter than `health.window_s` after a start.
    pub window_seconds: f64,
    /// The resources that the process uses.
    pub node: ResourceUse,
    /// The nodes by state, including this one.
    pub cluster: Members,
    /// One entry for each keyspace and datacenter.
    pub data: Vec<Replication>,
    /// The client requests that this node received.
    pub performance: Performance,
    /// The node's limits and how much of each is taken.
    pub capacity: Capacity,
}

/// The resources that the process uses.
#[derive(Clone, Debug, Default, PartialEq, Serialize, JsonSchema)]
pub struct ResourceUse {
    /// The cores that the process may use, given its affinity and cgroup quota.
    pub cpu_cores: Option<f64>,
    /// The share of those cores that it used.
    pub cpu_percent: Option<f64>,
    /// Its resident memory.
    pub memory_bytes: Option<u64>,
    /// Its reads from storage devices.
    pub disk_read_bytes_per_second: Option<f64>,
    /// Its writes to storage devices.
    pub disk_written_bytes_per_second: Option<f64>,
    /// Incoming traffic of its network namespace: the container, or else the machine.
    pub network_received_bytes_per_second: Option<f64>,
    /// Outgoing traffic of its network namespace.
    pub network_sent_bytes_per_second: Option<f64>,
}

/// The names of the nodes in each state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Members {
    /// Nodes that are reachable and send heartbeats.
    pub up: Vec<String>,
    /// Nodes whose link is down or whose heartbeats are overdue.
    pub suspected: Vec<String>,
    /// Nodes that the failure detector has declared down.
    pub down: Vec<String>,
}

/// The replicas of one keyspace in one datacenter, as far as this node can reach them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(rename = "ReplicationHealth")]
pub struct Replication {
    /// The keyspace.
    pub keyspace: String,
    /// The datacenter.
    pub datacenter: String,
    /// The replicas that each vnode has there. During a change of the factor, the lower number.
    pub replication_factor: usize,
    /// The reachable replicas of the vnode that has the fewest.
    pub live_replicas: usize,
    /// The vnodes of the keyspace.
    pub vnodes: usize,
    /// The vnodes with an unreachable replica in this datacenter.
    pub under_replicated_vnodes: usize,
    /// The vnodes that have replicas in this datacenter, but no reachable majority of them.
    pub vnodes_without_quorum: usize,
    /// The consistency levels that a coordinator in this datacenter can meet for every key.
    pub available_levels: Vec<&'static str>,
    /// The levels that it could meet if all replicas were reachable and intact, but cannot now.
    pub unavailable_levels: Vec<&'static str>,
}

/// The data requests that clients sent to this node during the window.
#[derive(Clone, Debug, Default, PartialEq, Serialize, JsonSchema)]
pub struct Performance {
    /// Their number.
    pub requests: u64,
    /// Their rate.
    pub requests_per_second: f64,
    /// Those that failed with a server error, such as `timeout`. Invalid requests do not count.
    pub errors: u64,
    /// The errors as a share of the requests.
    pub error_percent: f64,
    /// The requests for one key. Only these count for latency, which otherwise depends on size.
    pub single_key_requests: u64,
    /// Their median latency.
    pub latency_p50_ms: Option<f64>,
    /// Their 99th percentile latency.
    pub latency_p99_ms: Option<f64>,
    /// Their 99.9th percentile latency.
    pub latency_p999_ms: Option<f64>,
}

/// The node's limits and how much of each is taken.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Capacity {
    /// Free space on the file system of the data directory.
    pub disk_free_bytes: Option<u64>,
    /// The size of that file system.
    pub disk_size_bytes: Option<u64>,
    /// Memory in use in the limiting cgroup, or else on the machine, without the page cache.
    pub memory_used_bytes: Option<u64>,
    /// The limit of that cgroup, or else the machine's memory.
    pub memory_limit_bytes: Option<u64>,
    /// The open file descriptors of the process.
    pub open_files: Option<u64>,
    /// Its limit on file descriptors.
    pub open_files_limit: Option<u64>,
    /// The client listeners.
    pub listeners: Vec<ListenerUse>,
}

/// The connections of one client listener.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub struct ListenerUse {
    /// `resp`, `resp_cluster`, `rest` or `grpc`.
    pub name: &'static str,
    /// The open connections.
    pub connections: u64,
    /// The most connections that it accepts.
    pub limit: u64,
}
