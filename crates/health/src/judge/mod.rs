//! Compares measurements with thresholds.
//!
//! Load never causes more than a warning, because a failure makes the node unready, and its clients
//! would then overload the other nodes.

use std::collections::BTreeMap;

use meridian_service::{Aspect, Finding, Severity};
use meridian_types::ConsistencyLevel;

use crate::{Measurements, Replication, Thresholds};

/// With fewer requests, the 99th percentile is the latency of the slowest one.
const MIN_LATENCY_SAMPLES: u64 = 100;

/// Fewer errors are no reason to warn, however few requests an idle node has.
const MIN_ERRORS: u64 = 5;

/// The share of a listener's connections or of the file descriptors that counts as nearly all.
const NEARLY_ALL_PERCENT: u64 = 90;

const MIB: f64 = 1_048_576.0;

/// The findings of a node in `datacenter` whose requests default to the level `consistency`.
#[must_use]
pub fn judge(
    measured: &Measurements,
    limits: &Thresholds,
    datacenter: &str,
    consistency: ConsistencyLevel,
) -> Vec<Finding> {
    let mut judge = Judge { measured, limits, found: Vec::new() };
    judge.node();
    judge.cluster();
    judge.quorum(datacenter, consistency);
    judge.replicas(datacenter);
    judge.performance();
    judge.capacity();
    judge.found
}

struct Judge<'a> {
    measured: &'a Measurements,
    limits: &'a Thresholds,
    found: Vec<Finding>,
}

