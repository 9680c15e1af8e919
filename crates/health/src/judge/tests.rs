use meridian_types::Goods;

use super::*;
use crate::{Capacity, ListenerUse, Performance, Replica, ResourceUse, replication};

const LIMITS: Thresholds = Thresholds {
    window_s: 60,
    latency_p99_ms: 500,
    error_percent: 1,
    min_requests_per_s: 10,
    cpu_percent: 90,
    memory_percent: 90,
    disk_mb_per_s: 100,
    network_mb_per_s: 100,
};

/// A keyspace of one vnode in `us`.
fn keyspace(name: &str, live: &[bool]) -> Vec<Replication> {
    let replicas = live.iter().map(|live| Replica { dc: 0, live: *live, reads: Goods::EVERY });
    replication(name, &["us"], [replicas.collect()].into_iter())
}

/// A node that is at every limit, but beyond none.
fn busy() -> Measurements {
    Measurements {
        window_seconds: 60.0,
        node: ResourceUse {
            cpu_cores: Some(0.5),
            cpu_percent: Some(90.0),
            memory_bytes: Some(899 << 20),
            disk_read_bytes_per_second: Some(50.0 * MIB),
            disk_written_bytes_per_second: Some(50.0 * MIB),
            network_received_bytes_per_second: Some(100.0 * MIB),
            network_sent_bytes_per_second: Some(100.0 * MIB),
        },
        data: keyspace("app", &[true; 3]),
        performance: Performance {
            requests: 600,
            requests_per_second: 10.0,
            errors: 6,
            error_percent: 1.0,
            single_key_requests: 600,
            latency_p99_ms: Some(500.0),
            ..Performance::default()
        },
        capacity: Capacity {
            memory_used_bytes: Some(899 << 20),
            memory_limit_bytes: Some(1_000 << 20),
            open_files: Some(899),
            open_files_limit: Some(1_000),
            listeners: vec![ListenerUse { name: "resp", connections: 89, limit: 100 }],
            ..Capacity::default()
        },
        ..Measurements::default()
    }
}

fn findings(change: impl FnOnce(&mut Measurements)) -> Vec<Finding> {
    let mut measured = busy();
    change(&mut measured);
    judge(&measured, &LIMITS, "us", ConsistencyLevel::LocalQuorum)
}

type Change = fn(&mut Measurements);

const EXCESSES: [(Change, Aspect, &str); 12] = [
    (|it| it.node.cpu_percent = Some(95.0), Aspect::Node, "95 % of 0.5 cores"),
    (|it| it.node.memory_bytes = Some(900 << 20), Aspect::Node, "900 of 1000 MiB"),
    (|it| it.node.disk_read_bytes_per_second = Some(51.0 * MIB), Aspect::Node, "101.0 MiB/s"),
    (|it| it.node.network_sent_bytes_per_second = Some(102.0 * MIB), Aspect::Node, "102.0 MiB/s"),
    (|it| it.performance.error_percent = 1.5, Aspect::Performance, "1.5 % of requests"),
    (|it| it.performance.latency_p99_ms = Some(501.0), Aspect::Performance, "501.0 ms"),
    (|it| it.performance.requests_per_second = 9.0, Aspect::Performance, "9.0 requests/s"),
    (|it| it.capacity.memory_used_bytes = Some(950 << 20), Aspect::Capacity, "950 of 1000 MiB"),
    (|it| it.capacity.open_files = Some(900), Aspect::Capacity, "900 of 1000 file"),
    (|it| it.capacity.listeners[0].connections = 90, Aspect::Capacity, "90 of 100 connections"),
    (|it| it.cluster.suspected.push("us-2".into()), Aspect::Cluster, "1 suspected (us-2)"),
    (|it| it.cluster.down.push("us-3".into()), Aspect::Cluster, "1 down (us-3)"),
];

#[test]
fn each_excess_is_one_warning_of_its_check() {
    assert_eq!(findings(|_| ()), []);
    for (change, aspect, text) in EXCESSES {
        let found = findings(change);
        let [finding] = &found[..] else { panic!("{text}: {found:?}") };
        assert_eq!((finding.severity, finding.aspect), (Severity::Warning, aspect), "{text}");
        assert!(finding.what.contains(text), "{}", finding.what);
    }
}

#[test]
fn a_limit_of_zero_is_not_checked() {
    let mut measured = busy();
    EXCESSES[..8].iter().for_each(|(change, ..)| change(&mut measured));
    assert_eq!(judge(&measured, &Thresholds::default(), "us", ConsistencyLevel::One), []);
}

#[test]
fn a_short_window_or_a_few_requests_prove_nothing() {
    let starting = findings(|it| {
        it.window_seconds = 59.0;
        (it.node.cpu_percent, it.performance.requests_per_second) = (Some(100.0), 0.0);
    });
    assert_eq!(starting, []);
    let idle = findings(|it| {
        (it.performance.errors, it.performance.error_percent) = (4, 100.0);
        (it.performance.single_key_requests, it.performance.latency_p99_ms) = (99, Some(9e3));
    });
    assert_eq!(idle, []);
}

#[test]
fn data_fails_only_when_no_key_has_a_quorum() {
    let one_down = [true, true, false];
    let found =
        findings(|it| it.data = [keyspace("a", &one_down), keyspace("b", &one_down)].concat());
    let [finding] = &found[..] else { panic!("{found:?}") };
    assert_eq!(
        finding.what,
        "us: some keys of a, b have 2 of 3 replicas reachable; this node cannot meet THREE, ALL"
    );

    let worst = |data: Vec<Replication>, level| {
        let measured = Measurements { data, ..busy() };
        judge(&measured, &LIMITS, "us", level).iter().map(|it| it.severity).max()
    };
    let (lost, quorum) = (keyspace("a", &[true, false, false]), ConsistencyLevel::LocalQuorum);
    assert_eq!(worst(lost.clone(), quorum), Some(Severity::Failure));
    assert_eq!(worst(lost.clone(), ConsistencyLevel::One), Some(Severity::Warning));
    assert_eq!(worst([lost, keyspace("b", &[true])].concat(), quorum), Some(Severity::Warning));
    assert_eq!(worst(keyspace("elsewhere", &[]), quorum), None);
}

#[test]
fn an_unreachable_datacenter_is_not_said_to_lack_a_quorum() {
    let replicas = [0, 0, 0, 1, 1, 1].map(|dc| Replica { dc, live: dc == 0, reads: Goods::EVERY });
    let data = replication("a", &["us", "eu"], [replicas.to_vec()].into_iter());
    let found = findings(|it| it.data = data);
    let [finding] = &found[..] else { panic!("{found:?}") };
    assert_eq!(
        finding.what,
        "eu: some keys of a have 0 of 3 replicas reachable; this node cannot meet QUORUM, \
         EACH_QUORUM, ALL, SERIAL"
    );
}
