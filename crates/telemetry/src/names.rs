//! Every metric's name. Counters get `_total` behind theirs, times `_seconds`.

/// Before every name.
pub(crate) const PREFIX: &str = "meridian";

/// A name and what it counts.
pub(crate) type Named = (&'static str, &'static str);

pub(crate) const REQUEST_DURATION: Named =
    ("request_duration", "Client request latency, from arrival at the listener to the response");
pub(crate) const REQUEST_ERRORS: Named =
    ("request_errors", "Client requests that failed, by error code");
pub(crate) const REQUEST_FAILURES: Named = (
    "request_failures",
    "Data requests that failed with a server error, such as a timeout or a missing quorum",
);

pub(crate) const HEALTH_STATUS: Named =
    ("health_status", "Status of a health check: 0 ok, 1 degraded, 2 failed");
pub(crate) const PANICS: Named = ("panics", "Tasks and requests that ended in a panic");
pub(crate) const NODES: Named = ("nodes", "Nodes of the cluster by state, as this node sees them");
pub(crate) const REPLICATION_FACTOR: Named =
    ("replication_factor", "Replicas that each key of a keyspace has in a datacenter");
pub(crate) const CERTIFICATE_EXPIRY: Named = (
    "certificate_expiry_timestamp_seconds",
    "Unix time of the first expiry among the certificates in use from a TLS file",
);
pub(crate) const RECOVERY_POINT: Named = (
    "backup_recovery_point_timestamp_seconds",
    "Unix time of the newest saved state that a backup command has reported to this node",
);
pub(crate) const LIVE_REPLICAS: Named =
    ("live_replicas", "Replicas that this node can reach, for the vnode with the fewest");

pub(crate) const DOOR_LIMIT: Named = ("door_connection_limit", "Limit on open client connections");
pub(crate) const DOOR_CONNECTIONS: Named = ("door_connections", "Open client connections");
pub(crate) const DOOR_ACCEPTED: Named = ("door_accepted", "Client connections accepted");
pub(crate) const DOOR_REFUSED: Named =
    ("door_refused", "Client connections refused because the listener was at its connection limit");
pub(crate) const DOOR_MALFORMED: Named =
    ("door_malformed", "Client connections closed because of malformed input");
pub(crate) const DOOR_SLOW: Named =
    ("door_slow", "Connections closed because their clients were too slow");

pub(crate) const SCRIPT_RUNS: Named = ("script_runs", "Lua scripts that this node ran");
pub(crate) const SCRIPT_CACHE_MISSES: Named =
    ("script_cache_misses", "EVALSHA calls whose script was not in this node's cache");
pub(crate) const SCRIPT_CACHE_BYTES: Named = ("script_cache_bytes", "Size of the script cache");

pub(crate) const REPLICA_ACKS: Named = ("replica_acks", "Replica requests that were acknowledged");
pub(crate) const REPLICA_FAILURES: Named =
    ("replica_failures", "Replica requests that returned an error");
pub(crate) const REPLICA_SILENCES: Named = ("replica_silences", "Replica requests that timed out");
pub(crate) const REPLICA_DURATION: Named =
    ("replica_duration", "Replica request latency, measured at the coordinator");

pub(crate) const MERGES: Named = ("merges", "Successful merge function calls");
pub(crate) const MERGE_FAULTS: Named =
    ("merge_faults", "Failed merge function calls, handled by the table's failure policy");
pub(crate) const MERGED_SIBLINGS: Named = ("merged_siblings", "Siblings passed to merge functions");
pub(crate) const MERGE_DURATION: Named = ("merge_duration", "Duration of a merge function call");
pub(crate) const MERGE_FUEL: Named =
    ("merge_fuel", "Fuel used by merge modules; rules count 20 units per input byte");
pub(crate) const MERGE_INPUT: Named =
    ("merge_input", "Size of the siblings passed to a merge function call");
pub(crate) const MERGE_TIME: Named = ("merge_time", "Time spent in merge functions");

pub(crate) const GC_BACKLOG_ROWS: Named = (
    "gc_backlog_rows",
    "Estimated rows that are due for garbage collection, by what they wait for",
);
pub(crate) const GC_BACKLOG_SECONDS: Named =
    ("gc_backlog_seconds", "How long the oldest of the rows that await collection has been due");

pub(crate) const PEER_IMPAIRED: Named =
    ("peer_impaired", "1 while a peer is much slower than the other nodes of its datacenter");
pub(crate) const HINTS_STORED: Named = ("hints_stored", "Hints stored for a peer");
pub(crate) const HINTS_DELIVERED: Named =
    ("hints_delivered", "Hints delivered to a peer or no longer needed by it");
