//! The results of the health checks, for alerts.

use std::sync::atomic::AtomicU64;

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use crate::names as n;

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct KeyspaceLabels {
    keyspace: String,
    dc: String,
}

type ByName = Family<[(&'static str, &'static str); 1], Gauge>;

/// The health gauges. Setting one takes a lock.
#[derive(Debug, Default)]
pub struct HealthMetrics {
    status: ByName,
    nodes: ByName,
    expiry: ByName,
    backlog_rows: ByName,
    backlog_seconds: ByName,
    recovery_point: Family<[(&'static str, String); 2], Gauge>,
    impaired: Family<[(&'static str, String); 2], Gauge>,
    factor: Family<KeyspaceLabels, Gauge>,
    live: Family<KeyspaceLabels, Gauge>,
    lag: Family<[(&'static str, String); 2], Gauge<f64, AtomicU64>>,
}

impl HealthMetrics {
    /// Sets the status of a check: 0 is ok, 1 degraded and 2 failed.
    pub fn set_status(&self, check: &'static str, status: u8) {
        self.status.get_or_create(&[("check", check)]).set(status.into());
    }

    /// Sets the number of nodes in a state.
    pub fn set_nodes(&self, state: &'static str, nodes: usize) {
        self.nodes.get_or_create(&[("state", state)]).set(gauge(nodes));
    }

    /// Sets the Unix time at which the first certificate of a TLS file expires.
    pub fn set_certificate_expiry(&self, file: &'static str, seconds: i64) {
        self.expiry.get_or_create(&[("file", file)]).set(seconds);
    }

    /// Sets the Unix time of the newest state that a backup command has saved.
    pub fn set_recovery_point(&self, command: &str, location: &str, seconds: u64) {
        let labels = backup_labels(command, location);
        self.recovery_point.get_or_create(&labels).set(seconds.try_into().unwrap_or(i64::MAX));
    }

    /// Removes that series.
    pub fn remove_recovery_point(&self, command: &str, location: &str) {
        self.recovery_point.remove(&backup_labels(command, location));
    }

    /// Sets the live replicas and the replication factor of a keyspace in a datacenter.
    pub fn set_replicas(&self, keyspace: &str, dc: &str, live: usize, factor: usize) {
        let labels = KeyspaceLabels { keyspace: keyspace.to_owned(), dc: dc.to_owned() };
        self.live.get_or_create(&labels).set(gauge(live));
        self.factor.get_or_create(&labels).set(gauge(factor));
    }

    /// Removes the series of a keyspace or datacenter that no longer exists.
    pub fn remove_replicas(&self, keyspace: &str, dc: &str) {
        let labels = KeyspaceLabels { keyspace: keyspace.to_owned(), dc: dc.to_owned() };
        self.live.remove(&labels);
        self.factor.remove(&labels);
    }

    /// Sets the backlog of garbage collection that has one cause.
    pub fn set_gc_backlog(&self, cause: &'static str, rows: u64, seconds: u64) {
        for (family, value) in [(&self.backlog_rows, rows), (&self.backlog_seconds, seconds)] {
            family.get_or_create(&[("cause", cause)]).set(value.try_into().unwrap_or(i64::MAX));
        }
    }

    /// Sets whether a peer is impaired.
    pub fn set_impaired(&self, peer: &str, dc: &str, is_impaired: bool) {
        self.impaired
            .get_or_create(&[("peer", peer.to_owned()), ("dc", dc.to_owned())])
            .set(is_impaired.into());
    }

    /// Removes the lag behind a former member.
    pub fn remove_replication_lag(&self, peer: &str, dc: &str) {
        self.lag.remove(&[("peer", peer.to_owned()), ("dc", dc.to_owned())]);
    }

    /// Sets the lag behind a peer or its datacenter.
    pub fn set_replication_lag(&self, peer: &str, dc: &str, seconds: f64) {
        self.lag.get_or_create(&[("peer", peer.to_owned()), ("dc", dc.to_owned())]).set(seconds);
    }

    pub(crate) fn register(&self, registry: &mut Registry) {
        registry.register(n::REPLICATION_LAG.0, n::REPLICATION_LAG.1, self.lag.clone());
        registry.register(n::PEER_IMPAIRED.0, n::PEER_IMPAIRED.1, self.impaired.clone());
        registry.register(n::HEALTH_STATUS.0, n::HEALTH_STATUS.1, self.status.clone());
        registry.register(n::CERTIFICATE_EXPIRY.0, n::CERTIFICATE_EXPIRY.1, self.expiry.clone());
        registry.register(n::RECOVERY_POINT.0, n::RECOVERY_POINT.1, self.recovery_point.clone());
        registry.register(n::GC_BACKLOG_ROWS.0, n::GC_BACKLOG_ROWS.1, self.backlog_rows.clone());
        let (name, help) = n::GC_BACKLOG_SECONDS;
        registry.register(name, help, self.backlog_seconds.clone());
        registry.register(n::NODES.0, n::NODES.1, self.nodes.clone());
        registry.register(n::REPLICATION_FACTOR.0, n::REPLICATION_FACTOR.1, self.factor.clone());
        registry.register(n::LIVE_REPLICAS.0, n::LIVE_REPLICAS.1, self.live.clone());
    }
}

fn backup_labels(command: &str, location: &str) -> [(&'static str, String); 2] {
    [("command", command.to_owned()), ("location", location.to_owned())]
}

fn gauge(count: usize) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}