impl Judge<'_> {
    fn warn(&mut self, aspect: Aspect, what: String, help: &str) {
        let help = help.to_owned();
        self.found.push(Finding { severity: Severity::Warning, aspect, what, help });
    }

    /// Averages count only over a whole window, so that the work of starting raises no warning.
    fn has_whole_window(&self) -> bool {
        self.measured.window_seconds >= self.limits.window_s as f64
    }

    fn node(&mut self) {
        let (used, limits) = (&self.measured.node, self.limits);
        let memory = (used.memory_bytes, self.measured.capacity.memory_limit_bytes);
        if let Some((used, all)) = reaches(memory, limits.memory_percent) {
            let what = format!("the process uses {} of {} MiB of memory", used >> 20, all >> 20);
            self.warn(
                Aspect::Node,
                what,
                "lower `storage.memory_mb`, or give the node more memory",
            );
        }
        if !self.has_whole_window() {
            return;
        }
        if let Some(percent) = above(used.cpu_percent, limits.cpu_percent) {
            let what = format!(
                "CPU use is {percent:.0} % of {} cores, above `health.cpu_percent` = {}",
                used.cpu_cores.unwrap_or_default(),
                limits.cpu_percent
            );
            self.warn(Aspect::Node, what, "look for hot keys with `meridian hot`, or add nodes");
        }
        let disk = used.disk_read_bytes_per_second.zip(used.disk_written_bytes_per_second);
        let disk = disk.map(|(read, written)| (read + written) / MIB);
        if let Some(rate) = above(disk, limits.disk_mb_per_s) {
            let limit = limits.disk_mb_per_s;
            let what =
                format!("disk I/O is {rate:.1} MiB/s, above `health.disk_mb_per_s` = {limit}");
            self.warn(Aspect::Node, what, "lower `storage.compaction_mb_per_s`, or add nodes");
        }
        let network =
            used.network_received_bytes_per_second.zip(used.network_sent_bytes_per_second);
        let network = network.map(|(received, sent)| received.max(sent) / MIB);
        if let Some(rate) = above(network, limits.network_mb_per_s) {
            let what = format!(
                "network traffic is {rate:.1} MiB/s, above `health.network_mb_per_s` = {}",
                limits.network_mb_per_s
            );
            self.warn(Aspect::Node, what, "look for hot keys with `meridian hot`, or add nodes");
        }
    }

    fn cluster(&mut self) {
        let members = &self.measured.cluster;
        if members.suspected.is_empty() && members.down.is_empty() {
            return;
        }
        let mut parts = vec![format!("nodes: {} up", members.up.len())];
        for (state, nodes) in [("suspected", &members.suspected), ("down", &members.down)] {
            if !nodes.is_empty() {
                parts.push(format!("{} {state} ({})", nodes.len(), nodes.join(", ")));
            }
        }
        let help = "check the processes, load and network of the nodes that are not up";
        self.warn(Aspect::Cluster, parts.join(", "), help);
    }

    /// Fails only if no key is served. One keyspace with a single replica on a dead node must not
    /// take every other node out of service.
    fn quorum(&mut self, datacenter: &str, consistency: ConsistencyLevel) {
        use ConsistencyLevel as L;
        let is_local = |it: &&Replication| it.datacenter == datacenter && it.replication_factor > 0;
        let mut local = self.measured.data.iter().filter(is_local).peekable();
        if matches!(consistency, L::Any | L::One | L::LocalOne) || local.peek().is_none() {
            return;
        }
        if local.all(|it| it.vnodes_without_quorum == it.vnodes) {
            self.found.push(Finding {
                severity: Severity::Failure,
                aspect: Aspect::Data,
                what: format!(
                    "this node has lost its quorum in {datacenter}: it serves no key at LOCAL_QUORUM"
                ),
                help: "start the unreachable nodes or restore the network".to_owned(),
            });
        }
    }

    /// Keyspaces in the same condition share a finding. It names only the levels that this node
    /// cannot meet, because replicas that it cannot reach may still serve their own datacenter.
    fn replicas(&mut self, here: &str) {
        let data = &self.measured.data;
        let local = data.iter().filter(|it| it.datacenter == here);
        let levels: BTreeMap<_, _> =
            local.map(|it| (&it.keyspace, &it.unavailable_levels[..])).collect();
        let mut groups = BTreeMap::<_, Vec<&str>>::new();
        for it in data.iter().filter(|it| it.under_replicated_vnodes > 0) {
            let levels = levels.get(&it.keyspace).copied().unwrap_or_default();
            let condition = (&it.datacenter, it.live_replicas, it.replication_factor, levels);
            groups.entry(condition).or_default().push(&it.keyspace);
        }
        for ((datacenter, live, factor, levels), keyspaces) in groups {
            let what = format!(
                "{datacenter}: some keys of {} have {live} of {factor} replicas reachable; this \
                 node cannot meet {}",
                keyspaces.join(", "),
                levels.join(", ")
            );
            let help = match live {
                0 => {
                    "run `meridian doctor` in that datacenter, which may only be cut off; restore the network, or start or replace its nodes; if it is lost, see `meridian layout remove-datacenter --dead`"
                }
                _ => "restore the network, or start or replace the unreachable nodes",
            };
            self.warn(Aspect::Data, what, help);
        }
    }

    fn performance(&mut self) {
        let (seen, limits) = (&self.measured.performance, self.limits);
        let errors = (seen.errors >= MIN_ERRORS).then_some(seen.error_percent);
        if let Some(percent) = above(errors, limits.error_percent) {
            let what = format!(
                "{percent:.1} % of requests failed ({} of {}), above `health.error_percent` = {}",
                seen.errors, seen.requests, limits.error_percent
            );
            let help = "see `meridian_request_errors_total` for the error codes";
            self.warn(Aspect::Performance, what, help);
        }
        let p99 = seen.latency_p99_ms.filter(|_| seen.single_key_requests >= MIN_LATENCY_SAMPLES);
        if let Some(ms) = above(p99, limits.latency_p99_ms) {
            let limit = limits.latency_p99_ms;
            let what =
                format!("P99 latency is {ms:.1} ms, above `health.latency_p99_ms` = {limit}");
            let help = "look for hot keys with `meridian hot`, and for slow or suspected nodes";
            self.warn(Aspect::Performance, what, help);
        }
        if self.has_whole_window() && seen.requests_per_second < limits.min_requests_per_s as f64 {
            let what = format!(
                "throughput is {:.1} requests/s, below `health.min_requests_per_s` = {}",
                seen.requests_per_second, limits.min_requests_per_s
            );
            self.warn(Aspect::Performance, what, "check that clients reach this node");
        }
    }

    /// Low disk space is a finding of the runtime's `Condition`.
    fn capacity(&mut self) {
        let capacity = &self.measured.capacity;
        let memory = (capacity.memory_used_bytes, capacity.memory_limit_bytes);
        if let Some((used, all)) = reaches(memory, self.limits.memory_percent) {
            let what = format!("low memory: {} of {} MiB in use", used >> 20, all >> 20);
            let help = "lower `storage.memory_mb`, stop other processes or add memory";
            self.warn(Aspect::Capacity, what, help);
        }
        for listener in &capacity.listeners {
            let connections = (Some(listener.connections), Some(listener.limit));
            if let Some((open, limit)) = reaches(connections, NEARLY_ALL_PERCENT) {
                let name = listener.name;
                let what = format!("the {name} listener has {open} of {limit} connections in use");
                let help = "close idle client connections, or raise `limits.connections` and the \
                            limit on open files (`ulimit -n`, LimitNOFILE), which can be lower";
                self.warn(Aspect::Capacity, what, help);
            }
        }
        let files = (capacity.open_files, capacity.open_files_limit);
        if let Some((open, limit)) = reaches(files, NEARLY_ALL_PERCENT) {
            let what = format!("{open} of {limit} file descriptors are in use");
            self.warn(Aspect::Capacity, what, "raise the limit (`ulimit -n`, LimitNOFILE)");
        }
    }
}

/// The value, if it is above a limit that is set.
fn above(value: Option<f64>, limit: u64) -> Option<f64> {
    value.filter(|value| limit > 0 && *value > limit as f64)
}

/// The amount in use and the total, if the first is at least `percent` of the second.
fn reaches((used, all): (Option<u64>, Option<u64>), percent: u64) -> Option<(u64, u64)> {
    let is_reached = |(used, all): &(u64, u64)| {
        u128::from(*used) * 100 >= u128::from(*all) * u128::from(percent)
    };
    used.zip(all.filter(|all| *all > 0 && percent > 0)).filter(is_reached)
}

#[cfg(test)]
mod tests;
