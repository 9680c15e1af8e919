//! Takes the measurements for the health checks, whose rules are in `meridian-health`.

mod replicas;
mod window;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use meridian_health::{
    Assessment, Capacity, ListenerUse, Measurements, Members, Replication, Thresholds, judge,
};
use meridian_node::limits::IDLE_STRETCH;
use meridian_service::{Aspect, Finding, Severity};
use meridian_telemetry::SystemSample;
use meridian_tls::NodeTls;
use meridian_types::NodeState;
use meridian_vfs::DiskRoom;
use parking_lot::Mutex;

use super::Status;
use crate::cache::L2;
use crate::cluster::ClusterView;
use crate::env::{Env, Spawner, millis, spawner};
use crate::net::{Rpc, certificate_findings};
use crate::repair::{Completeness, GcBacklog};
pub(crate) use replicas::ReplicaSurvey;
use window::{Recent, Sample, Window};

const SAMPLE_EVERY_MS: u64 = 1_000;

/// A larger ring is not surveyed with every sample.
const VNODES_PER_SAMPLE: u32 = 4_096;

/// Assesses the node for `/health`, `doctor` and the metrics.
pub(crate) struct HealthMonitor {
    pub(crate) env: Arc<Env>,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) rpc: Arc<Rpc>,
    pub(crate) l2: Arc<L2>,
    pub(crate) status: Arc<Status>,
    pub(crate) survey: Arc<ReplicaSurvey>,
    pub(crate) completeness: Arc<Completeness>,
    pub(crate) backlog: Arc<GcBacklog>,
    /// Both stay at their defaults in a simulated node, which has no process of its own to sample.
    pub(crate) sampled: Mutex<(Thresholds, Recent)>,
    pub(crate) lag_limit_ms: AtomicU64,
    /// The last survey. `None` unless [`Self::run`] keeps it current.
    pub(crate) replicas: Mutex<Option<Vec<Replication>>>,
    /// Held during a survey, so that waiting callers occupy no thread.
    pub(crate) surveying: tokio::sync::Mutex<()>,
}

impl HealthMonitor {
    /// Membership and connections are current. Rates and replicas are as of the last sample.
    pub(crate) fn assess(&self) -> Assessment {
        let (thresholds, recent) = self.sampled.lock().clone();
        let replicas = self.replicas.lock().clone();
        let mut condition = self.status.condition();
        condition.hints_dropped =
            condition.hints_dropped.saturating_sub(recent.earlier_hints_dropped);
        let measurements = Measurements {
            window_seconds: recent.seconds,
            capacity: self.capacity(&recent.latest, condition.disk),
            node: recent.node,
            cluster: self.members(),
            data: replicas.unwrap_or_else(|| self.survey.summary()),
            performance: recent.performance,
        };
        let (me, level) = (self.env.id(), self.env.options().default_consistency);
        let mut findings = self.panic_findings();
        findings.extend(self.set_aside_findings());
        findings.extend(condition.findings());
        findings.extend(self.cluster.removal().map(|what| Finding {
            severity: Severity::Failure,
            aspect: Aspect::Cluster,
            what,
            help: "save what you need with `meridian export --replicas remaining`, then stop the node".to_owned(),
        }));
        findings.extend(self.env.clock().finding(self.cluster.name_of(me)));
        findings.extend(judge(&measurements, &thresholds, self.cluster.dc_name_of(me), level));
        findings.extend(self.impaired_findings());
        findings.extend(self.cache_findings());
        findings.extend(self.lag_findings());
        findings.extend(self.backlog.findings(self.env.now()));
        findings.extend(
            self.tls().into_iter().flat_map(|it| certificate_findings(it, self.env.wall())),
        );
        Assessment { findings, measurements }
    }

    /// Surveys the replicas ahead of the next sample.
    pub(crate) async fn refresh(self: &Arc<Self>) {
        if self.replicas.lock().is_some() {
            self.survey_replicas().await;
        }
    }

    /// A pass over all vnodes is too slow for a request thread.
    async fn survey_replicas(self: &Arc<Self>) {
        let _surveying = self.surveying.lock().await;
        if let Ok(summary) = self.off_thread(|this| this.survey.summary()).await {
            *self.replicas.lock() = Some(summary);
        }
    }

    /// See [`ReplicaSurvey::is_catching_up`].
    pub(crate) async fn is_catching_up(self: &Arc<Self>) -> bool {
        self.off_thread(|this| this.survey.is_catching_up()).await.unwrap_or(true)
    }

