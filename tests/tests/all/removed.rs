//! A removed datacenter or node that starts again refuses writes, and its data can be exported.

use anyhow::Result;
use meridian_tests::sockets::http;
use meridian_tests::{Cluster, eventually};

const TOPOLOGY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/all/removed.toml");
const KEYS: usize = 40;

#[tokio::test(flavor = "multi_thread")]
async fn removed_nodes_refuse_writes_and_export_their_data() -> Result<()> {
    let cluster = Cluster::start(TOPOLOGY).await?;
    let nodes = cluster.nodes()?;
    let node = |name: &str| nodes.iter().find(|node| node.name == name).unwrap();
    let run = |line: &str| cluster.meridian(&Vec::from_iter(line.split(' ')));
    let on = |name: &str, line: &str| run(&format!("{line} --address {}", node(name).grpc));
    let until =
        async |name: &str, line: &str| eventually(line, async || on(name, line).is_ok()).await;
    let readiness =
        |name: &str| http(&node(name).rest, "GET /health/ready", "").map_or(0, |it| it.0);
    let file = cluster.folder().join("export.jsonl");
    let export = |name: &str, replicas: &str| {
        on(name, &format!("export app.kv {} --replicas {replicas}", file.display()))?;
        anyhow::Ok(std::fs::read_to_string(&file)?.matches("precious").count())
    };
    on("us-1", "table create app.kv --policy lww")?;
    let table =
        cluster.client("us").await?.table("app.kv")?.at(meridian_types::ConsistencyLevel::All);
    for key in 0..KEYS {
        table.put(key.to_string(), "precious").await?;
    }
    assert!(export("us-1", "remaining").is_err(), "a member's export is never partial");
    until("us-1", "layout rebalance --commit").await?;

    run("dev kill eu-1")?;
    // `us` has most nodes, but not most datacenters.
    eventually("a change of the factor is refused with the way out", async || {
        on("us-1", "layout set-replication app 2 --commit")
            .is_err_and(|error| error.to_string().contains("remove-datacenter --dead"))
    })
    .await?;
    until("us-1", "layout remove-datacenter eu --dead --commit").await?;
    run("dev kill us-2")?;
    until("us-1", "layout decommission us-2 --dead us-2 --commit").await?;
    eventually("the dead node is removed", async || {
        let accept = |it| on("us-1", &format!("repair accept-loss --yes --keyspace {it}")).is_ok();
        accept("app") && accept("redis") && on("us-1", "layout remove-node us-2 --commit").is_ok()
    })
    .await?;
    let kept = export("us-1", "all")?;
    assert!((1..KEYS).contains(&kept));

    // At their second start no member is there to tell them.
    for killed in [&[][..], &["us-1", "us-2", "eu-1"]] {
        killed.iter().try_for_each(|name| run(&format!("dev kill {name}")).map(drop))?;
        for (name, keys) in [("eu-1", KEYS), ("us-2", KEYS - kept)] {
            run(&format!("dev start {name}"))?;
            eventually("the node reports its removal", async || {
                http(&node(name).rest, "GET /health", "")
                    .is_ok_and(|it| it.2.contains("was removed"))
            })
            .await?;
            assert_eq!(readiness(name), 503);
            assert_eq!(export(name, "remaining")?, keys, "{name}");
            for refused in
                ["put app.kv late v --consistency ANY", "get app.kv 0", "layout rebalance --commit"]
            {
                let error = on(name, refused).unwrap_err().to_string();
                assert!(error.contains("was removed from the cluster"), "{error}");
            }
        }
    }
    assert_eq!(export("eu-1", "local-quorum")?, KEYS);
    on("eu-1", "get app.kv 0 --consistency LOCAL_ONE")?;

    run("dev start us-1")?;
    // A client that prefers the removed datacenter fails over.
    let both = format!("{} --address {}", node("eu-1").grpc, node("us-1").grpc);
    until("us-1", "put app.kv 0 newer").await?;
    assert!(run(&format!("get app.kv 0 --address {both}"))?.to_string().contains("newer"));
    run(&format!("put app.kv 0 newest --address {both}"))?;
    until("us-1", "layout join us-2 --commit --wait --wait-timeout 1m").await?;
    eventually("the node is a member again", async || readiness("us-2") == 200).await?;
    until("us-2", "put app.kv late v").await
}
