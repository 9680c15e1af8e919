//! The memory and disk space that a backlog of large hints takes.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use meridian_tests::sockets::http;
use meridian_tests::{Cluster, Node, eventually};

const HINTS: u64 = 200;
const HINT_BYTES: u64 = 1_000_000;

fn pending_hints(node: &Node) -> Option<u64> {
    let (_, _, metrics) = http(&node.rest, "GET /metrics", "").ok()?;
    let gauges = metrics.lines().filter(|line| line.starts_with("meridian_hints_pending{"));
    gauges.map(|line| line.rsplit(' ').next()?.parse::<u64>().ok()).sum()
}

fn first_pid(cluster: &Cluster) -> Option<u64> {
    cluster.meridian(&["dev", "status"]).ok()?["nodes"][0]["pid"].as_u64()
}

/// The resident heap of the first node, in bytes.
fn heap_bytes(cluster: &Cluster) -> Result<u64> {
    let pid = first_pid(cluster).context("the node runs")?;
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).context("RssAnon")?;
    Ok(line.trim_end_matches("kB").trim().parse::<u64>()? << 10)
}

fn disk_bytes(path: &Path) -> Result<u64> {
    if !path.is_dir() {
        return Ok(path.metadata()?.len());
    }
    path.read_dir()?.map(|entry| disk_bytes(&entry?.path())).sum()
}

#[tokio::test(flavor = "multi_thread")]
async fn hints_stay_on_disk_after_a_restart_and_delivery_frees_the_space() -> Result<()> {
    let cluster = Cluster::start("three-node").await?;
    cluster.meridian(&["table", "create", "app.kv", "--policy", "lww"])?;
    let nodes = cluster.nodes()?;
    let (coordinator, absent) = (&nodes[0], &nodes[2]);
    cluster.meridian(&["dev", "kill", &absent.name])?;
    let idle = heap_bytes(&cluster)?;
    let value = "x".repeat(usize::try_from(HINT_BYTES)?);
    let has_backlog = || pending_hints(coordinator) >= Some(HINTS);
    eventually("the hints are stored", async || {
        // A write that times out on a busy machine is simply repeated.
        (0..4).for_each(|_| drop(http(&coordinator.rest, "PUT /v1/kv/app/kv/key", &value)));
        has_backlog()
    })
    .await?;

    // A clean stop empties the memtables, so that rows do not count towards the heap.
    let pid = first_pid(&cluster).context("the coordinator runs")?;
    assert!(Command::new("sh").args(["-c", &format!("kill {pid}")]).status()?.success());
    eventually("the coordinator stops", async || first_pid(&cluster).is_none()).await?;
    cluster.meridian(&["dev", "start", &coordinator.name])?;
    eventually("the hints are found again", async || has_backlog()).await?;
    let heap = heap_bytes(&cluster)?;
    assert!(heap < idle + (128 << 20), "{heap} bytes of heap, {idle} without hints");

    let meta = cluster.folder().join(&coordinator.name).join("data/meta");
    cluster.meridian(&["dev", "start", &absent.name])?;
    let is_freed = async || disk_bytes(&meta).is_ok_and(|bytes| bytes < HINTS * HINT_BYTES / 10);
    eventually("the disk space is returned", is_freed).await
}