    fn tls(&self) -> Option<&NodeTls> {
        self.rpc.links()?.tls()
    }

    fn members(&self) -> Members {
        let mut members = Members::default();
        for node in self.cluster.topology().nodes() {
            let state = self.cluster.peers().get(node.id).map(|peer| peer.status().state);
            let list = match (self.cluster.is_alive(node.id), state) {
                (true, _) if !self.cluster.is_suspect(node.id) => &mut members.up,
                (false, Some(NodeState::Down)) => &mut members.down,
                _ => &mut members.suspected,
            };
            list.push(node.name.clone());
        }
        members
    }

    fn capacity(&self, system: &SystemSample, disk: Option<DiskRoom>) -> Capacity {
        let listeners =
            self.env.metrics().listeners().into_iter().map(|(door, connections, limit)| {
                ListenerUse { name: door.name(), connections, limit }
            });
        Capacity {
            disk_free_bytes: disk.map(|disk| disk.free),
            disk_size_bytes: disk.map(|disk| disk.all),
            memory_used_bytes: system.memory_used_bytes,
            memory_limit_bytes: system.memory_limit_bytes,
            open_files: system.open_files,
            open_files_limit: system.open_files_limit,
            listeners: listeners.collect(),
        }
    }

    /// A request's panic only warns, or one client could make every node unready. Its message may
    /// quote the client's data, so it stays in the log.
    fn panic_findings(&self) -> Vec<Finding> {
        let panics = self.env.metrics().panics();
        let finding = |severity, what| {
            let help =
                "this is a bug; report it with the node's log, and restart the node".to_owned();
            Finding { severity, aspect: Aspect::Node, what, help }
        };
        let survived = panics
            .survived()
            .into_iter()
            .map(|task| finding(Severity::Warning, format!("task `{task}` panicked")));
        panics
            .fatal()
            .map(|what| finding(Severity::Failure, what))
            .into_iter()
            .chain(survived)
            .collect()
    }

    /// The keys are users' data, so they stay in the log.
    fn set_aside_findings(&self) -> impl Iterator<Item = Finding> {
        self.status.health.store.rows_set_aside().into_iter().map(|(table, count)| Finding {
            severity: Severity::Warning,
            aspect: Aspect::Data,
            what: match count {
                1 => format!("1 row of {table} is set aside after a panic"),
                _ => format!("{count} rows of {table} are set aside after a panic"),
            },
            help: "this is a bug; report it with the node's log, which names the keys, and \
                   overwrite or delete them"
                .to_owned(),
        })
    }

    /// Only the impaired node itself fails its check. An unreachable one has another finding.
    fn impaired_findings(&self) -> impl Iterator<Item = Finding> {
        let nodes = self.cluster.topology().nodes().iter();
        let impaired = nodes
            .filter(|it| self.cluster.impaired().contains(it.id) && self.cluster.is_alive(it.id));
        impaired.map(|node| {
            let (severity, aspect) = match node.id == self.env.id() {
                true => (Severity::Failure, Aspect::Node),
                false => (Severity::Warning, Aspect::Cluster),
            };
            let what = format!("{} is impaired: it is much slower than the other nodes of its datacenter", node.name);
            let help = "check its disk, its CPU and the MTU of its links; it returns by itself once it keeps up".to_owned();
            Finding { severity, aspect, what, help }
        })
    }

    /// The text has no figure, so that `doctor` can group the nodes of a datacenter.
    fn lag_findings(&self) -> Vec<Finding> {
        let limit_ms = self.lag_limit_ms.load(Ordering::Relaxed);
        if limit_ms == 0 {
            return Vec::new();
        }
        // An idle cluster reports no sooner than this.
        let idle_ms =
            millis(self.env.options().anti_entropy_every).saturating_mul(2 * IDLE_STRETCH);
        let (limit_ms, uptime_ms) =
            (limit_ms.max(idle_ms), self.env.now().since(self.env.started()));
        let late = self
            .completeness
            .lags()
            .into_iter()
            .filter(|(_, lag)| lag.unwrap_or(uptime_ms) > limit_ms);
        late.map(|(source, _)| Finding {
            severity: Severity::Warning,
            aspect: Aspect::Data,
            what: format!(
                "datacenter {} may lack writes of {} that are over {} s old",
                self.cluster.dc_name_of(self.env.id()),
                self.cluster.topology().dc_name(source).unwrap_or_default(),
                limit_ms / 1_000
            ),
            help: "run `meridian lag`, and check the link between the datacenters".to_owned(),
        })
        .collect()
    }

