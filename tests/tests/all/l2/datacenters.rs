//! Writes that arrive from another datacenter, and write-behind in one that has no replicas.

use anyhow::Result;
use meridian_cache::Backend;
use meridian_client::ConsistencyLevel::{All, Any, LocalOne, LocalQuorum, One};
use meridian_client::{Client, Expiry, Millis};
use meridian_tests::{Cluster, eventually};

use super::servers::CacheServer;
use super::{await_settings, cached, cli, read, start, stats, until, values};
use crate::operations::connect;

const TOPOLOGY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/cache/core-and-edge.toml");

const L2: &str = "--policy lww --set l2=memcached --set l2_max_stale=10m";

#[tokio::test(flavor = "multi_thread")]
async fn remote_writes_invalidate_and_queued_writes_survive_in_order() -> Result<()> {
    let test = "L2 across datacenters";
    let Some(servers) = CacheServer::start(Backend::Memcached, 1, test).await? else {
        return Ok(());
    };
    // Frequent garbage collection must not change the order of queued writes.
    let (cluster, clients) = start(TOPOLOGY, &servers, &["gc.interval_s=1"]).await?;
    cli(&cluster, "keyspace create far --replication core=2")?;
    cli(&cluster, &format!("table create far.kv {L2} --set l2_strategy=write_behind"))?;
    cli(&cluster, &format!("table create app.kv {L2}"))?;
    await_settings(&clients, "far.kv").await?;
    await_settings(&clients, "app.kv").await?;
    commands_see_queued_writes(&cluster, &clients).await?;
    write_behind(&cluster, &clients).await?;
    remote_writes(&cluster, &clients[0]).await
}

async fn commands_see_queued_writes(cluster: &Cluster, clients: &[Client]) -> Result<()> {
    let deadline = Millis(4_102_444_800_000);
    // One of the two nodes holds the key's queue.
    for (client, node) in clients.iter().zip(cluster.nodes()?).skip(2) {
        let table = client.table("far.kv")?.at(Any);
        table.put("touched", node.name.clone()).await?;
        table.touch("touched", Expiry::At(deadline)).await?;
        let found = table.at(All).get("touched").await?.values;
        let found = Vec::from_iter(found.iter().map(|it| (&it.value[..], it.expires)));
        assert_eq!(found, [(node.name.as_bytes(), Some(deadline))]);
    }
    Ok(())
}

async fn write_behind(cluster: &Cluster, clients: &[Client]) -> Result<()> {
    let at = |node: usize, level| clients[node].table("far.kv").unwrap().at(level);
    at(0, Any).put("gone", "a").await?;
    cli(cluster, "dev partition core edge")?;
    at(2, Any).put("overtaken", "old").await?;
    at(0, Any).put("overtaken", "new").await?;
    for round in 0..20 {
        let value = round.to_string();
        at(2 + round % 2, Any).put("k", value.clone()).await?;
        assert_eq!(read(&clients[2], &at(2, One), "k").await, (vec![value], true));
    }
    at(2, Any).put("gone", "b").await?;
    at(3, Any).delete("gone").await?;
    assert_eq!(read(&clients[2], &at(2, One), "gone").await, (vec![], true));
    let queued = stats(&clients[2]).await.queued_writes + stats(&clients[3]).await.queued_writes;
    assert_eq!(queued, 23);
    assert!(values(&at(0, All), "k").await.is_empty());

    for line in ["kill edge-1", "kill edge-2", "start edge-1", "start edge-2", "heal"] {
        cli(cluster, &format!("dev {line}"))?;
    }
    cluster.wait_until_whole().await?;
    for node in &cluster.nodes()?[2..] {
        until(&connect(node).await?, "the queue is empty", |it| it.queued_writes == 0).await?;
    }
    assert_eq!(values(&at(0, All), "k").await, ["19"]);
    assert_eq!(values(&at(0, All), "overtaken").await, ["new"]);
    assert!(values(&at(0, All), "gone").await.is_empty());
    Ok(())
}

async fn remote_writes(cluster: &Cluster, core: &Client) -> Result<()> {
    let edge = &connect(&cluster.nodes()?[2]).await?;
    let (writer, reader) =
        (core.table("app.kv")?.at(LocalQuorum), edge.table("app.kv")?.at(LocalOne));
    // By replication.
    for value in ["a", "b"] {
        writer.put("k", value).await?;
        cached(edge, &reader, "k", &[value]).await?;
    }
    // By a hint, or by repair if that is faster.
    cli(cluster, "dev partition core edge")?;
    writer.delete("k").await?;
    assert_eq!(values(&reader, "k").await, ["b"]);
    cli(cluster, "dev heal")?;
    cached(edge, &reader, "k", &[]).await?;
    // By repair, because the node with the hint is gone.
    cli(cluster, "dev partition core edge")?;
    eventually("the link is down", async || {
        core.cluster().await.is_ok_and(|view| view.nodes.iter().filter(|it| it.alive).count() == 2)
    })
    .await?;
    writer.put("k", "c").await?;
    cli(cluster, "dev kill core-1")?;
    cached(edge, &reader, "k", &[]).await?;
    cli(cluster, "dev heal")?;
    cached(edge, &reader, "k", &["c"]).await
}
