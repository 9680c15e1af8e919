//! What may be given: everything optional, nothing checked against anything else.

use std::collections::BTreeMap;

use serde::Deserialize;

/// The merged layers, typed.
#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(serde::Serialize))]
#[serde(deny_unknown_fields, default)]
#[derive(Default)]
pub(crate) struct Raw {
    pub(crate) node: Node,
    pub(crate) cluster: Cluster,
    pub(crate) peers: BTreeMap<String, String>,
    pub(crate) internode: Links,
    pub(crate) listen: Doors,
    pub(crate) tls: Tls,
    pub(crate) storage: Storage,
    pub(crate) l2: L2,
    pub(crate) replication: Replication,
    pub(crate) gc: Forgetting,
    pub(crate) verification: Verification,
    pub(crate) backup: Backup,
    pub(crate) health: Health,
    pub(crate) telemetry: Telemetry,
    pub(crate) limits: Limits,
}

macro_rules! section {
    ($name:ident { $($field:ident: $kind:ty),* $(,)? }) => {
        #[derive(Debug, Default, Deserialize)]
        #[cfg_attr(test, derive(serde::Serialize))]
        #[serde(deny_unknown_fields, default)]
        pub(crate) struct $name {
            $(pub(crate) $field: Option<$kind>,)*
        }
    };
}

section!(Node {
    name: String,
    datacenter: String,
    rack: String,
    join_as: String,
    data_dir: String,
    worker_threads: u64
});
section!(Cluster {
    name: String,
    secret: String,
    secret_file: String,
    accepted_secret: String,
    accepted_secret_file: String,
    topology: String,
    seeds: String,
    seed_timeout_s: u64
});
section!(Links {
    listen: String,
    advertise: String,
    keep_alive_ms: u64,
    down_after_ms: u64,
    gossip_interval_ms: u64,
    compression: bool,
    allow_unauthenticated: bool
});
section!(Doors {
    resp: String,
    resp_cluster: String,
    resp_cluster_announced: String,
    rest: String,
    grpc: String,
    advertise: String,
    resp_transactions: String,
    resp_pipelines: String,
    resp_keyspace_events: String,
    password: String,
    password_file: String,
    allow_unauthenticated: bool,
    allow_open_listeners: bool,
});
section!(Tls {
    cert_file: String,
    key_file: String,
    ca_file: String,
    internode: String,
    clients: String,
    require_client_cert: bool,
    expiry_warning_days: u64,
});
section!(Storage {
    sync: String,
    sync_interval_ms: u64,
    sync_writes: u64,
    memory_mb: u64,
    row_cache_mb: u64,
    block_cache_mb: u64,
    memtable_mb: u64,
    memtables_mb: u64,
    wal_segment_mb: u64,
    compaction_mb_per_s: u64,
    workers: u64,
});
section!(L2 {
    redis: String,
    redis_password: String,
    redis_password_file: String,
    memcached: String,
    timeout_ms: u64,
    entry_bytes: u64,
});
section!(Replication {
    default_consistency: String,
    request_timeout_ms: u64,
    hint_window_s: u64,
    hint_memory_mb: u64,
    anti_entropy_interval_ms: u64,
});
section!(Forgetting { enabled: bool, interval_s: u64, max_skew_s: u64 });
section!(Health {
    window_s: u64,
    latency_p99_ms: u64,
    error_percent: u64,
    min_requests_per_s: u64,
    cpu_percent: u64,
    memory_percent: u64,
    disk_mb_per_s: u64,
    network_mb_per_s: u64,
    replication_lag_s: u64,
});
section!(Verification { enabled: bool, interval_s: u64 });
section!(Backup { location: String, s3_endpoint: String, key_file: String });
section!(Telemetry { level: String, format: String, otlp_endpoint: String, trace_one_in: u64 });
section!(Limits {
    key_bytes: u64,
    value_bytes: u64,
    batch_keys: u64,
    page_rows: u64,
    connections: u64,
});