pub(crate) const HINTS_DROPPED: Named =
    ("hints_dropped", "Hints dropped, whose writes are left to anti-entropy");
pub(crate) const HINTS_PENDING: Named = ("hints_pending", "Hints awaiting delivery to a peer");

pub(crate) const CLOCK_LAG: Named =
    ("clock_lag_dots", "Writes that this node had and the peer lacked at the last clock exchange");
pub(crate) const CLOCK_BEHIND: Named = (
    "clock_behind_dots",
    "Writes that the peer had and this node lacked at the last clock exchange",
);
pub(crate) const REPLICATION_LAG: Named = (
    "replication_lag_seconds",
    "Age beyond which this datacenter has all writes of the peer's, or infinite if unknown; for a \
     local peer, how long its writes have been overdue here",
);
pub(crate) const DIFFERING_VNODES: Named =
    ("differing_vnodes", "Vnodes that lacked writes of the peer at the last exchange");
pub(crate) const ANTI_ENTROPY_ROUNDS: Named =
    ("anti_entropy_rounds", "Completed anti-entropy clock exchanges");
pub(crate) const ANTI_ENTROPY_FAILURES: Named =
    ("anti_entropy_failures", "Failed anti-entropy clock exchanges and pulls");
pub(crate) const ANTI_ENTROPY_ROWS: Named =
    ("anti_entropy_rows", "Rows pulled from a peer by anti-entropy");

pub(crate) const VERIFIED_ROWS: Named =
    ("verified_rows", "Rows compared across replicas by verification");
pub(crate) const VERIFIED_BYTES: Named =
    ("verified_bytes", "Bytes read by verification, summed over all replicas");
pub(crate) const CONTRADICTIONS: Named = (
    "contradictions",
    "Rows that differed between replicas in a way that their clocks do not explain, by outcome",
);
pub(crate) const DIFFERING_ROWS: Named = (
    "differing_rows",
    "Rows that verification could not repair and that must be rewritten or deleted",
);
pub(crate) const LAST_ROUND: Named = (
    "last_verification_timestamp_seconds",
    "Unix time of the last complete verification of the vnodes that this node leads",
);

pub(crate) const LINK_UP: Named = ("link_up", "1 while the link to a peer is up, 0 otherwise");
pub(crate) const PEER_STATE: Named =
    ("peer_state", "Peer status according to gossip: 0 up, 1 suspect, 2 down");
pub(crate) const PEER_STATE_TIME: Named =
    ("peer_state_age_seconds", "Time since the peer's status last changed");
pub(crate) const PEER_PHI: Named =
    ("peer_phi", "Suspicion level of the phi accrual failure detector for a peer");
pub(crate) const LINK_CONNECTS: Named =
    ("link_connects", "Number of times that the link to a peer was established");
pub(crate) const LINK_SENT_BYTES: Named =
    ("link_sent_bytes", "Bytes sent to a peer, before the link compresses them");
pub(crate) const LINK_RECEIVED_BYTES: Named =
    ("link_received_bytes", "Bytes received from a peer, after the link has decompressed them");
pub(crate) const LINK_QUEUED: Named = ("link_queued", "Messages queued for a peer");
pub(crate) const LINK_ROUND_TRIP: Named =
    ("link_round_trip", "Round-trip time of keep-alive pings to a peer");

pub(crate) const READ_REPAIRS: Named =
    ("read_repairs", "Replicas updated by read repair, blocking or in the background");
pub(crate) const DIGEST_MISMATCHES: Named =
    ("digest_mismatches", "Reads in which replicas returned different digests");

pub(crate) const HINTS: Named = (
    "hints",
    "Hints since startup, by outcome; found plus stored equals the sum of the other outcomes",
);

pub(crate) const COMPACTION_LIMIT: Named = (
    "compaction_limit_bytes_per_second",
    "Limit on how fast compactions write; 0 if there is none",
);
pub(crate) const CACHE_HITS: Named = ("cache_hits", "Lookups that a cache answered");
pub(crate) const CACHE_MISSES: Named = ("cache_misses", "Lookups that a cache could not answer");
pub(crate) const CACHE_SIZE: Named = ("cache_size_bytes", "Size of the entries in a cache");

pub(crate) const REFUSED: Named = (
    "requests_refused",
    "Requests rejected by admission control because of queueing delay or queued bytes",
);
pub(crate) const LATE: Named =
    ("late_work_left_out", "Request steps skipped because their deadline had passed");
pub(crate) const WAITING_BYTES: Named =
    ("waiting_bytes", "Size of the keys and values in pending client requests");
