//! A datacenter loses most of its nodes for good, and goes on with new ones.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use meridian_client::{Client, ClientOptions};
use meridian_tests::{Cluster, Newcomer, PATIENCE, binary, eventually};
use meridian_types::ConsistencyLevel;

const KEYS: u32 = 100;

#[tokio::test(flavor = "multi_thread")]
async fn two_of_three_nodes_are_lost_and_two_new_ones_take_their_places() -> Result<()> {
    let cluster = Cluster::start("three-node").await?;
    cluster.meridian(&["table", "create", "shop.kv", "--policy", "lww"])?;
    let nodes = cluster.nodes()?;
    let mut options = ClientOptions::new([nodes[0].grpc.clone()]);
    options.timeout = PATIENCE;
    let table = Client::builder(options).endpoints_only().connect().await?.table("shop.kv")?;
    for key in 0..KEYS {
        let everywhere = table.clone().at(ConsistencyLevel::All);
        everywhere.put(format!("key {key}"), format!("value {key}")).await?;
    }
    eventually("somebody can decide who holds what", async || {
        let layout = cluster.meridian(&["layout", "status"]);
        layout.is_ok_and(|layout| layout["version"].as_u64() > Some(0))
    })
    .await?;

    for node in ["local-1", "local-3"] {
        let result = cluster.meridian(&["layout", "rebalance", "--dead", node, "--commit"]);
        let error = result.unwrap_err().to_string();
        assert!(error.contains("is listed in --dead but is still reachable"), "{error}");
    }

    let lost = [("local-2", "b", "12"), ("local-3", "c", "13")];
    for (node, ..) in lost {
        cluster.meridian(&["dev", "kill", node])?;
    }
    let mut new = Vec::new();
    for (node, rack, number) in lost {
        let name = format!("new-{number}");
        let by = Newcomer::start(&cluster, &name, &format!("local/{rack}/{number}"))?;
        let replace = ["layout", "replace", node, "--by", &name, "--node-id", number];
        let told = [
            "--rack",
            rack,
            "--internode-address",
            &by.links,
            "--dead",
            "local-2,local-3",
            "--commit",
        ];
        cluster.meridian(&[&replace[..], &told[..]].concat())?;
        new.push(by);
    }
    // One of three cannot know that nothing is missing: that is an operator's word, for what waits for it by now.
    eventually("everything has moved", async || {
        let layout = cluster.meridian(&["layout", "status"]).unwrap_or_default();
        let Some(moving) = layout["moving"].as_array() else { return false };
        let waiting = moving.iter().filter(|it| it["lost"].as_u64() > Some(0));
        for keyspace in waiting.filter_map(|it| it["keyspace"].as_str()) {
            for node in &new {
                let accept = ["repair", "accept-loss", "--yes", "--keyspace", keyspace];
                let accepted =
                    cluster.meridian(&[&accept[..], &["--address", &node.grpc]].concat());
                assert!(accepted.is_ok(), "{accepted:?}");
            }
        }
        moving.is_empty()
    })
    .await?;
    for (node, ..) in lost {
        cluster.meridian(&["layout", "remove-node", node, "--commit"])?;
    }
    for key in 0..KEYS {
        let got = table.get(format!("key {key}")).await?;
        let value = got.values.first().with_context(|| format!("key {key} is lost"))?;
        assert_eq!(value.value, format!("value {key}"));
    }
    Ok(())
}

/// Runs a command that takes no development cluster.
fn succeeds(line: &str) -> Result<()> {
    let ran = Command::new(binary()?).args(line.split(' ')).output()?;
    ensure!(ran.status.success(), "{line}: {ran:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_whose_replicas_have_all_lost_their_disks_are_not_reported_as_missing() -> Result<()> {
    let cluster =
        Cluster::start(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/all/two-copies.toml")).await?;
    let run = |line: &str| cluster.meridian(&Vec::from_iter(line.split(' ')));
    run("keyspace create single --replication local=1")?;
    let keyspaces = ["single", "double", "redis"];
    for keyspace in keyspaces {
        run(&format!("table create {keyspace}.kv --policy lww"))?;
    }
    let mut options = ClientOptions::new([cluster.nodes()?[0].grpc.clone()]);
    options.timeout = PATIENCE;
    let client = Client::builder(options).endpoints_only().connect().await?;
    for keyspace in keyspaces {
        let table = client.table(&format!("{keyspace}.kv"))?.at(ConsistencyLevel::All);
        for key in 0..30 {
            table.put(key.to_string(), "value").await?;
        }
    }
    let backups = tempfile::tempdir()?;
    let backups = backups.path().display();
    let whole = run(&format!("backup create {backups}"))?["id"].take();
    let lost = ["local-1", "local-2"];
    for node in lost {
        run(&format!("dev kill {node}"))?;
        std::fs::remove_dir_all(cluster.folder().join(node).join("data"))?;
    }
    for node in lost {
        run(&format!("dev start {node}"))?;
    }

    let nodes = cluster.nodes()?;
    let asks_to_accept = async || format!("{:?}", run("doctor")).contains("accept-loss");
    eventually("doctor reports the loss", asks_to_accept).await?;
    for keyspace in keyspaces {
        let scan = format!("scan {keyspace}.kv");
        assert!(run(&scan).is_err(), "{keyspace} shows what is left as all that there is");
        for node in &nodes[..2] {
            let address = &node.grpc;
            succeeds(&format!(
                "repair accept-loss --keyspace {keyspace} --yes --address {address}"
            ))?;
        }
        eventually("the remaining keys are served", async || run(&scan).is_ok()).await?;
    }

    // The backups of what is left do not supersede the whole one, until that has been restored.
    assert_eq!(run(&format!("backup create {backups}"))?["predecessor"], whole);
    succeeds(&format!("backup prune {backups} --keep 1"))?;
    let restore = format!("restore {backups} --allow-non-empty");
    let choice = format!("--backup {}", whole.as_str().unwrap());
    assert!(format!("{:?}", run(&restore)).contains(&choice));
    run(&format!("{restore} {choice}"))?;
    for keyspace in keyspaces {
        let table = client.table(&format!("{keyspace}.kv"))?;
        for key in 0..30 {
            assert_eq!(table.get(key.to_string()).await?.values.len(), 1, "{keyspace}: {key}");
        }
    }
    assert!(run(&format!("backup create {backups}"))?["predecessor"].is_null());
    Ok(())
}
