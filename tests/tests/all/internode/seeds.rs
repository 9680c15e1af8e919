//! Nodes that know only a seed, and nodes that change their address.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use meridian_tests::eventually;
use meridian_tests::release::free_address;
use meridian_types::ConsistencyLevel;
use serde_json::Value;

use super::servers::{Deployment, Server};

/// A node's row in `meridian nodes`, once it has this state and a client address.
async fn listed(server: &Server, name: &str, state: &str) -> Result<Value> {
    let find = || {
        let list: Value = serde_json::from_str(&server.cli(&["nodes"]).ok()?).ok()?;
        let is_it = |node: &&Value| node["name"] == name && node["state"] == state;
        list["nodes"].as_array()?.iter().find(is_it).filter(|node| node["grpc"] != "").cloned()
    };
    let what = format!("{name} is {state}");
    eventually(&what, async || find().is_some()).await.with_context(|| server.log())?;
    find().context(what)
}

fn layout(server: &Server, arguments: &str) -> Result<()> {
    let line = format!("layout {arguments} --commit --wait");
    let output = server.cli(&line.split(' ').collect::<Vec<_>>())?;
    ensure!(output.contains("\"version\""), "{line}: {output}");
    Ok(())
}

/// Waits until every replica of each key answers through this node, with the value.
async fn reads_all(server: &Server, keys: &[String]) -> Result<()> {
    let table = server.table(ConsistencyLevel::All).await?;
    for key in keys {
        let is_there = async || table.get(key.clone()).await.is_ok_and(|it| it.values.len() == 1);
        eventually("the key is readable", is_there).await.with_context(|| server.log())?;
    }
    Ok(())
}

