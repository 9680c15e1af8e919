//! `layout status` and `watch` tell the operator what is unreachable.

use std::process::Stdio;

use anyhow::{Context, Result};
use meridian_tests::{Cluster, PATIENCE, binary, eventually};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;

const TOPOLOGY: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/tests/all/backup/two-datacenters.toml");

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_node_shows_in_the_layout_of_all_datacenters_and_in_a_watch() -> Result<()> {
    let cluster = Cluster::start(TOPOLOGY).await?;
    let nodes = cluster.nodes()?;
    let [us, eu] =
        ["us-1", "eu-1"].map(|name| &nodes.iter().find(|it| it.name == name).unwrap().grpc);
    let datacenter = |name: &str| {
        let status = cluster.meridian(&["layout", "status", "--address", us]).unwrap();
        assert_eq!(status["datacenter"], "us");
        let all = status["datacenters"].as_array().unwrap();
        all.iter().find(|it| it["datacenter"] == name).cloned().unwrap()
    };
    assert!(datacenter("eu")["nodes"]["eu-1"]["vnodes"].as_u64() > Some(0));

    cluster.meridian(&["table", "create", "app.kv"])?;
    let mut watch = Command::new(binary()?)
        .args(["watch", "app.kv", "key", "--timeout", "30s", "--address", eu])
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    let mut lines = BufReader::new(watch.stderr.take().context("standard error")?).lines();
    let mut expect = async |start: &str| -> Result<()> {
        let line = tokio::time::timeout(PATIENCE, lines.next_line()).await??.unwrap_or_default();
        assert!(line.starts_with(start), "{line}");
        Ok(())
    };
    expect("watching app.kv").await?;
    cluster.meridian(&["dev", "kill", "eu-1"])?;
    expect("the watch was interrupted; reconnecting").await?;
    eventually("eu is unknown", async || datacenter("eu")["error"].is_object()).await?;
    assert!(datacenter("us")["nodes"]["us-1"].is_object());
    cluster.meridian(&["dev", "start", "eu-1"])?;
    expect("reconnected").await
}
