//! The one table of keys.

use crate::health;
pub use crate::key::{Default, Key, Kind};
use crate::key::{derived_size, key, number};

/// Section of a map from a node's name to its address.
pub(crate) const PEERS: &str = "peers";

const LEVELS: [&str; 9] =
    ["ANY", "ONE", "LOCAL_ONE", "TWO", "THREE", "QUORUM", "LOCAL_QUORUM", "EACH_QUORUM", "ALL"];

const TLS_MODES: [&str; 3] = ["off", "optional", "required"];

/// Every key, in the order of the reference. `peers.<node>` is beside it: one key per node.
pub const KEYS: &[Key] = &[
    key(
        "node.name",
        Kind::Text,
        Default::Required(
            "add the node's name in the topology under [node], such as name = \"us-1\"",
        ),
        "Name of this node, unique in the cluster. Optional if the topology has only one node.",
    ),
    key(
        "node.datacenter",
        Kind::Text,
        Default::Unset,
        "Datacenter of this node. Required for a node that gets its ID from the seeds.",
    ),
    key(
        "node.rack",
        Kind::Text,
        Default::Unset,
        "Rack of this node. Required for a node that gets its ID from the seeds.",
    ),
    key(
        "node.join_as",
        Kind::Text,
        Default::Unset,
        "Assigns an ID by hand to a node that is not in the initial topology: its \
         `datacenter/rack/node-id`, such as `eu/r2/10`. The ID must never have been used by \
         another node. Not needed with `cluster.seeds`.",
    ),
    key(
        "node.data_dir",
        Kind::Path,
        Default::Text("meridian-data"),
        "Directory for the WAL, SSTables, hints and node identity. A node refuses to open a \
         directory that belongs to another node or cluster.",
    ),
    number(
        "node.worker_threads",
        [0, 0, 1_024],
        "threads",
        "Threads that serve requests; 0 means one per core.",
    ),
    key(
        "cluster.name",
        Kind::Text,
        Default::Text("meridian"),
        "Cluster name. Peers and data directories with a different cluster name are rejected. A \
         node that gets its ID from the seeds uses their cluster's name by default.",
    ),
    key(
        "cluster.secret",
        Kind::Secret,
        Default::Required(
            "add secret = \"...\" under [cluster], identical on all nodes; generate one with \
             `head -c 32 /dev/urandom | base64`",
        ),
        "Key that authenticates causal contexts, so that a forged context cannot discard writes. \
         At least 16 characters, and identical on all nodes. To change it, use \
         `accepted_secret`.",
    ),
    key(
        "cluster.secret_file",
        Kind::Path,
        Default::Unset,
        "File that contains `secret` on one line. Use it instead of that key.",
    ),
    key(
        "cluster.accepted_secret",
        Kind::Secret,
        Default::Unset,
        "A second secret whose nodes, contexts, sessions and watch cursors are accepted while the \
         cluster changes to or from it.",
    ),
    key("cluster.accepted_secret_file", Kind::Path, Default::Unset, "File with `accepted_secret`."),
    key(
        "cluster.topology",
        Kind::Text,
        Default::Text("one-node"),
        "Initial datacenters, racks, nodes and default replication factors: the name of a \
         built-in topology, the path of a topology file (ending in `.toml`), or its contents as a \
         multi-line string. If it is not set and `seeds` is, the node gets it from a seed.",
    ),
    key(
        "cluster.seeds",
        Kind::Text,
        Default::Unset,
        "Internode addresses (`host:port`) of up to 16 nodes, as a list or separated by commas. A \
         node asks them for the addresses of the others and, unless `topology` names it, for its ID.",
    ),
    number(
        "cluster.seed_timeout_s",
        [1, 5, 3_600],
        "seconds",
        "How long a node with an empty data directory waits for a seed to accept it before it exits.",
    ),
    key(
        "internode.listen",
        Kind::Address,
        Default::Text("127.0.0.1:5001"),
        "Listen address for connections from other nodes. Other nodes can join a one-node \
         topology only if this key is set explicitly.",
    ),
    key(
        "internode.advertise",
        Kind::Text,
        Default::Unset,
        "The `host` or `host:port` at which other nodes reach this one, if it differs from \
         `listen`. Required if that is a wildcard address and `cluster.seeds` is set.",
    ),
    number(
        "internode.keep_alive_ms",
        [10, 500, 60_000],
        "milliseconds",
        "Interval between keep-alive probes on a connection in use. Idle ones \
         [probe less often](../internals/membership.md#links).",
    ),
    number(
        "internode.down_after_ms",
        [50, 3_000, 600_000],
        "milliseconds",
        "Mark a peer down after its connection has been silent for this long. Writes for it then \
         become hints, and requests whose consistency level needs it fail. Use at least twice \
         `keep_alive_ms`, and six times the longest round trip.",
    ),
    number(
        "internode.gossip_interval_ms",
        [20, 1_000, 60_000],
        "milliseconds",
        "Gossip interval; use the same value on all nodes. A silent node is suspected (queried \
         last) after about 10 intervals and marked down (not queried) after about 30.",
    ),
    key(
        "internode.compression",
        Kind::Bool,
        Default::Bool(true),
        "Compress what this node sends to other datacenters. Turn it off if someone who can write \
         values can also watch the link: packet sizes reveal whether values resemble each other.",
    ),
    key(
        "internode.allow_unauthenticated",
        Kind::Bool,
        Default::Bool(false),
        "Allow a non-loopback internode address although `tls.internode` is not `required`. Use \
         only behind a firewall, because anyone who can reach the port can read and write all data.",
    ),
    key(
        "listen.resp",
        Kind::Switchable,
        Default::Text("127.0.0.1:7001"),
        "Listen address for Redis clients (RESP).",
    ),
    key(
        "listen.resp_cluster",
        Kind::Switchable,
        Default::Text("off"),
        "Listen address for Redis Cluster clients, which connect directly to the leading replica \
         of a key. Clients are redirected only to nodes in the same datacenter that enable this \
         listener.",
    ),
    key(
        "listen.resp_cluster_announced",
        Kind::Text,
        Default::Unset,
        "The `host:port` advertised to Redis Cluster clients, if it differs from `resp_cluster`. \
         Required if that is a wildcard address and `advertise` is not set.",
    ),
    key(
        "listen.rest",
        Kind::Switchable,
        Default::Text("127.0.0.1:8001"),
        "Listen address for the REST API, `/metrics` and `/health`.",
    ),
    key(
        "listen.grpc",
        Kind::Switchable,
        Default::Text("127.0.0.1:9001"),
        "Listen address for gRPC, which the Rust client and the CLI use.",
    ),
    key(
        "listen.advertise",
        Kind::Text,
        Default::Unset,
        "The host at which clients reach this node, as `meridian nodes` shows it. Default: each \
         listener's address, or the internode host for a wildcard address.",
    ),
    key(
        "listen.resp_transactions",
        Kind::Word(&["strict", "pipelined"]),
        Default::Text("strict"),
        "Handling of a MULTI/EXEC block that cannot run atomically, such as several reads of an \
         untyped table. `strict` rejects it. `pipelined` runs its commands one by one: other \
         clients see partial results, and a crash loses the remaining commands.",
    ),
    key(
        "listen.resp_pipelines",
        Kind::Word(&["ordered", "unordered"]),
        Default::Text("ordered"),
        "Order of the commands of one RESP connection. With `ordered`, a client that sees a write \
         also sees the connection's earlier writes. `unordered` runs commands on different keys \
         concurrently, which is faster for bulk loads but breaks patterns such as a write \
         followed by an unlock.",
    ),
    key(
        "listen.resp_keyspace_events",
        Kind::Text,
        Default::Unset,
        "Redis's `notify-keyspace-events`, such as `Ex`. Use the same value on all nodes. \
         `CONFIG SET` overrides it until all nodes of the datacenter have stopped.",
    ),
    key(
        "listen.password",
        Kind::Secret,
        Default::Unset,
        "Password required on all client listeners: AUTH for RESP, a bearer token for REST and \
         gRPC.",
    ),
    key(
        "listen.password_file",
        Kind::Path,
        Default::Unset,
        "File that contains `password` on one line. Use it instead of that key.",
    ),
    key(
        "listen.allow_unauthenticated",
        Kind::Bool,
        Default::Bool(false),
        "Allow non-loopback client addresses without a login or client certificates. Use only \
         behind a firewall, because anyone who can reach the port can read and write all data.",
    ),
    key(
        "listen.allow_open_listeners",
        Kind::Bool,
        Default::Bool(false),
        "Sets both `listen.allow_unauthenticated` and `internode.allow_unauthenticated`.",
    ),
    key(
        "tls.cert_file",
        Kind::Path,
        Default::Unset,
        "The node's certificate in PEM format, followed by any intermediate certificates. The \
         node reloads this file and the next two when they change.",
    ),
    key("tls.key_file", Kind::Path, Default::Unset, "The certificate's unencrypted private key."),
    key(
        "tls.ca_file",
        Kind::Path,
        Default::Unset,
        "The CAs that are trusted to sign the certificates of nodes and clients.",
    ),
    key(
        "tls.internode",
        Kind::Word(&TLS_MODES),
        Default::Unset,
        "Mutual TLS between nodes. `required` if one of the three files is set, otherwise `off`. \
         `optional` also connects to nodes without TLS, for a rolling migration.",
    ),
    key(
        "tls.clients",
        Kind::Word(&TLS_MODES),
        Default::Unset,
        "TLS on all client listeners. `required` if one of the three files is set, otherwise \
         `off`. `optional` serves TLS and plaintext on the same ports.",
    ),
    key(
        "tls.require_client_cert",
        Kind::Bool,
        Default::Bool(false),
        "Accept only clients with a certificate from a CA in `ca_file`. It does not replace a login.",
    ),
    number(
        "tls.expiry_warning_days",
        [0, 30, 3_650],
        "days",
        "`meridian doctor` warns this long before a certificate expires.",
    ),
    key(
        "storage.sync",
        Kind::Word(&["every", "always", "os"]),
        Default::Text("every"),
        "WAL fsync policy. `every` syncs after `sync_interval_ms` or `sync_writes`, which bounds \
         what one node loses in a power cut. `always` syncs before a replica acknowledges a write \
         (group commit). `os` leaves syncing to the operating system.",
    ),
    number(
        "storage.sync_interval_ms",
        [1, 100, 60_000],
        "milliseconds",
        "Maximum time between a write and its fsync under the `every` policy.",
    ),
    number(
        "storage.sync_writes",
        [1, 1_000, 10_000_000],
        "writes",
        "Maximum number of writes between two fsyncs under the `every` policy.",
    ),
    derived_size(
        "storage.memory_mb",
        [16, 1 << 24],
        "Memory budget of the process; the next four keys override its parts. By default \
         a third of the machine's memory, or of the cgroup limit if that is lower.",
    ),
    derived_size(
        "storage.row_cache_mb",
        [0, 1 << 20],
        "Cache of rows (L1), shared by all tables. By default a share of the budget, at most 1024. \
         0 disables it and the cache of merge results.",
    ),
    derived_size(
        "storage.block_cache_mb",
        [1, 1 << 20],
        "Cache of uncompressed blocks, shared by all tables. By default the rest of the budget.",
    ),
    derived_size(
        "storage.memtable_mb",
        [1, 4_096],
        "Size at which a table's memtable is flushed. A larger value means fewer, larger flushes \
         and a longer WAL replay at startup. By default half of `memtables_mb`, at most 64.",
    ),
    derived_size(
        "storage.memtables_mb",
        [4, 1 << 20],
        "Total size of all active and immutable memtables. At least `memtable_mb`. By default a \
         share of the budget, at most 1024.",
    ),
    number(
        "storage.wal_segment_mb",
        [1, 1_024, 65_536],
        "MiB",
        "Maximum size of a WAL segment. A segment also ends after 10 minutes, or at a memtable \
         flush once it has 64 MiB. It is deleted when all its writes are flushed.",
    ),
    number(
        "storage.compaction_mb_per_s",
        [0, 0, 1 << 20],
        "MiB/s",
        "Limit on how fast compactions write; 0 means no limit. Flushes count but never wait.",
    ),
    number("storage.workers", [1, 2, 64], "threads", "Threads for flushes and compaction."),
    key(
        "l2.redis",
        Kind::Text,
        Default::Unset,
        "Redis servers of the L2 cache, as `host:port` separated by commas. All nodes of a \
         datacenter must list the same ones.",
    ),
    key("l2.redis_password", Kind::Secret, Default::Unset, "Password of the Redis servers."),
    key("l2.redis_password_file", Kind::Path, Default::Unset, "File that holds that password."),
    key("l2.memcached", Kind::Text, Default::Unset, "Memcached servers, listed like `l2.redis`."),
    number(
        "l2.timeout_ms",
        [1, 100, 60_000],
        "ms",
        "A cache server that takes longer to answer is bypassed until it passes a check.",
    ),
    number(
        "l2.entry_bytes",
        [1 << 10, 1_000_000, 16 << 20],
        "bytes",
        "Larger rows are not cached. The default fits Memcached's default item size.",
    ),
    key(
        "replication.default_consistency",
        Kind::Word(&LEVELS),
        Default::Text("LOCAL_QUORUM"),
        "Consistency level of requests that do not specify one.",
    ),
    number(
        "replication.request_timeout_ms",
        [10, 2_000, 60_000],
        "milliseconds",
        "Timeout of requests that do not specify one.",
    ),
    number(
        "replication.hint_window_s",
        [0, 10_800, 604_800],
        "seconds",
        "Hinted handoff window: how long hints are kept for an unreachable replica. Anti-entropy \
         repairs longer outages. 0 disables hints.",
    ),
    derived_size(
        "replication.hint_memory_mb",
        [64, 1_024],
        "Memory budget for hints, however many are on disk. Half is for hints that wait to be \
         written; a burst beyond that is left to anti-entropy. By default 128, or down to 64 on a small node.",
    ),
    number(
        "replication.anti_entropy_interval_ms",
        [100, 3_000, 3_600_000],
        "milliseconds",
        "Interval at which replicas compare vnode clocks and pull missing writes. It grows up to \
         fivefold while replicas are idle and in sync.",
    ),
    key(
        "gc.enabled",
        Kind::Bool,
        Default::Bool(true),
        "Garbage-collect tombstones and expired values once every replica has stored them \
         durably. If disabled, they are kept forever.",
    ),
    number("gc.interval_s", [1, 60, 86_400], "seconds", "Pause between garbage collection passes."),
    number(
        "gc.max_skew_s",
        [1, 60, 86_400],
        "seconds",
        "Maximum expected clock skew between nodes. Expired values are retained for three times \
         this period, and tombstones of last-write-wins tables for twice this period.",
    ),
    key(
        "verification.enabled",
        Kind::Bool,
        Default::Bool(true),
        "Compare replicas row by row in the background and repair silent data loss.",
    ),
    number(
        "verification.interval_s",
        [1, 86_400, 31_536_000],
        "seconds",
        "Interval between full comparisons. If a pass takes longer \
         than the interval, the next one starts immediately.",
    ),
    key(
        "backup.location",
        Kind::Text,
        Default::Unset,
        "Shared directory or `s3://BUCKET/PREFIX` that this node reads and writes for \
         [direct backups and restores](../backup.md#let-the-nodes-copy).",
    ),
    key(
        "backup.s3_endpoint",
        Kind::Text,
        Default::Unset,
        "URL of that location's S3 server, unless it is Amazon S3.",
    ),
    key(
        "backup.key_file",
        Kind::Path,
        Default::Unset,
        "File with the key of that location, if it is encrypted.",
    ),
    health::WINDOW,
    health::LATENCY,
    health::ERRORS,
    health::THROUGHPUT,
    health::CPU,
    health::MEMORY,
    health::DISK,
    health::NETWORK,
    health::LAG,
    key(
        "telemetry.level",
        Kind::Text,
        Default::Text("info"),
        "Log level (`error`, `warn`, `info`, `debug` or `trace`), or a comma-separated list of a \
         level and `target=level` pairs. Without a level, other targets log at `warn`. SIGHUP \
         reloads it.",
    ),
    key(
        "telemetry.format",
        Kind::Word(&["text", "json"]),
        Default::Text("text"),
        "Format of the log, which is written to standard error.",
    ),
    key(
        "telemetry.otlp_endpoint",
        Kind::Text,
        Default::Unset,
        "URL of an OTLP/HTTP collector, such as `http://127.0.0.1:4318`. Turns tracing on.",
    ),
    number(
        "telemetry.trace_one_in",
        [0, 100, 1_000_000_000],
        "requests",
        "Trace one in this many requests that have no `traceparent` header; 0 traces none of them.",
    ),
    number("limits.key_bytes", [1, 4_096, 4_096], "bytes", "Maximum key size."),
    number(
        "limits.value_bytes",
        [1, 8 << 20, 8 << 20],
        "bytes",
        "Maximum value size. A value must fit in one message.",
    ),
    number(
        "limits.batch_keys",
        [1, 10_000, 100_000],
        "keys",
        "Maximum number of keys in a batch or multi-get.",
    ),
    number(
        "limits.page_rows",
        [1, 10_000, 100_000],
        "rows",
        "Maximum number of rows in a scan page.",
    ),
    number(
        "limits.connections",
        [1, 10_000, 1_000_000],
        "connections",
        "Maximum number of connections per client listener; further ones are rejected. An idle \
         connection uses a few KiB.",
    ),
];

/// The key with this path.
#[must_use]
pub(crate) fn find(path: &str) -> Option<&'static Key> {
    KEYS.iter().find(|key| key.path == path)
}

/// The environment variable that sets a key.
pub(crate) fn variable(path: &str) -> String {
    format!("MERIDIAN_{}", path.replace('.', "__").replace('-', "_").to_ascii_uppercase())
}
