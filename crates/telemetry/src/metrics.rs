//! One node's metrics.

use std::fmt::Write;
use std::sync::Arc;

use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use crate::conflicts::ConflictMetrics;
use crate::doors::Doors;
use crate::names::{COMPACTION_LIMIT, PREFIX};
use crate::{
    AdmissionMetrics, Caches, Door, DoorMetrics, EngineMetrics, HealthMetrics, HintMetrics, Merges,
    Panics, Peers, ProcessMetrics, RepairMetrics, Requests, ResourceMetrics, ScriptMetrics,
    SystemSample, VerificationMetrics,
};

/// All metrics of one node, behind one registry.
#[derive(Debug)]
pub struct Metrics {
    registry: Registry,
    process: ProcessMetrics,
    resources: ResourceMetrics,
    health: HealthMetrics,
    conflicts: ConflictMetrics,
    requests: Arc<Requests>,
    admission: AdmissionMetrics,
    caches: Caches,
    compaction_limit: Gauge,
    doors: Doors,
    peers: Peers,
    repairs: RepairMetrics,
    storage: EngineMetrics,
    hints: HintMetrics,
    verification: VerificationMetrics,
    merges: Merges,
    scripts: ScriptMetrics,
    panics: Panics,
}

impl Default for Metrics {
    fn default() -> Self {
        Self::new()
    }
}

impl Metrics {
    /// Metrics that have counted nothing yet.
    #[must_use]
    pub fn new() -> Self {
        let mut root = Registry::default();
        let process = ProcessMetrics::default();
        process.register(root.sub_registry_with_prefix("process"));
        let registry = root.sub_registry_with_prefix(PREFIX);
        let resources = ResourceMetrics::default();
        resources.register(registry);
        let health = HealthMetrics::default();
        health.register(registry);
        let conflicts = ConflictMetrics::default();
        conflicts.register(registry);
        let requests = Arc::new(Requests::default());
        requests.register(registry);
        registry.register_collector(Box::new(requests.clone()));
        let admission = AdmissionMetrics::default();
        admission.register(registry);
        let caches = Caches::default();
        caches.register(registry);
        let compaction_limit = Gauge::default();
        registry.register(COMPACTION_LIMIT.0, COMPACTION_LIMIT.1, compaction_limit.clone());
        let doors = Doors::default();
        doors.register(registry);
        let peers = Peers::default();
        peers.register(registry);
        let storage = EngineMetrics::default();
        storage.register(registry);
        let repairs = RepairMetrics::registered(registry);
        let hints = HintMetrics::default();
        hints.register(registry);
        let verification = VerificationMetrics::registered(registry);
        let merges = Merges::default();
        merges.register(registry);
        let scripts = ScriptMetrics::registered(registry);
        let panics = Panics::default();
        panics.register(registry);
        Self {
            registry: root,
            process,
            resources,
            health,
            conflicts,
            requests,
            admission,
            caches,
            compaction_limit,
            doors,
            peers,
            repairs,
            storage,
            hints,
            verification,
            merges,
            scripts,
            panics,
        }
    }

    /// Latencies and errors of requests, by operation and level.
    #[must_use]
    pub fn requests(&self) -> &Arc<Requests> {
        &self.requests
    }

    /// What was not begun, or not done in the end.
    #[must_use]
    pub fn admission(&self) -> &AdmissionMetrics {
        &self.admission
    }

    /// Hits, misses and sizes of the caches.
    #[must_use]
    pub fn caches(&self) -> &Caches {
        &self.caches
    }

    /// The limit on how fast compactions write, in bytes per second.
    #[must_use]
    pub fn compaction_limit(&self) -> &Gauge {
        &self.compaction_limit
    }

    /// The counters of one door. Make it once and keep it.
    #[must_use]
    pub fn door(&self, door: Door) -> DoorMetrics {
        self.doors.door(door)
    }

    /// Records a listener's limit on connections.
    pub fn set_connection_limit(&self, door: Door, connections: usize) {
        self.doors.set_limit(door, connections);
    }

    /// Each listener that has a limit, with its open connections and that limit.
    #[must_use]
    pub fn listeners(&self) -> Vec<(Door, u64, u64)> {
        self.doors.usage()
    }

    /// The standard process metrics.
    #[must_use]
    pub fn process(&self) -> &ProcessMetrics {
        &self.process
    }

    /// CPU, memory and disk.
    #[must_use]
    pub fn resources(&self) -> &ResourceMetrics {
        &self.resources
    }

    /// Copies a reading of the system into the process and resource metrics.
    pub fn record_system(&self, sample: &SystemSample) {
        crate::sampled::record(sample, &self.process, &self.resources);
    }

    /// Sets the numbers of concurrent and of discarded writes, for each table that has any.
    #[doc(hidden)]
    pub fn set_conflicts(&self, tables: &[(String, [u64; 2])]) {
        self.conflicts.set(tables);
    }

    /// Counts a write whose context covered only part of a final fold.
    #[doc(hidden)]
    pub fn count_partial_context(&self, table: &str) {
        self.conflicts.count_partial_context(table);
    }

    /// The results of the health checks.
    #[must_use]
    pub fn health(&self) -> &HealthMetrics {
        &self.health
    }

