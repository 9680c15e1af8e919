//! Metrics without labels whose values are measured elsewhere and copied here about once a second.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use crate::SystemSample;

/// A gauge of a count or a size.
#[derive(Clone, Debug, Default)]
pub struct Amount(Gauge);

impl Amount {
    /// Sets the value.
    pub fn set(&self, value: u64) {
        self.0.set(i64::try_from(value).unwrap_or(i64::MAX));
    }
}

/// A gauge with a fractional value.
#[derive(Clone, Debug, Default)]
pub struct Fraction(Gauge<f64, AtomicU64>);

impl Fraction {
    /// Sets the value.
    pub fn set(&self, value: f64) {
        self.0.set(value);
    }
}

/// A counter that follows a total.
#[derive(Clone, Debug, Default)]
pub struct Total(Counter, Arc<AtomicU64>);

impl Total {
    /// Adds the increase since the last call. A sum over tables falls when a table is dropped, and
    /// a counter that fell with it would look like a restart.
    pub fn set(&self, total: u64) {
        self.0.inc_by(total.saturating_sub(self.1.swap(total, Ordering::Relaxed)));
    }
}

/// A counter that follows a total time.
#[derive(Clone, Debug, Default)]
pub struct Seconds(Counter<f64, AtomicU64>);

impl Seconds {
    /// Raises the counter to `total`.
    pub fn set(&self, total: f64) {
        self.0.inc_by((total - self.0.get()).max(0.0));
    }
}

/// Declares a group of metrics. A field's name is the metric's name, and the text is its help.
macro_rules! sampled {
    ($(#[$doc:meta])* $group:ident { $($name:ident: $kind:ident = $help:literal;)* }) => {
        $(#[$doc])*
        #[derive(Debug, Default)]
        pub struct $group {
            $(#[doc = $help] pub $name: $kind,)*
        }

        impl $group {
            pub(crate) fn register(&self, registry: &mut Registry) {
                $(registry.register(stringify!($name), $help, self.$name.0.clone());)*
            }
        }
    };
}

sampled! {
    /// The `process_` metrics that Prometheus client libraries have in common.
    ProcessMetrics {
        cpu_seconds: Seconds = "User and system CPU time of the process";
        resident_memory_bytes: Amount = "Resident memory of the process";
        virtual_memory_bytes: Amount = "Virtual memory of the process";
        threads: Amount = "Threads of the process";
        open_fds: Amount = "Open file descriptors";
        max_fds: Amount = "Limit on open file descriptors";
        start_time_seconds: Amount = "Unix time at which the node started";
        network_receive_bytes: Total = "Bytes received by the network namespace of the process";
        network_transmit_bytes: Total = "Bytes sent by the network namespace of the process";
    }
}

sampled! {
    /// The resources of a node.
    ResourceMetrics {
        cpu_limit_cores: Fraction = "Cores that the process may use, given its affinity and cgroup quota";
        memory_limit_bytes: Amount = "Memory limit of the cgroup, or else the memory of the machine";
        memory_used_bytes: Amount = "Memory that counts towards that limit, without the page cache";
        disk_free_bytes: Amount = "Free space on the file system of the data directory";
        disk_size_bytes: Amount = "Size of the file system of the data directory";
        disk_read_bytes: Total = "Bytes that the process read from storage devices";
        disk_written_bytes: Total = "Bytes that the process wrote to storage devices";
        scheduling_delay_seconds: Fraction = "Scheduling delay, measured by how late timers fire";
        cache_servers_down: Amount = "L2 cache servers that this node cannot use";
    }
}

sampled! {
    /// The storage engine and the recovery of its data.
    EngineMetrics {
        memtable_size_bytes: Amount = "Size of all memtables";
        flushes_pending: Amount = "Memtables waiting to be flushed";
        flushed_bytes: Total = "Bytes of SSTables written by flushes";
        wal_size_bytes: Amount = "Size of the write-ahead log";
        sstables: Amount = "Number of SSTables";
        level0_sstables: Amount = "SSTables in level 0; too many cause write stalls";
        data_size_bytes: Amount = "Size of table data on disk";
        estimated_rows: Amount = "Estimated number of rows";
        compaction_pending_bytes: Amount = "Estimated bytes waiting for compaction";
        compactions_running: Amount = "Compactions in progress";
        compactions: Total = "Completed compactions";
        compaction_read_bytes: Total = "Bytes read by compactions";
        compaction_written_bytes: Total = "Bytes written by compactions";
        storage_job_failures: Total = "Flushes and compactions that failed and will be retried";
        write_stall_seconds: Seconds = "Time for which writes were throttled";
        write_stops: Total = "Writes that blocked on a flush or compaction";
        tombstone_vnodes: Amount = "Vnodes that may contain tombstones or expired values";
        gc_entries: Total = "Tombstones and expired values removed by garbage collection";
        gc_rows: Total = "Rows removed by garbage collection";
        rebuilding_vnodes: Amount = "Vnodes being rebuilt after possible data loss; reads on them are restricted";
        stream_received_bytes: Amount = "Bytes that running moves and rebuilds have brought to this node";
        stream_remaining_bytes: Amount = "Estimated bytes that they have yet to bring";
        stream_bytes_per_second: Amount = "Their rate over the last 30 seconds";
        stuck_vnodes: Amount = "Rebuilding vnodes without an intact replica";
    }
}

pub(crate) fn record(sample: &SystemSample, process: &ProcessMetrics, node: &ResourceMetrics) {
    process.cpu_seconds.set(sample.cpu_seconds.unwrap_or(0.0));
    node.cpu_limit_cores.set(sample.cpu_cores.unwrap_or(0.0));
    for (gauge, value) in [
        (&process.resident_memory_bytes, sample.resident_bytes),
        (&process.virtual_memory_bytes, sample.virtual_bytes),
        (&process.threads, sample.threads),
        (&process.open_fds, sample.open_files),
        (&process.max_fds, sample.open_files_limit),
        (&node.memory_limit_bytes, sample.memory_limit_bytes),
        (&node.memory_used_bytes, sample.memory_used_bytes),
    ] {
        if let Some(value) = value {
            gauge.set(value);
        }
    }
    for (counter, total) in [
        (&process.network_receive_bytes, sample.network_received_bytes),
        (&process.network_transmit_bytes, sample.network_sent_bytes),
        (&node.disk_read_bytes, sample.disk_read_bytes),
        (&node.disk_written_bytes, sample.disk_written_bytes),
    ] {
        if let Some(total) = total {
            counter.set(total);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_counter_keeps_rising_after_its_total_fell() {
        let counter = Total::default();
        let seen = [10, 4, 7].map(|total| {
            counter.set(total);
            counter.0.get()
        });
        assert_eq!(seen, [10, 10, 13]);
    }
}
