//! A backup whose node is cut off, or whose cluster is lost.

use std::process::Stdio;

use anyhow::Result;
use meridian_tests::release::rest;
use meridian_tests::sockets::http;
use meridian_tests::{Cluster, Node, eventually};

use super::Location;
use super::changes::{Follower, cli};
use super::partitions::run;

fn follow(location: &Location, nodes: &[Node]) -> Result<Follower> {
    let addresses = Vec::from_iter(nodes.iter().map(|node| &*node.grpc)).join(",");
    let mut command =
        location.command(&format!("backup follow --keyspace app --address {addresses}"))?;
    Ok(Follower(command.stdout(Stdio::null()).spawn()?))
}

/// The value of the metric for a location whose name ends with `name`.
fn recovery_point(node: &Node, name: &str) -> Option<u64> {
    let (_, _, metrics) = http(&node.rest, "GET /metrics", "").ok()?;
    let mut lines = metrics.lines().filter(|it| it.starts_with("meridian_backup_recovery_point_"));
    lines.find_map(|line| line.split_once(&format!("{name}\"}} "))?.1.parse().ok())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_leaves_a_node_that_is_cut_off_or_says_that_it_fails() -> Result<()> {
    let (cluster, folder) =
        (Cluster::start_with("three-node", &["--proxy-all"]).await?, tempfile::tempdir()?);
    let [all, one] = ["all", "o\"ne"].map(|name| Location::directory(&folder.path().join(name)));
    let nodes = cluster.nodes()?;
    cli(&cluster, "table create app.t --policy typed")?;
    let _followers = (follow(&all, &nodes)?, follow(&one, &nodes[..1])?);
    let has_begun = |name| nodes.iter().any(|node| recovery_point(node, name).is_some());
    eventually("both have a backup", async || has_begun("all") && has_begun("o\\\"ne")).await?;

    cli(&cluster, "dev partition local-1 * --wait")?;
    eventually("the majority writes", async || run(&nodes[1], "SELECT app.t,SET k new").is_ok())
        .await?;
    let written = Some(std::time::UNIX_EPOCH.elapsed()?.as_secs());
    eventually("the write is saved", async || {
        // Without a write, points are rare.
        drop(run(&nodes[1], "SELECT app.t,INCR ticks"));
        nodes.iter().any(|node| recovery_point(node, "all") > written)
    })
    .await?;
    let addresses = format!("--address {},{}", nodes[0].grpc, nodes[1].grpc);
    all.run(&format!("restore --at now --table app.t --as app.copy {addresses}"))?;
    assert_eq!(run(&nodes[1], "SELECT app.copy,GET k")?[1], "new");

    eventually("the other command reports its failure", async || {
        rest(&nodes[0], "GET /v1/streams", "")
            .is_ok_and(|it| it.to_string().contains("hold a quorum"))
    })
    .await?;
    assert!(recovery_point(&nodes[0], "ne") <= written);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_replacement_is_told_from_a_cluster_that_crashed() -> Result<()> {
    let (cluster, folder) = (Cluster::start("one-node").await?, tempfile::tempdir()?);
    let (location, node) = (Location::directory(folder.path()), &cluster.nodes()?[0]);
    let address = format!("--address {}", node.grpc);
    let create = || location.run(&format!("backup create {address}"));
    run(node, "SET k saved")?;
    create()?;
    cli(&cluster, "dev kill local-1")?;
    cli(&cluster, "dev start local-1")?;
    let good = create()?;
    assert!(good["predecessor"].is_null(), "{good}");

    cli(&cluster, "dev kill local-1")?;
    std::fs::remove_dir_all(cluster.folder().join("local-1/data"))?;
    cli(&cluster, "dev start local-1")?;
    create()?;
    assert_eq!(location.run("backup prune --keep 1")?["kept"][1], good["id"]);
    let advice = format!("--backup {}", good["id"].as_str().unwrap());
    location.refuses(&format!("restore {address}"), &advice)?;
    location.run(&format!("restore {address} {advice}"))?;
    assert_eq!(run(node, "GET k")?, ["saved"]);
    assert!(create()?["predecessor"].is_null());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_keyspace_that_is_created_again_on_a_new_disk_is_a_replacement() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let cluster =
        Cluster::start(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/all/two-sites.toml")).await?;
    let location = Location::directory(&folder.path().join("backups"));
    let create = format!("backup create --address {}", cluster.nodes()?[0].grpc);
    let define = || {
        cli(&cluster, "keyspace create only --replication eu=1")?;
        cli(&cluster, "table create only.t")
    };
    define()?;
    let good = location.run(&create)?;

    cli(&cluster, "dev kill eu-1")?;
    std::fs::remove_dir_all(cluster.folder().join("eu-1/data"))?;
    cli(&cluster, "dev start eu-1")?;
    eventually("it is dropped", async || cli(&cluster, "keyspace drop only --yes").is_ok()).await?;
    define()?;
    assert_eq!(location.run(&create)?["predecessor"], good["id"]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_keyspace_that_is_created_again_on_its_old_disks_is_a_replacement() -> Result<()> {
    let (cluster, folder) = (Cluster::start("one-node").await?, tempfile::tempdir()?);
    let (location, node) = (Location::directory(folder.path()), &cluster.nodes()?[0]);
    let address = format!("--address {}", node.grpc);
    let create = || location.run(&format!("backup create {address}"));
    cli(&cluster, "table create app.t --policy typed")?;
    run(node, "SELECT app.t,SET k saved")?;
    let good = create()?;

    cli(&cluster, "keyspace drop app --yes")?;
    cli(&cluster, "table create app.t --policy typed")?;
    create()?;
    assert_eq!(location.run("backup prune --keep 1")?["kept"][1], good["id"]);
    let advice = format!("--backup {}", good["id"].as_str().unwrap());
    location.refuses(&format!("restore {address}"), &advice)?;
    location.run(&format!("restore {address} {advice}"))?;
    assert_eq!(run(node, "SELECT app.t,GET k")?[1], "saved");
    assert!(create()?["predecessor"].is_null());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_prune_keeps_the_last_backup_of_a_dropped_keyspace() -> Result<()> {
    let (cluster, folder) = (Cluster::start("one-node").await?, tempfile::tempdir()?);
    let (location, node) = (Location::directory(folder.path()), &cluster.nodes()?[0]);
    let address = format!("--address {}", node.grpc);
    let create = || location.run(&format!("backup create {address}"));
    let keeps = |backup: &serde_json::Value| -> Result<bool> {
        create()?;
        Ok(location.run("backup prune --keep 1")?["kept"][1] == backup["id"])
    };
    cli(&cluster, "table create app.t --policy typed")?;
    run(node, "SELECT app.t,SET k saved")?;
    let good = create()?;

    cli(&cluster, "keyspace drop app --yes")?;
    assert!(keeps(&good)?);
    cli(&cluster, "table create app.t --policy typed")?;
    assert!(keeps(&good)? && keeps(&good)?);
    location.run(&format!("restore {address} --backup {}", good["id"].as_str().unwrap()))?;
    assert_eq!(run(node, "SELECT app.t,GET k")?[1], "saved");
    assert!(!keeps(&good)?);
    Ok(())
}
