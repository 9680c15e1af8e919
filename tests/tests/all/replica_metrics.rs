//! A coordinator measures the latency and the timeouts of each other replica.

use anyhow::Result;
use meridian_tests::release::metric;
use meridian_tests::sockets::http;
use meridian_tests::{Cluster, eventually};

#[tokio::test(flavor = "multi_thread")]
async fn replies_are_timed_and_a_paused_replica_counts_timeouts() -> Result<()> {
    let cluster = Cluster::start("three-node").await?;
    cluster.meridian(&["table", "create", "app.kv"])?;
    let node = &cluster.nodes()?[0];
    let count = |name: &str| {
        metric(node, &format!(r#"meridian_replica_{name}{{peer="local-3",dc="local"}}"#))
    };
    let send = |method: &str, timeout: &str, body: &str| {
        let request = format!("{method} /v1/kv/app/kv/a?consistency=ALL&timeout={timeout}");
        http(&node.rest, &request, body).unwrap().0
    };

    for (method, body) in [("PUT", "value"), ("GET", "")] {
        let before = count("duration_seconds_count");
        assert!(send(method, "1m", body) < 300);
        assert!(count("duration_seconds_count") > before, "{method}");
    }

    let before = count("silences_total");
    cluster.meridian(&["dev", "pause", "local-3"])?;
    let counted = eventually("a read of the paused replica times out", async || {
        send("GET", "200ms", "");
        count("silences_total") > before
    });
    let counted = counted.await;
    cluster.meridian(&["dev", "resume", "local-3"])?;
    counted
}
