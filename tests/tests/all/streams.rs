//! Streams on real processes: their rate limit and progress, crashes on both sides, and clients meanwhile.

use std::collections::BTreeMap;

use anyhow::Result;
use meridian_client::{Watch, WatchEvent, WatchedKeys, WatchedState};
use meridian_tests::release::Servers;
use meridian_tests::sockets::Resp;
use meridian_tests::{Cluster, Newcomer, PATIENCE, binary, eventually};
use serde_json::Value;

const EIGHT_VNODES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/all/split.toml");
const FIELDS: usize = 400;

#[tokio::test(flavor = "multi_thread")]
async fn rates_are_checked_and_outlast_a_restart() -> Result<()> {
    let (mut servers, binary) = (Servers::configure("", None)?, binary()?);
    servers.start(&binary).await?;
    let shown = |servers: &Servers, name: &str| {
        let all = servers.run(&binary, "rates").unwrap();
        [0, 1, 2].map(|node| all["results"][node]["rates"][name].as_u64().unwrap())
    };
    servers.run(&binary, "rates set streaming_mb=7 compaction_mb=3 --all")?;
    servers.run(&binary, "rates reset streaming_mb --node local-2")?;
    for bad in ["speed=1", "hints_mb=0", "cross_dc_mb=2000000", "cross_dc_mb=-1"] {
        assert!(servers.run(&binary, &format!("rates set streaming_mb=9 {bad}")).is_err(), "{bad}");
    }
    servers.kill();
    servers.start(&binary).await?;
    assert_eq!(shown(&servers, "streaming_mb"), [7, 200, 7]);
    eventually("compactions have the limit", async || {
        let metrics = meridian_tests::sockets::http(&servers.nodes[0].rest, "GET /metrics", "");
        metrics.is_ok_and(|it| it.2.contains("compaction_limit_bytes_per_second 3145728"))
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rebuild_shows_its_bytes_and_survives_the_death_of_either_side() -> Result<()> {
    let cluster = Cluster::start("three-node").await?;
    let run = |line: &str| cluster.meridian(&Vec::from_iter(line.split(' ')));
    let (nodes, value) = (cluster.nodes()?, "v".repeat(100_000));
    let mut writer = Resp::connect(&nodes[0].resp)?;
    for field in 0..FIELDS {
        assert_eq!(writer.tell(&["HSET", "hash", &field.to_string(), &value])?, ":1");
    }
    run("rates set streaming_mb=1 --all")?;
    run("dev kill local-3")?;
    std::fs::remove_dir_all(cluster.folder().join("local-3/data"))?;
    run("dev start local-3")?;
    let stream = || run("streams").map_or(Value::Null, |mut it| it["streams"][0].take());
    let is_under_way = async || stream()["received_bytes"].as_u64() > Some(1_000_000);
    eventually("rows arrive", is_under_way).await?;
    let shown = stream();
    assert_eq!([&shown["node"], &shown["reason"]], ["local-3", "rebuild"]);

    run("dev kill local-3")?;
    assert_eq!(writer.tell(&["HDEL", "hash", "0", "1"])?, ":2");
    run("dev start local-3")?;
    eventually("rows arrive again", is_under_way).await?;
    for source in ["local-1", "local-2"] {
        run(&format!("dev kill {source}"))?;
        eventually("the stream names the node", async || stream()["waiting_for"][0] == source)
            .await?;
        run(&format!("dev start {source}"))?;
    }
    eventually("the limit is lifted", async || run("rates reset streaming_mb --all").is_ok())
        .await?;
    cluster.wait_until_whole().await?;
    eventually("the rebuild ends", async || {
        run("streams").is_ok_and(|it| it["streams"][0].is_null() && it["failures"][0].is_null())
    })
    .await?;

    run("dev kill local-1")?;
    run("dev kill local-2")?;
    let mut reader = Resp::connect(&nodes[2].resp)?;
    reader.tell(&["CONSISTENCY", "ONE"])?;
    assert_eq!(reader.tell(&["HLEN", "hash"])?, format!(":{}", FIELDS - 2));
    assert_eq!(reader.tell(&["HEXISTS", "hash", "0"])?, ":0");
    Ok(())
}

/// Resumes a watch until it has shown exactly these keys, each as present or deleted.
async fn follow(
    cluster: &Cluster,
    watch: &mut Watch,
    expected: &BTreeMap<String, bool>,
) -> Result<()> {
    let client = cluster.client(&cluster.nodes()?[0].datacenter).await?;
    let (mut watcher, mut shown) = (client.watch(watch.clone()).await?, BTreeMap::new());
    let follow = async {
        loop {
            match watcher.next().await? {
                WatchEvent::Change(it) => {
                    shown.insert(
                        String::from_utf8(it.key.into())?,
                        it.state != WatchedState::Deleted,
                    );
                }
                WatchEvent::Checkpoint(checkpoint) if shown == *expected => {
                    watch.cursor = Some(checkpoint.cursor);
                    return Ok(());
                }
                _ => {}
            }
        }
    };
    tokio::time::timeout(PATIENCE, follow).await?
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_and_an_incremental_backup_miss_nothing_across_an_ingest() -> Result<()> {
    let cluster = Cluster::start(EIGHT_VNODES).await?;
    let run = |line: &str| cluster.meridian(&Vec::from_iter(line.split(' ')));
    let (nodes, location) = (cluster.nodes()?, cluster.folder().join("backup"));
    let backup = format!("backup create {} --keyspace app", location.display());
    let value = |key: &str| format!("{key:0>2000}");
    run("table create app.t --policy typed")?;
    let mut redis = Resp::connect(&nodes[0].resp)?;
    redis.tell(&["SELECT", "app.t"])?;
    redis.tell(&["CONSISTENCY", "ALL"])?;
    let mut watch = Watch::new("app.t".parse()?, WatchedKeys::ALL);
    let mut all = BTreeMap::new();
    follow(&cluster, &mut watch, &all).await?;
    // The second round reaches two replicas by a stream, and the third one follows that.
    for (round, wiped) in [&[][..], &nodes[1..], &[]].into_iter().enumerate() {
        let keys = (0..150).map(|n| (format!("{{{}}}{round}-{n}", n % 3), true));
        let mut changes = BTreeMap::from_iter(keys);
        for key in changes.keys() {
            assert_eq!(redis.tell(&["SET", key, &value(key)])?, "+OK");
        }
        let deleted = format!("{{{round}}}0-{round}");
        assert_eq!(redis.tell(&["DEL", &deleted])?, ":1");
        changes.insert(deleted, false);
        for node in wiped {
            run(&format!("dev kill {}", node.name))?;
            std::fs::remove_dir_all(cluster.folder().join(&node.name).join("data"))?;
            run(&format!("dev start {}", node.name))?;
            cluster.wait_until_whole().await?;
            eventually("the rows are in SSTables that no flush wrote", async || {
                let Ok((.., text)) = meridian_tests::sockets::http(&node.rest, "GET /metrics", "")
                else {
                    return false;
                };
                let is_zero = |name| {
                    text.lines().filter(|it| it.starts_with(name)).all(|it| it.ends_with(" 0"))
                };
                is_zero("meridian_rebuilding_vnodes")
                    && is_zero("meridian_flushed_bytes_total")
                    && !is_zero("meridian_sstables")
            })
            .await?;
        }
        follow(&cluster, &mut watch, &changes).await?;
        let read = run(&backup)?["read_bytes"].as_u64().unwrap();
        assert!(!wiped.is_empty() || read < 400_000, "round {round} read {read} bytes");
        all.extend(changes);
    }
    run(&format!("restore {} --keyspace app --as copy", location.display()))?;
    assert_eq!(redis.tell(&["SELECT", "copy.t"])?, "+OK");
    for (key, is_present) in all {
        assert_eq!(redis.tell(&["GET", &key])?.contains(&value(&key)), is_present, "{key}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_join_is_streamed_while_commands_need_its_vnodes() -> Result<()> {
    // A command waits for the throttled stream of its vnode, which is slow on a busy machine.
    let cluster =
        Cluster::start_with(EIGHT_VNODES, &["replication.request_timeout_ms=30000"]).await?;
    let run = |line: &str| cluster.meridian(&Vec::from_iter(line.split(' ')));
    run("table create app.t --policy typed --compression none")?;
    let (mut redis, value) = (Resp::connect(&cluster.nodes()?[0].resp)?, "v".repeat(20_000));
    redis.tell(&["SELECT", "app.t"])?;
    for key in 0..500 {
        assert_eq!(redis.tell(&["SET", &key.to_string(), &value])?, "+OK");
    }
    run("rates set streaming_mb=1 --all")?;
    let new = Newcomer::start(&cluster, "local-4", "local/a/10")?;
    let join = format!(
        "layout join local-4 --node-id 10 --rack a --internode-address {} --commit --wait",
        new.links
    );
    std::thread::scope(|scope| {
        let joining = scope.spawn(|| run(&join));
        for n in (0..).take_while(|_| !joining.is_finished()) {
            assert_eq!(redis.tell(&["INCR", &format!("n{}", n % 40)])?, format!(":{}", n / 40 + 1));
        }
        joining.join().unwrap()
    })?;
    // Three quarters of 10 MB have moved, which is too little for a flush. A vnode whose two pulls
    // begin at the same instant may still take the WAL.
    let files = std::fs::read_dir(cluster.folder().join("local-4/data"))?.flatten();
    let sstables = files.filter(|it| it.path().extension().is_some_and(|it| it == "sst"));
    let ingested: u64 = sstables.map(|it| it.metadata().unwrap().len()).sum();
    assert!(ingested > 4_500_000, "{ingested}");
    Ok(())
}
