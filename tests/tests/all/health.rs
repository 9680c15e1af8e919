//! Each health check becomes degraded when its subject is, and recovers with it.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result};
use meridian_tests::sockets::{Resp, http};
use meridian_tests::{Cluster, Server, binary, eventually};
use serde_json::{Value, json};
use tempfile::TempDir;

fn get(rest: &str, path: &str) -> (u16, Value) {
    let (status, _, body) = http(rest, &format!("GET {path}"), "").unwrap_or_default();
    (status, serde_json::from_str(&body).unwrap_or_default())
}

/// Waits until a check has a status and a finding that contains `text`, and returns the report.
async fn becomes(rest: &str, check: &str, status: &str, text: &str) -> Result<Value> {
    let seen = std::cell::RefCell::new(Value::Null);
    let waited = eventually("the check changes", async || {
        let report = get(rest, "/health").1;
        let mut findings = report["findings"].as_array().into_iter().flatten();
        let is_found = findings.any(|it| it["check"] == check && it.to_string().contains(text));
        let matches = report[check]["status"] == status && (text.is_empty() || is_found);
        seen.replace(report);
        matches
    });
    waited.await.with_context(|| format!("{check} is not {status} ({text}): {}", seen.borrow()))?;
    Ok(seen.take())
}

fn assert_in_service(rest: &str) {
    for path in ["/health", "/health/live", "/health/ready"] {
        assert_eq!(get(rest, path).0, 200, "{path}");
    }
}

/// What a command prints, whether it succeeds or not.
fn cli(command: &str, grpc: &str) -> Result<String> {
    let arguments = [command, "--timeout", "1m", "--address", grpc];
    Ok(String::from_utf8(Command::new(binary()?).args(arguments).output()?.stdout)?)
}

async fn server(settings: &str) -> Result<(Server, TempDir)> {
    let folder = tempfile::tempdir()?;
    let config = format!("cluster.secret = '0123456789abcdef'\n{settings}");
    std::fs::write(folder.path().join("node.toml"), config)?;
    Ok((Server::start(folder.path()).await?, folder))
}

/// Runs `request` in a loop on a few threads until `wait` ends.
async fn under_load<T>(
    request: impl Fn() + Send + Sync + 'static,
    wait: impl Future<Output = T>,
) -> T {
    let shared = std::sync::Arc::new((request, AtomicBool::new(true)));
    for shared in std::iter::repeat_n(shared.clone(), 4) {
        tokio::task::spawn_blocking(move || {
            while shared.1.load(Ordering::Relaxed) {
                shared.0();
            }
        });
    }
    let result = wait.await;
    shared.1.store(false, Ordering::Relaxed);
    result
}

