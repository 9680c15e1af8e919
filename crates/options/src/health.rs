//! The `[health]` section.

use meridian_health::Thresholds;

use crate::key::{Key, number};
use crate::validate::Validation;
use crate::{OptionsError, raw};

pub(crate) const WINDOW: Key = number(
    "health.window_s",
    [1, 60, 600],
    "seconds",
    "Period over which the [health checks](../monitoring.md#health-checks) measure rates and \
     latencies. The other keys are their thresholds; 0 disables one.",
);
pub(crate) const LATENCY: Key = number(
    "health.latency_p99_ms",
    [0, 500, 600_000],
    "ms",
    "Objective for the 99th percentile latency of single-key requests.",
);
pub(crate) const ERRORS: Key = number(
    "health.error_percent",
    [0, 1, 100],
    "percent",
    "Objective for the share of data requests that fail with a server error.",
);
pub(crate) const THROUGHPUT: Key = number(
    "health.min_requests_per_s",
    [0, 0, 100_000_000],
    "requests/s",
    "Objective for the lowest rate of data requests on this node.",
);
pub(crate) const CPU: Key = number(
    "health.cpu_percent",
    [0, 90, 100],
    "percent",
    "CPU use, as a share of the cores that the process may use.",
);
pub(crate) const MEMORY: Key = number(
    "health.memory_percent",
    [0, 90, 100],
    "percent",
    "Memory use, as a share of the cgroup's limit or the machine's memory.",
);
pub(crate) const DISK: Key = number(
    "health.disk_mb_per_s",
    [0, 0, 1_000_000],
    "MiB/s",
    "Disk reads plus writes. Set it somewhat below what the device sustains.",
);
pub(crate) const NETWORK: Key = number(
    "health.network_mb_per_s",
    [0, 0, 1_000_000],
    "MiB/s",
    "Network traffic in either direction. Set it somewhat below the link's bandwidth.",
);
pub(crate) const LAG: Key = number(
    "health.replication_lag_s",
    [0, 60, 1_000_000],
    "seconds",
    "[Lag](../regions.md#lag) behind another datacenter. It counts as at least ten anti-entropy \
     intervals.",
);

impl Validation<'_> {
    pub(crate) fn health(&self, raw: &raw::Health) -> Result<Thresholds, OptionsError> {
        Ok(Thresholds {
            window_s: self.number(WINDOW.path, raw.window_s)?,
            latency_p99_ms: self.number(LATENCY.path, raw.latency_p99_ms)?,
            error_percent: self.number(ERRORS.path, raw.error_percent)?,
            min_requests_per_s: self.number(THROUGHPUT.path, raw.min_requests_per_s)?,
            cpu_percent: self.number(CPU.path, raw.cpu_percent)?,
            memory_percent: self.number(MEMORY.path, raw.memory_percent)?,
            disk_mb_per_s: self.number(DISK.path, raw.disk_mb_per_s)?,
            network_mb_per_s: self.number(NETWORK.path, raw.network_mb_per_s)?,
        })
    }
}
