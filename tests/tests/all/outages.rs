//! Routine work finishes while a node or a datacenter is down.

use anyhow::Result;
use meridian_tests::{Cluster, Newcomer, eventually};
use serde_json::Value;

const TOPOLOGY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/all/outages.toml");

fn run(cluster: &Cluster, line: &str) -> Result<Value> {
    cluster.meridian(&Vec::from_iter(line.split(' ')))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_table_is_created_and_altered_without_one_of_three_datacenters() -> Result<()> {
    let cluster = Cluster::start(TOPOLOGY).await?;
    let nodes = cluster.nodes()?;
    let on = |name: &str, line: &str| {
        let node = nodes.iter().find(|node| node.name == name).unwrap();
        run(&cluster, &format!("{line} --address {}", node.grpc))
    };
    run(&cluster, "keyspace create app")?;
    run(&cluster, "dev kill ap-1")?;
    on("us-1", "table create app.kv --policy lww")?;
    on("eu-1", "table alter app.kv --ttl 1h --set watch_retention=2h")?;
    on("us-1", "put app.kv key written")?;
    for refused in ["table drop app.kv --yes", "table truncate app.kv --yes"] {
        let error = on("us-1", refused).unwrap_err().to_string();
        assert!(error.contains("unavailable"), "{error}");
    }
    run(&cluster, "dev start ap-1")?;
    let shows = |line, text| on("ap-1", line).is_ok_and(|it| it.to_string().contains(text));
    eventually("the datacenter has the table", async || {
        shows("get app.kv key", "written") && shows("table describe app.kv", "2h")
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_join_finishes_without_a_node_and_a_rebalance_evens_it_out() -> Result<()> {
    let cluster = Cluster::start(TOPOLOGY).await?;
    let us = cluster.nodes()?.into_iter().find(|node| node.name == "us-1").unwrap();
    let layout = |line: &str| run(&cluster, &format!("layout {line} --address {}", us.grpc));
    let (new, wait) =
        (Newcomer::start(&cluster, "us-4", "us/d/14")?, "--commit --wait --wait-timeout 3m");
    eventually("layouts can change", async || layout("rebalance --commit").is_ok()).await?;
    run(&cluster, "dev kill us-3")?;
    let is_noticed = async || layout("rebalance").is_ok_and(|it| it["risks"][0].is_string());
    eventually("plans warn of the node", is_noticed).await?;
    let shares =
        |view: Value| ["us-3", "us-4"].map(|it| view["nodes"][it]["vnodes"].as_u64().unwrap());
    let join = format!("join us-4 --node-id 14 --rack d --internode-address {} {wait}", new.links);
    let [kept, taken] = shares(layout(&join)?);
    assert_eq!(kept, 2 * taken);
    run(&cluster, "dev start us-3")?;
    eventually("the node is back", async || !is_noticed().await).await?;
    assert_eq!(shares(layout(&format!("rebalance {wait}"))?), [3 * kept / 4; 2]);
    Ok(())
}