/// Compares the levels in a report with what the node does when it is asked for them.
fn assert_levels_are_true(rest: &str, report: &Value) {
    let replicas = &report["measurements"]["data"][0];
    for (list, expected) in [("available_levels", 404), ("unavailable_levels", 503)] {
        let levels = replicas[list].as_array().unwrap().iter().filter_map(Value::as_str);
        for level in levels.filter(|level| *level != "ANY" && !level.contains("SERIAL")) {
            let path = format!("/v1/kv/redis/db0/absent?consistency={level}&timeout=30s");
            let (status, body) = get(rest, &path);
            assert_eq!(status, expected, "{level}: {body} {replicas}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_data_and_error_rate_follow_dead_nodes() -> Result<()> {
    // Without scheduled comparisons, only the end of a rebuild itself can update the peers.
    let settings = &[
        "internode.gossip_interval_ms=300",
        "replication.anti_entropy_interval_ms=600000",
        "health.window_s=2",
        "health.latency_p99_ms=0",
    ];
    let cluster = Cluster::start_with("three-node", settings).await?;
    let nodes = cluster.nodes()?;
    for node in &nodes {
        eventually("no node of a new cluster is shown as rebuilding", async || {
            let view = get(&node.rest, "/v1/cluster").1;
            view["nodes"].as_array().is_some_and(|it| it.iter().all(|it| it["unsound_vnodes"] == 0))
        })
        .await?;
    }
    let (rest, grpc) = (&nodes[0].rest, &nodes[0].grpc);
    assert_levels_are_true(rest, &becomes(rest, "data", "ok", "").await?);

    cluster.meridian(&["dev", "kill", "local-3"])?;
    let report = becomes(rest, "data", "degraded", "2 of 3 replicas").await?;
    let status = cli("status", grpc)?;
    let killed = status.lines().find(|line| line.contains("local-3")).context("no row")?;
    assert!(!killed.contains("up for"), "{status}");
    assert_eq!(report["measurements"]["data"][0]["unavailable_levels"], json!(["THREE", "ALL"]));
    assert_levels_are_true(rest, &report);
    becomes(rest, "cluster", "degraded", "1 down (local-3)").await?;

    let address = rest.clone();
    let failing = move || drop(get(&address, "/v1/kv/redis/db0/absent?consistency=ALL"));
    under_load(failing, becomes(rest, "performance", "degraded", "of requests failed")).await?;
    assert_in_service(rest);
    becomes(rest, "performance", "ok", "").await?;

    cluster.meridian(&["dev", "kill", "local-2"])?;
    assert_levels_are_true(rest, &becomes(rest, "data", "failed", "lost its quorum").await?);
    assert!(cli("doctor", grpc)?.contains("lost its quorum"));
    assert_eq!(get(rest, "/health/live").0, 200);

    for node in ["local-2", "local-3"] {
        cluster.meridian(&["dev", "start", node])?;
    }
    let report = becomes(rest, "cluster", "ok", "").await?;
    assert_eq!(report["measurements"]["cluster"]["up"], json!(["local-1", "local-2", "local-3"]));
    becomes(rest, "data", "ok", "").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[cfg(target_os = "linux")]
async fn a_busy_node_is_degraded_and_stays_in_service() -> Result<()> {
    // About a tenth of one core.
    let percent = (10 / std::thread::available_parallelism()?).max(1);
    let settings = format!(
        "health = {{ window_s = 2, cpu_percent = {percent}, latency_p99_ms = 0, min_requests_per_s = 1 }}"
    );
    let (node, _folder) = server(&settings).await?;
    becomes(&node.rest, "performance", "degraded", "throughput is 0.0").await?;
    let address = node.resp.clone();
    let writes = move || {
        let Ok(mut client) = Resp::connect(&address) else { return };
        (0..100).for_each(|_| drop(client.tell(&["SET", "key", "value"])));
    };
    let busy = async {
        becomes(&node.rest, "performance", "ok", "").await?;
        becomes(&node.rest, "node", "degraded", "CPU use").await
    };
    let report = under_load(writes, busy).await?;
    assert_in_service(&node.rest);
    for (name, value) in report["measurements"]["node"].as_object().context("no measurements")? {
        assert!(value.is_number(), "{name}: {report}");
    }
    assert!(report["measurements"]["performance"]["latency_p99_ms"].as_f64() > Some(0.0));
    becomes(&node.rest, "node", "ok", "").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_free_connections_is_degraded_and_answers_probes() -> Result<()> {
    let (node, _folder) = server("limits.connections = 4\nhealth.memory_percent = 0").await?;
    let mut held = Vec::new();
    for _ in 0..4 {
        // An answered request keeps a connection open, and shows that it has a slot.
        let mut stream = TcpStream::connect(&node.rest)?;
        stream.write_all(b"GET /v1/tables HTTP/1.1\r\nHost: meridian\r\n\r\n")?;
        stream.read_exact(&mut [0])?;
        held.push(stream);
    }
    becomes(&node.rest, "capacity", "degraded", "rest listener has 4 of 4").await?;
    assert_in_service(&node.rest);
    let (status, problem) = get(&node.rest, "/v1/tables");
    assert_eq!((status, &problem["title"]), (503, &json!("door_full")));
    assert!(cli("doctor", &node.grpc)?.contains("4 of 4 connections"));
    drop(held);
    // The test machine's own disk may be nearly full.
    let is_free = async || !get(&node.rest, "/health").1.to_string().contains("in use");
    eventually("the connections are free", is_free).await?;
    assert_eq!(get(&node.rest, "/v1/tables").0, 200);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_reports_a_dead_cache_server() -> Result<()> {
    // It accepts connections and never answers.
    let dead = TcpListener::bind("127.0.0.1:0")?;
    let address = dead.local_addr()?;
    let (node, _folder) = server(&format!("l2.memcached = '{address}'")).await?;
    let finding = format!("L2 cache server {address} (memcached) is down");
    becomes(&node.rest, "performance", "degraded", &finding).await?;
    assert!(cli("doctor", &node.grpc)?.contains(&finding));
    assert_in_service(&node.rest);
    Ok(())
}
