//! Rows whose siblings add up to more than a link's frame can hold.

use anyhow::{Context, Result, ensure};
use meridian_tests::eventually;
use meridian_tests::release::free_address;
use meridian_tests::sockets::http;
use meridian_types::ConsistencyLevel::One;

use super::servers::{Deployment, Server, TABLE};
use super::slow_links::throttled;

const MIB: usize = 1 << 20;

/// Adds one sibling of `mib` MiB for each of `letters`.
async fn add_siblings(server: &Server, key: &'static str, letters: &str, mib: usize) -> Result<()> {
    let table = server.table(One).await?;
    eventually("the node serves requests", async || table.get(key).await.is_ok()).await?;
    for letter in letters.bytes() {
        table.put(key, vec![letter; mib * MIB]).await?;
    }
    Ok(())
}

/// Waits until every replica stores this many siblings. It triggers no read repair.
async fn converges(server: &Server, key: &'static str, siblings: usize) -> Result<()> {
    let table = server.table(One).await?;
    let has_converged = async || {
        let Ok(replicas) = table.replicas(key).await else { return false };
        replicas.iter().all(|it| it.values.as_ref().is_ok_and(|values| values.len() == siblings))
    };
    eventually("all replicas have the row", has_converged).await.with_context(|| server.log())
}

/// Waits until a node that started with an empty data directory has rebuilt [`TABLE`].
async fn rebuilt(server: &Server) -> Result<()> {
    let is_done = async || {
        server.cli(&["table", "list"]).is_ok_and(|tables| tables.contains("files"))
            && http(&server.rest, "GET /health", "")
                .is_ok_and(|(.., body)| !body.contains("rebuilding"))
    };
    eventually("the rebuild ends", is_done).await.with_context(|| server.log())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wiped_replica_rebuilds_a_row_that_takes_longer_than_the_page_timeout() -> Result<()> {
    let deployment = Deployment::new(2)?;
    let [source, wiped] = deployment.start().await?;
    let table = source.create_table().await?;
    for letter in *b"abc" {
        table.put("key", vec![letter; 6 * MIB]).await?;
    }
    drop(wiped);
    source.stop().await?;
    std::fs::remove_dir_all(deployment.data_dir(1))?;
    let slow = throttled(deployment.addresses[1].clone(), 12).await?;
    let source = deployment.spawn(0, &[format!("peers.n1={slow}")])?;
    let wiped = deployment.spawn(1, &[])?;
    wiped.sees(2).await?;
    rebuilt(&wiped).await?;
    converges(&source, "key", 3).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_row_moves_to_a_new_node_and_every_client_resolves_one() -> Result<()> {
    let deployment = Deployment::new(1)?;
    let [old] = deployment.start().await?;
    let table = old.create_table().await?;
    let keys = ["rest", "resp", "cli"];
    for key in keys {
        add_siblings(&old, key, "abc", 6).await?;
    }
    let address = free_address()?;
    let new = deployment
        .spawn(1, &["node.join_as=dc/r1/2".into(), format!("internode.listen={address}")])?;
    let replace = ["layout", "replace", "n0", "--by", "n1", "--node-id", "2", "--rack", "r1"];
    let output =
        old.cli(&[&replace[..], &["--internode-address", &address, "--commit"]].concat())?;
    new.sees(2).await.context(output)?;
    let has_moved =
        async || old.cli(&["layout", "status"]).is_ok_and(|it| it.contains("\"moving\":[]"));
    eventually("all vnodes have moved", has_moved).await.with_context(|| new.log())?;

    // The old node is no longer a replica, so every read below crosses the link.
    let (status, head, body) = http(&old.rest, "GET /v1/kv/app/files/rest", "")?;
    ensure!(status == 300 && body.len() > 18 * MIB, "{head}");
    let context =
        head.lines().find(|line| line.starts_with("meridian-context:")).context("a context")?;
    http(&old.rest, &format!("PUT /v1/kv/app/files/rest\r\n{context}"), "resolved")?;

    let mut connection = redis::Client::open(format!("redis://{}", old.resp))?.get_connection()?;
    redis::cmd("SELECT").arg(TABLE).exec(&mut connection)?;
    let (values, context): (Vec<String>, String) =
        redis::cmd("MERIDIAN.GET").arg("resp").query(&mut connection)?;
    assert_eq!(values.iter().map(String::len).collect::<Vec<_>>(), [6 * MIB; 3]);
    redis::cmd("MERIDIAN.SET").arg(&["resp", "resolved", "CTX", &context]).exec(&mut connection)?;

    ensure!(old.cli(&["get", TABLE, "cli"])?.len() > 18 * MIB);
    old.cli(&["put", TABLE, "cli", "resolved", "--replace"])?;

    for key in keys {
        let values = table.get(key).await?.values;
        ensure!(matches!(&values[..], [only] if only.value == "resolved"), "{key}");
    }
    Ok(())
}
