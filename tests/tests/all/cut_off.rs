//! What operators and starting applications see of uneven racks and of a network partition.

use anyhow::Result;
use meridian_tests::release::{rest, values};
use meridian_tests::{Cluster, Node, eventually};
use serde_json::{Value, json};

use crate::merge_functions::run;

const TOPOLOGY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/all/cut_off.toml");
const THREE_SITES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/all/outages.toml");

fn cli(cluster: &Cluster, line: &str) -> Result<Value> {
    cluster.meridian(&Vec::from_iter(line.split(' ')))
}

/// The second request of an SDK's `create_table` with settings.
fn declare(node: &Node, settings: &Value) -> Result<Value> {
    let body = json!({ "table": "app.t", "set": settings }).to_string();
    rest(node, "POST /v1/table-settings/alter\r\nContent-Type: application/json", &body)
}

#[tokio::test(flavor = "multi_thread")]
async fn racks_and_partitions_are_reported_and_tables_can_still_be_declared() -> Result<()> {
    let cluster = Cluster::start(TOPOLOGY).await?;
    cli(&cluster, "keyspace create app --replication us=3,eu=1")?;
    cli(&cluster, "table create app.t --set block_size=16KiB --set watch_retention=1h")?;
    racks_are_reported(&cluster).await?;

    let eu = cluster.nodes()?.into_iter().find(|node| node.name == "eu-1").unwrap();
    cli(&cluster, "dev partition us eu --wait")?;
    for same in [
        json!({ "block_size": "16KiB" }),
        json!({ "block_size": "16384", "watch_retention": "60m" }),
    ] {
        assert_eq!(declare(&eu, &same)?["changed"], false, "{same}");
    }
    for other in [json!({ "block_size": "8KiB" }), json!({ "memtable_size": "1MiB" })] {
        let error = declare(&eu, &other).unwrap_err().to_string();
        assert!(error.contains("unavailable"), "{error}");
    }
    let alter = format!("table alter app.t --set block_size=16KiB --address {}", eu.grpc);
    let error = cli(&cluster, &alter).unwrap_err().to_string();
    assert!(error.contains("unavailable"), "{error}");

    let (_, report, _) = run(&cluster, &["doctor", "--json", "--address", &eu.grpc])?;
    assert!(report.contains("0 of 3 replicas reachable; this node cannot meet"), "{report}");
    assert!(!report.contains("LOCAL_QUORUM"), "{report}");
    Ok(())
}

async fn racks_are_reported(cluster: &Cluster) -> Result<()> {
    const FULL_COPY: &str = "uneven racks: the only node of rack b holds a full copy";
    let plan = cli(cluster, "layout set-replication app 2 --datacenter us")?;
    assert!(plan["risks"].to_string().contains(FULL_COPY), "{plan}");

    cli(cluster, "keyspace create pair --replication us=2")?;
    eventually("doctor succeeds with both notices", async || {
        let report = cli(cluster, "doctor").unwrap_or_default().to_string();
        report.contains(FULL_COPY) && report.contains("us: rack a holds a majority")
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn lag_wait_follows_writes_through_a_third_datacenter() -> Result<()> {
    let cluster = Cluster::start(THREE_SITES).await?;
    let nodes = cluster.nodes()?;
    let [us, ap] = ["us-1", "ap-1"].map(|name| nodes.iter().find(|it| it.name == name).unwrap());
    let wait = |limit: &str| {
        let at = &ap.grpc;
        cli(&cluster, &format!("lag wait --from us --to ap --wait-timeout {limit} --address {at}"))
    };
    cli(&cluster, "table create app.t --policy lww")?;
    cli(&cluster, "dev partition us ap --wait")?;
    rest(us, "PUT /v1/kv/app/t/relayed", "1")?;
    wait("2m")?;
    assert_eq!(values(ap, "GET /v1/kv/app/t/relayed")?, "1");

    // `ap` keeps up with `eu`, which no longer gets the writes.
    cli(&cluster, "dev partition us eu --wait")?;
    rest(us, "PUT /v1/kv/app/t/stranded", "2")?;
    let error = wait("4s").unwrap_err().to_string();
    assert!(error.contains("writes may still be missing"), "{error}");
    Ok(())
}
