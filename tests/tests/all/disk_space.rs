//! Disk space returns without `flush` or `compact`.

use std::path::Path;

use anyhow::Result;
use meridian_base::random::SplitMix64;
use meridian_tests::sockets::Resp;
use meridian_tests::{Cluster, eventually};

const KEYS: u64 = 100;
const VALUE_BYTES: u64 = 200_000;

/// The size of the logs and SSTables below a path.
fn used(path: &Path) -> u64 {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| used(&entry.path())).sum(),
        Err(_) if path.extension().is_some_and(|it| it == "log" || it == "sst") => {
            path.metadata().map_or(0, |metadata| metadata.len())
        }
        Err(_) => 0,
    }
}

/// Returns the connection and the disk usage.
fn fill(cluster: &Cluster) -> Result<(Resp, u64)> {
    let (mut redis, mut random) = (Resp::connect(&cluster.nodes()?[0].resp)?, SplitMix64::new(1));
    redis.tell(&["CONSISTENCY", "ALL"])?;
    let words = (0..VALUE_BYTES / 16).map(|_| format!("{:016x}", random.next_u64()));
    let value = Vec::from_iter(words).concat();
    for key in 0..KEYS {
        assert_eq!(redis.tell(&["SET", &key.to_string(), &value])?, "+OK");
    }
    let full = used(cluster.folder());
    assert!(full >= KEYS * VALUE_BYTES, "{full}");
    Ok((redis, full))
}

#[tokio::test(flavor = "multi_thread")]
async fn after_truncation_deletes_and_expiry() -> Result<()> {
    let cluster = Cluster::start_with("one-node", &["gc.interval_s=1", "gc.max_skew_s=1"]).await?;
    let (mut redis, full) = fill(&cluster)?;
    let is_free = async || used(cluster.folder()) < full / 4;
    assert_eq!(redis.tell(&["FLUSHDB"])?, "+OK");
    eventually("the truncated table's space is free", is_free).await?;

    fill(&cluster)?;
    cluster.meridian(&["flush"])?;
    for key in (0..KEYS).step_by(2) {
        assert_eq!(redis.tell(&["DEL", &key.to_string()])?, ":1");
        assert_eq!(redis.tell(&["PEXPIRE", &(key + 1).to_string(), "100"])?, ":1");
    }
    eventually("the deleted and expired keys' space is free", is_free).await
}

#[tokio::test(flavor = "multi_thread")]
async fn after_vnodes_have_left() -> Result<()> {
    let cluster =
        Cluster::start_with("three-node", &["replication.request_timeout_ms=30000"]).await?;
    fill(&cluster)?;
    cluster.meridian(&["flush", "--all"])?;
    let (full, dc) = (used(cluster.folder()), &cluster.nodes()?[0].datacenter);
    cluster.meridian(&[
        "layout",
        "set-replication",
        "redis",
        "2",
        "--datacenter",
        dc,
        "--commit",
    ])?;
    eventually("a replica's space is free", async || used(cluster.folder()) < full * 5 / 6).await
}
