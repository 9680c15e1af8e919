//! What crosses between datacenters, on real processes.

use anyhow::{Context, Result};
use meridian_tests::release::{metric, rest, values};
use meridian_tests::{Cluster, eventually};

/// The bytes that the proxies have passed from `spare` to `main`.
fn crossed(cluster: &Cluster) -> u64 {
    let status = cluster.meridian(&["dev", "status"]).unwrap();
    let link = status["links"].as_array().unwrap().iter().find(|it| it["from"] == "spare");
    link.unwrap()["passed_bytes"].as_u64().unwrap()
}

/// Writes values in `spare` while it is cut off, and a large one afterwards. Each must reach the three
/// replicas in `main` in one crossing, also when those lose their disks. Returns the number of hints that were stored.
async fn cross(settings: &'static [&'static str]) -> Result<u64> {
    const KEYS: usize = 60;
    const BYTES: usize = 50_000;
    let cluster = Cluster::start_with("two-dc-uneven", settings).await?;
    cluster.meridian(&["table", "create", "app.kv"])?;
    cluster.wait_until_whole().await?;
    let (main, spare): (Vec<_>, Vec<_>) =
        cluster.nodes()?.into_iter().partition(|node| node.datacenter == "main");
    let hints = |fate: &str| -> u64 {
        let series = format!("meridian_hints{{fate=\"{fate}\"}}");
        spare.iter().map(|node| metric(node, &series).unwrap()).sum()
    };
    let crossed = || crossed(&cluster);
    let put = |key: usize, bytes| {
        rest(&spare[0], &format!("PUT /v1/kv/app/kv/{key}?timeout=30s"), &"x".repeat(bytes))
    };
    let has_arrived = |key: usize| {
        let get = format!("GET /v1/kv/app/kv/{key}?consistency=LOCAL_ONE");
        main.iter().all(|node| values(node, &get).is_ok_and(|it| !it.is_empty()))
    };
    let once = (KEYS * BYTES) as u64..(KEYS * BYTES * 3 / 2) as u64;

    cluster.meridian(&["dev", "partition", "main", "spare", "--wait"])?;
    (0..KEYS).try_for_each(|key| put(key, BYTES).map(drop))?;
    let before = crossed();
    cluster.meridian(&["dev", "heal", "--wait"])?;
    for key in 0..KEYS {
        eventually("main has the value", async || has_arrived(key)).await?;
    }
    eventually("no hint is left", async || hints("pending") == 0).await?;
    let healed = crossed();
    assert!(once.contains(&(healed - before)), "{} bytes after the partition", healed - before);

    put(KEYS, KEYS * BYTES)?;
    eventually("main has the large value", async || has_arrived(KEYS)).await?;
    let large = crossed() - healed;
    assert!(once.contains(&large), "{large} bytes for the large value");
    let stored = hints("stored");
    if stored > 0 {
        for node in &main {
            cluster.meridian(&["dev", "kill", &node.name])?;
            std::fs::remove_dir_all(cluster.folder().join(&node.name).join("data"))?;
        }
        cluster.meridian(&["dev", "partition", "main", "spare"])?;
        let before = crossed();
        main.iter().try_for_each(|it| cluster.meridian(&["dev", "start", &it.name]).map(drop))?;
        cluster.meridian(&["dev", "heal", "--wait"])?;
        eventually("main has caught up", async || {
            cluster.meridian(&["lag", "wait", "--wait-timeout", "1s"]).is_ok()
        })
        .await?;
        for node in &main {
            let health = || rest(node, "GET /health", "").map(|it| it.to_string());
            let is_rebuilt = || health().is_ok_and(|it| !it.contains("rebuilding"));
            let ended = eventually("the rebuild has ended", async || is_rebuilt()).await;
            ended.with_context(|| format!("health of {}: {:?}", node.name, health()))?;
        }
        assert!((0..=KEYS).all(has_arrived));
        let rebuilt = crossed() - before;
        assert!(once.contains(&(rebuilt / 2)), "{rebuilt} bytes for the rebuild");
    }
    Ok(stored)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_missed_write_crosses_once_although_it_has_hints() -> Result<()> {
    assert!(cross(&["internode.compression=false"]).await? > 0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hint_window_of_zero_stores_no_hints() -> Result<()> {
    assert_eq!(cross(&["replication.hint_window_s=0", "internode.compression=false"]).await?, 0);
    Ok(())
}