    /// The panics of the node's tasks.
    #[doc(hidden)]
    #[must_use]
    pub fn panics(&self) -> &Panics {
        &self.panics
    }

    /// Runs of Lua scripts, and the script cache.
    #[must_use]
    pub fn scripts(&self) -> &ScriptMetrics {
        &self.scripts
    }

    /// The counters about other nodes.
    #[must_use]
    pub fn peers(&self) -> &Peers {
        &self.peers
    }

    /// Repairs made by reads.
    #[must_use]
    pub fn repairs(&self) -> &RepairMetrics {
        &self.repairs
    }

    /// The accounts of hints.
    #[must_use]
    pub fn hints(&self) -> &HintMetrics {
        &self.hints
    }

    /// What was compared of what replicas store.
    #[must_use]
    pub fn verification(&self) -> &VerificationMetrics {
        &self.verification
    }

    /// What merge functions do, by function.
    #[must_use]
    pub fn merges(&self) -> &Merges {
        &self.merges
    }

    /// Figures of the storage engine.
    #[must_use]
    pub fn storage(&self) -> &EngineMetrics {
        &self.storage
    }

    /// The media type of [`Self::encode`]'s text.
    pub const CONTENT_TYPE: &'static str =
        "application/openmetrics-text; version=1.0.0; charset=utf-8";

    /// Everything in the text format that Prometheus scrapes.
    ///
    /// # Errors
    /// None in practice: writing to a string does not fail.
    pub fn encode(&self) -> Result<String, std::fmt::Error> {
        let mut out = String::with_capacity(16 << 10);
        prometheus_client::encoding::text::encode(&mut out, &self.registry)?;
        Ok(out)
    }

    /// The media type of [`Self::encode_classic`]'s text.
    pub const CLASSIC_CONTENT_TYPE: &'static str = "text/plain; version=0.0.4; charset=utf-8";

    /// The same series in the older Prometheus text format, which has no units and names a counter
    /// by its series.
    ///
    /// # Errors
    /// As [`Self::encode`].
    pub fn encode_classic(&self) -> Result<String, std::fmt::Error> {
        let text = self.encode()?;
        let mut out = String::with_capacity(text.len());
        let mut lines = text.lines();
        while let Some(line) = lines.next() {
            if let Some((name, help)) =
                line.strip_prefix("# HELP ").and_then(|it| it.split_once(' '))
            {
                let kind = lines.next().and_then(|it| it.rsplit(' ').next()).unwrap_or("untyped");
                let suffix = if kind == "counter" { "_total" } else { "" };
                writeln!(out, "# HELP {name}{suffix} {help}\n# TYPE {name}{suffix} {kind}")?;
            } else if !line.starts_with('#') {
                writeln!(out, "{line}")?;
            }
        }
        Ok(out)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::{Level, Operation, RequestResult};

    #[test]
    fn what_was_counted_is_scraped_with_its_labels() {
        let metrics = Metrics::new();
        let level = Level::from_number(7);
        let time = Duration::from_micros(100);
        metrics.requests().observe(Operation::Get, level, time, RequestResult::Ok);
        let timeout = RequestResult::Error("timeout");
        metrics.requests().observe(Operation::Put, level, time, timeout);
        let peer = metrics.peers().peer("eu-1", "eu");
        peer.acks.inc();
        peer.hints_pending.set(3);
        peer.link_round_trip.observe(time);
        metrics.door(Door::Resp).accepted.inc();
        metrics.repairs().blocking.inc();
        metrics.storage().data_size_bytes.set(42);
        metrics.hints().set(crate::HintFate::Superseded, 7);
        metrics.admission().refused.inc();
        metrics.verification().left.inc();
        metrics.merges().function("cart").siblings.inc_by(2);

        let text = metrics.encode().unwrap();
        for line in [
            "meridian_request_duration_seconds_count{operation=\"get\",consistency=\"local_quorum\"} 1",
            "meridian_request_errors_total{operation=\"put\",consistency=\"local_quorum\",error=\"timeout\"} 1",
            "meridian_replica_acks_total{peer=\"eu-1\",dc=\"eu\"} 1",
            "meridian_hints_pending{peer=\"eu-1\",dc=\"eu\"} 3",
            "meridian_link_round_trip_seconds_count{peer=\"eu-1\",dc=\"eu\"} 1",
            "meridian_door_accepted_total{door=\"resp\"} 1",
            "meridian_read_repairs_total{when=\"blocking\"} 1",
            "meridian_data_size_bytes 42",
            "meridian_request_failures_total 1",
            "meridian_hints{fate=\"superseded\"} 7",
            "meridian_requests_refused_total 1",
            "meridian_contradictions_total{outcome=\"left\"} 1",
            "meridian_merged_siblings_total{function=\"cart\"} 2",
        ] {
            assert!(text.lines().any(|l| l == line), "{line} is missing in\n{text}");
        }
        assert!(text.ends_with("# EOF\n"));
    }

    #[test]
    fn handles_of_one_peer_share_their_counters() {
        let metrics = Metrics::new();
        metrics.peers().peer("a", "us").acks.inc();
        metrics.peers().peer("a", "us").acks.inc();
        assert_eq!(metrics.peers().peer("a", "us").acks.get(), 2);
    }
}