    /// A server without errors is still being connected to for the first time.
    fn cache_findings(&self) -> Vec<Finding> {
        let down = self.l2.cache.servers().into_iter().filter(|it| !it.is_up && it.errors > 0);
        down.map(|server| Finding {
            severity: Severity::Warning,
            aspect: Aspect::Performance,
            what: format!(
                "L2 cache server {} ({}) is down, so its keys are cache misses: {}",
                server.address,
                server.backend.name(),
                server.last_error
            ),
            help: format!("start the server, or remove it from `l2.{}`", server.backend.name()),
        })
        .collect()
    }

    /// Samples the process and updates the health metrics, for the node's lifetime.
    pub(crate) async fn run(self: Arc<Self>, thresholds: Thresholds, lag_limit: Duration) {
        self.lag_limit_ms.store(millis(lag_limit), Ordering::Relaxed);
        let metrics = self.env.metrics();
        let uptime_ms = self.env.now().since(self.env.started());
        metrics
            .process()
            .start_time_seconds
            .set(self.env.wall().0.saturating_sub(uptime_ms) / 1_000);
        let (mut window, mut exported) = (Window::default(), BTreeSet::new());
        let mut samples = 0_u32;
        // Counting the file descriptors of many connections takes milliseconds.
        while let Ok(system) = self.off_thread(|this| this.read_system()).await {
            metrics.record_system(&system);
            let sample = Sample {
                at: self.env.now(),
                system,
                requests: metrics.requests().totals(),
                hints_dropped: self.status.condition().hints_dropped,
            };
            let recent = window.push(sample, thresholds.window_s.saturating_mul(1_000));
            *self.sampled.lock() = (thresholds, recent);
            let every = self.cluster.topology().vnode_count().get().div_ceil(VNODES_PER_SAMPLE);
            if samples.is_multiple_of(every) {
                self.survey_replicas().await;
            }
            samples = samples.wrapping_add(1);
            exported = self.export(&exported);
            self.cluster.pause_routine(SAMPLE_EVERY_MS).await;
        }
    }

    fn read_system(&self) -> SystemSample {
        let previous = self.sampled.lock().1.latest;
        SystemSample::read(Path::new("/"), &previous)
    }

    /// Sets the gauges. Returns the keyspaces and datacenters that now have series.
    fn export(&self, before: &BTreeSet<(String, String)>) -> BTreeSet<(String, String)> {
        let Assessment { findings, measurements } = self.assess();
        let metrics = self.env.metrics().health();
        for (check, aspect) in meridian_health::CHECKS {
            let worst =
                findings.iter().filter(|it| it.aspect == aspect).map(|it| it.severity).max();
            let status = match worst {
                None | Some(Severity::Notice) => 0,
                Some(Severity::Warning) => 1,
                Some(Severity::Failure) => 2,
            };
            metrics.set_status(check, status);
        }
        let Members { up, suspected, down } = &measurements.cluster;
        for (state, nodes) in [("up", up), ("suspected", suspected), ("down", down)] {
            metrics.set_nodes(state, nodes.len());
        }
        for peer in self.cluster.peers().iter() {
            metrics.set_impaired(
                &peer.labels.0,
                &peer.labels.1,
                self.cluster.impaired().contains(peer.id),
            );
        }
        self.env.metrics().resources().cache_servers_down.set(self.cache_findings().len() as u64);
        let certificates = self.tls().into_iter().flat_map(|tls| tls.status().first_to_expire);
        for ((_, certificate), file) in certificates.zip(["cert_file", "ca_file"]) {
            metrics.set_certificate_expiry(file, certificate.not_after);
        }
        let mut exported = BTreeSet::new();
        for it in measurements.data.into_iter().filter(|it| it.replication_factor > 0) {
            let (live, factor) = (it.live_replicas, it.replication_factor);
            metrics.set_replicas(&it.keyspace, &it.datacenter, live, factor);
            exported.insert((it.keyspace, it.datacenter));
        }
        for (keyspace, dc) in before.difference(&exported) {
            metrics.remove_replicas(keyspace, dc);
        }
        exported
    }
}

spawner!(HealthMonitor);
