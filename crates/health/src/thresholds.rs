//! The limits beyond which a check is degraded.

/// The `[health]` section of the configuration. A limit of 0 is not checked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Thresholds {
    /// The period over which rates and latencies are measured, in seconds.
    pub window_s: u64,
    /// The objective for the 99th percentile latency of single-key requests.
    pub latency_p99_ms: u64,
    /// The objective for the share of requests that fail with a server error.
    pub error_percent: u64,
    /// The objective for throughput.
    pub min_requests_per_s: u64,
    /// The share of the available cores that the process may use.
    pub cpu_percent: u64,
    /// The share of the memory limit that may be in use.
    pub memory_percent: u64,
    /// The limit on disk reads plus writes, in MiB per second.
    pub disk_mb_per_s: u64,
    /// The limit on network traffic in either direction, in MiB per second.
    pub network_mb_per_s: u64,
}