async fn write_keys(server: &Server) -> Result<Vec<String>> {
    let table = server.create_table().await?;
    let keys: Vec<String> = (0..16).map(|n| format!("key-{n}")).collect();
    for key in &keys {
        let is_written = async || table.get(key.clone()).await.is_ok();
        eventually("the replicas serve", is_written).await?;
        table.put(key.clone(), "value").await?;
    }
    Ok(keys)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_cannot_join_says_why_and_writes_nothing() -> Result<()> {
    let deployment = Deployment::new(2)?;
    let _running: [Server; 2] = deployment.start().await?;
    let (seed, nobody) = (&deployment.addresses[0], &free_address()?);
    let quick = "cluster.seed_timeout_s=2";
    let cases: [(&str, &[&str], &str); 5] = [
        (seed, &["cluster.secret=another secret altogether"], "cluster.secret is not the same"),
        (seed, &["cluster.name=other"], "belongs to cluster `meridian`"),
        (seed, &["node.name=n1"], "`n1` is taken by a node in datacenter dc, rack r1"),
        (seed, &["node.name=n1", "node.rack=r1", quick], "`n1` is taken by a running node"),
        (nobody, &[quick], &format!("{nobody}: cannot connect")),
    ];
    let start =
        |(seed, settings, _): &(&str, &[&str], &str)| deployment.spawn_seeded(2, seed, settings);
    let servers = cases.iter().map(start).collect::<Result<Vec<_>>>()?;
    for (server, (_, _, expected)) in servers.into_iter().zip(cases) {
        let log = server.fails().await?;
        ensure!(log.lines().last().is_some_and(|error| error.contains(expected)), "{log}");
    }
    ensure!(!deployment.data_dir(2).exists());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn seeded_nodes_join_move_and_return_after_a_wipe() -> Result<()> {
    let deployment = Deployment::new(2)?;
    let [n0, n1] = deployment.start().await?;
    let (seed, nobody) = (&deployment.addresses[0], &free_address()?);
    let n2 = deployment.spawn_seeded(2, seed, &[])?;
    let n3 = deployment.spawn_seeded(3, &deployment.addresses[1], &[])?;
    let keys = write_keys(&n0).await?;
    let (second, third) =
        (listed(&n0, "n2", "waiting").await?, listed(&n0, "n3", "waiting").await?);
    ensure!(second["id"] != third["id"] && third["grpc"] == n3.grpc, "{second} {third}");
    layout(&n0, "join n2")?;
    layout(&n0, "join n3")?;
    n3.sees(4).await?;
    for log in [n0.log(), n2.log()] {
        let is_alarm = |line: &str| line.contains("WARN") && line.contains("cluster member");
        ensure!(!log.lines().any(is_alarm), "{log}");
    }

    // n1 moves away from the address in n0's [peers], and n2 from the one in the layout. n3 misses
    // both moves, and no restarted node has a seed that answers.
    for server in [n1, n2, n3] {
        server.stop().await?;
    }
    let moved = [format!("internode.listen={}", free_address()?)];
    let n1 = deployment.spawn(1, &moved)?;
    let n2 = deployment.spawn_seeded(2, nobody, &[])?;
    n2.sees(3).await?;
    let n3 = deployment.spawn_seeded(3, nobody, &[])?;
    n3.sees(4).await?;
    let after = listed(&n3, "n2", "up").await?;
    ensure!(after["id"] == second["id"] && after["grpc"] == n2.grpc, "{after}");

    // n0 restarts alone with its outdated [peers], and still knows the new addresses.
    n0.sees(4).await?;
    let addresses =
        [&listed(&n0, "n1", "up").await?["internode"], &after["internode"]].map(Value::clone);
    for server in [n1, n2, n3, n0] {
        server.stop().await?;
    }
    let n0 = deployment.spawn(0, &[])?;
    for (name, address) in ["n1", "n2"].into_iter().zip(addresses) {
        ensure!(listed(&n0, name, "down").await?["internode"] == address, "{name} at {address}");
    }

    let copy = deployment.data_dir(9);
    ensure!(
        Command::new("cp").arg("-a").arg(deployment.data_dir(3)).arg(&copy).status()?.success()
    );
    std::fs::remove_dir_all(deployment.data_dir(2))?;
    let _n1 = deployment.spawn(1, &moved)?;
    let n2 = deployment.spawn_seeded(2, seed, &[])?;
    let n3 = deployment.spawn_seeded(3, nobody, &[])?;
    n2.sees(4).await?;
    n3.sees(4).await?;
    ensure!(listed(&n2, "n2", "up").await?["id"] == second["id"]);
    reads_all(&n2, &keys).await?;

    // A second process advertises another address, but cannot displace the first.
    let twin = deployment.spawn_seeded(3, seed, &[&format!("node.data_dir={}", copy.display())])?;
    let log = twin.fails().await?;
    ensure!(log.contains("another process is already running as n3"), "{log}");
    ensure!(listed(&n0, "n3", "up").await?["grpc"] == n3.grpc);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_joins_a_cluster_that_has_none_of_its_initial_nodes() -> Result<()> {
    let deployment = Deployment::new(1)?;
    let [n0] = deployment.start().await?;
    let n1 = deployment.spawn_seeded(1, &deployment.addresses[0], &[])?;
    let keys = write_keys(&n0).await?;
    let seed = listed(&n0, "n1", "waiting").await?;
    layout(&n0, "replace n0 --by n1")?;
    layout(&n1, "remove-node n0")?;
    drop(n0);

    let n2 = deployment.spawn_seeded(2, seed["internode"].as_str().context("an address")?, &[])?;
    listed(&n1, "n2", "waiting").await?;
    layout(&n1, "join n2")?;
    n2.sees(2).await?;
    reads_all(&n2, &keys).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wait_for_a_node_that_never_started_names_it_and_times_out() -> Result<()> {
    let deployment = Deployment::new(2)?;
    let [n0, _n1] = deployment.start().await?;
    let line = format!(
        "layout replace n1 --by n9 --node-id 9 --rack a --internode-address {} --commit --wait \
         --wait-timeout 3s",
        free_address()?
    );
    let error = n0.cli(&line.split(' ').collect::<Vec<_>>())?;
    ensure!(error.contains("waiting for unreachable node n9. The change continues"), "{error}");
    Ok(())
}
