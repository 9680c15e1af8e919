//! Backups of a key that an interrupted repair has copied in part.

use std::time::Duration;

use anyhow::Result;
use meridian_client::{Client, ClientOptions};
use meridian_tests::release::rest;
use meridian_tests::{Cluster, Node, eventually};
use meridian_wire::operations::ExportRowsRequest;

use super::changes::cli;
use super::items::{put, write};
use super::large_keys::{values, whole_table};
use super::partitions::{TOPOLOGY, run};

/// Rows between the ends of a batch. Each delays the throttled repair by a second.
fn fillers() -> impl Iterator<Item = (String, String)> {
    ('b'..='q').map(|name| (name.to_string(), "x".repeat(1_000_000)))
}

/// The values other than fillers, without eu's replica.
async fn export(client: &Client, table: &ExportRowsRequest, replicas: &str) -> Result<String> {
    let (replicas, skipped) = (replicas.to_owned(), vec!["eu-1".to_owned()]);
    let request = ExportRowsRequest { replicas, skipped, ..table.clone() };
    let mut values = values(client, request, async || Ok(())).await?;
    values.retain(|value| value.len() < 100);
    Ok(values.join(" "))
}

async fn is_refused(us: &Node, table: &ExportRowsRequest) -> Result<()> {
    // A refusal first waits for a part of the timeout.
    let mut options = ClientOptions::new([us.grpc.clone()]);
    options.timeout = Duration::from_secs(4);
    let client = Client::connect(options).await?;
    eventually("the key is refused", async || {
        let error = export(&client, table, "reachable").await.expect_err(&table.table);
        error.to_string().contains("may hold part of a batch")
    })
    .await
}

async fn shows(node: &Node, commands: &str, reply: &str) -> Result<()> {
    let has = async || run(node, commands).is_ok_and(|it| it.last().unwrap() == reply);
    eventually(commands, has).await
}

/// Unlike `dev heal --wait`, this does not wait for the repair.
async fn reconnect(cluster: &Cluster) -> Result<()> {
    cli(cluster, "dev heal")?;
    cluster.wait_until_whole().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_half_repaired_key_is_refused_until_it_is_whole() -> Result<()> {
    let settings = &["replication.request_timeout_ms=30000", "replication.hint_window_s=0"];
    let cluster = Cluster::start_with(TOPOLOGY, settings).await?;
    let (nodes, client) = (cluster.nodes()?, cluster.client("us").await?);
    let [us, eu] = ["us", "eu"].map(|dc| nodes.iter().find(|it| it.datacenter == dc).unwrap());
    // Repair copies a vnode in this order of tables.
    let mut tables = Vec::new();
    for name in ["app.hash", "app.chat", "app.sums", "app.plain"] {
        let policy = if name == "app.chat" { "lww --sort-key" } else { "typed" };
        cli(&cluster, &format!("table create {name} --policy {policy}"))?;
        tables.push(whole_table(&client, name).await?);
    }
    let [hash, chat, sums, plain] = &tables[..] else { unreachable!() };
    // The batch of the partition is not on its first page.
    let first = Vec::from_iter((0..2_100).map(|n| put(&format!("{n:04}"), &"x".repeat(1_000))));
    write(eu, "app/chat/k?consistency=all", &first)?;
    cli(&cluster, "rates set cross_dc_mb=1 --node us-1")?;
    cli(&cluster, "dev partition us eu --wait")?;
    for (name, value) in fillers() {
        run(eu, &format!("SELECT app.hash,HSET k {name} {value}"))?;
        write(eu, "app/chat/k", &[put(&name, &value)])?;
    }
    run(eu, "SELECT app.hash,HSET k a new z new")?;
    run(eu, "SELECT app.sums,MULTI,HINCRBY k a 5,HINCRBY k z 5,EXEC")?;
    write(eu, "app/chat/k", &[put("a", "new"), put("z", "new")])?;
    // Only repair may deliver the batches: the fillers fill the sockets, and this empties the link's queue.
    cli(&cluster, "dev kill eu-1")?;
    cli(&cluster, "dev start eu-1")?;

    reconnect(&cluster).await?;
    shows(us, "SELECT app.hash,HGET k a", "new").await?;
    // These writes overtake the repair. Only the increment brings part of an earlier batch.
    run(eu, "SELECT app.sums,HINCRBY k a 1,SELECT app.plain,HSET k a new z new")?;
    shows(us, "SELECT app.plain,HGET k a", "new").await?;
    cli(&cluster, "dev partition us eu --wait")?;
    tokio::try_join!(is_refused(us, hash), is_refused(us, sums))?;
    assert_eq!(export(&client, hash, "salvage").await?, "new");
    assert_eq!(export(&client, plain, "reachable").await?, "new new");

    reconnect(&cluster).await?;
    let has_begun = async || {
        rest(us, "GET /v1/items/app/chat/k?prefix=a", "").is_ok_and(|it| it["items"][0].is_object())
    };
    eventually("the repair reaches the partition", has_begun).await?;
    cli(&cluster, "dev partition us eu --wait")?;
    is_refused(us, chat).await?;

    // The source of a repair has the rest.
    reconnect(&cluster).await?;
    assert_eq!(export(&client, chat, "all").await?, "new new");
    cli(&cluster, "rates reset cross_dc_mb --node us-1")?;
    shows(us, "SELECT app.sums,HGET k z", "5").await?;
    assert_eq!(export(&client, hash, "reachable").await?, "new new");
    Ok(())
}
