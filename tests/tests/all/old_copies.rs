//! A node that returns from an old copy of its disk brings no deleted value back.

use std::process::Command;

use anyhow::{Result, ensure};
use meridian_tests::sockets::http;
use meridian_tests::{Cluster, eventually};

#[tokio::test(flavor = "multi_thread")]
async fn a_rebuilt_replica_passes_on_deletes_whose_tombstones_it_never_had() -> Result<()> {
    let cluster = Cluster::start_with("three-node", &["gc.interval_s=1"]).await?;
    let run = |line: &str| cluster.meridian(&Vec::from_iter(line.split(' ')));
    let restart = |node: &str, script: &str| {
        run(&format!("dev kill {node}"))?;
        let folder = cluster.folder().join(node);
        ensure!(Command::new("sh").args(["-c", script]).current_dir(folder).status()?.success());
        run(&format!("dev start {node}"))
    };
    let nodes = cluster.nodes()?;
    let get = |node: usize, path: &str| http(&nodes[node].rest, &format!("GET {path}"), "");
    let is_ready = |node| get(node, "/health/ready").is_ok_and(|it| it.0 == 200);

    run("table create app.kv --policy siblings")?;
    eventually("the value is written", async || run("put app.kv k v --consistency all").is_ok())
        .await?;
    restart("local-1", "cp -a data saved")?;
    cluster.wait_until_whole().await?;
    let (status, _, body) = http(&nodes[1].rest, "DELETE /v1/kv/app/kv/k?consistency=all", "")?;
    assert!(status < 300, "{body}");
    let has_collected =
        |node| get(node, "/metrics").is_ok_and(|it| it.2.contains("meridian_gc_rows_total 1"));
    eventually("the tombstone is collected", async || (0..3).all(has_collected)).await?;

    restart("local-2", "rm -r data")?;
    eventually("the wiped node is rebuilt", async || is_ready(1)).await?;
    run("dev kill local-3")?;
    restart("local-1", "rm -r data && mv saved data")?;
    let is_gone = async || get(0, "/v1/kv/app/kv/k?consistency=one").is_ok_and(|it| it.0 == 404);
    eventually("the restored node drops the value", is_gone).await
}
