//! Rebuilds by streams on real processes: their rate limit, their progress and crashes on both sides.

use anyhow::Result;
use meridian_tests::release::Servers;
use meridian_tests::sockets::Resp;
use meridian_tests::{binary, eventually};
use serde_json::Value;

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
    let cluster = meridian_tests::Cluster::start("three-node").await?;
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
