//! At default settings, backups stay private, and a restore brings back nothing that is unsafe.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Stdio;

use anyhow::Result;
use meridian_tests::{Cluster, eventually};
use serde_json::json;

use super::changes::{Follower, cli, saved_time};
use super::{Location, files};

#[tokio::test(flavor = "multi_thread")]
async fn a_followed_backup_is_private_and_follows_a_promotion() -> Result<()> {
    let (cluster, folder) = (Cluster::start("one-node").await?, tempfile::tempdir()?);
    let (location, node) = (Location::directory(folder.path()), &cluster.nodes()?[0]);
    for rule in ["max", "min"] {
        let file = cluster.folder().join("rules.json");
        fs::write(&file, json!({ "n": rule }).to_string())?;
        cli(&cluster, &format!("merge register best {}", file.display()))?;
    }
    let mut follow =
        location.command(&format!("backup follow --every 100ms --address {}", node.grpc))?;
    let _follower = Follower(follow.stdout(Stdio::null()).spawn()?);
    saved_time(&location, node).await?;
    for file in files(folder.path()).iter().filter_map(|it| it.metadata().ok()) {
        assert_eq!(file.permissions().mode() & 0o007, 0);
    }

    let backups = || location.run("backup list").unwrap()["backups"].as_array().unwrap().len();
    let before = backups();
    cli(&cluster, "merge promote best")?;
    eventually("a backup saves the promoted version", async || backups() > before).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_nodes_backup_is_restored_with_three_copies_and_outlasts_other_backups()
-> Result<()> {
    let folder = tempfile::tempdir()?;
    let location = Location::directory(folder.path());
    let (one, three) = tokio::try_join!(Cluster::start("one-node"), Cluster::start("three-node"))?;
    let [small, large] = [&one, &three].map(|it| it.nodes().unwrap().remove(0).grpc);
    cli(&one, "table create app.notes")?;
    location.run(&format!("backup create --address {large}"))?;
    let saved = location.run(&format!("backup create --address {small}"))?["id"].take();
    location.run(&format!("backup create --address {large}"))?;

    location.run("backup prune --keep 1")?;
    location.run(&format!("restore --address {large} --backup {}", saved.as_str().unwrap()))?;
    let table = three.meridian(&["table", "describe", "app.notes"])?;
    assert_eq!(table["replication"], json!({ "local": 3 }), "{table}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_prune_keeps_the_newest_saved_state_until_it_is_restored() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let location = Location::directory(folder.path());
    let (lost, new) = tokio::try_join!(Cluster::start("one-node"), Cluster::start("one-node"))?;
    let [from, to] = [&lost, &new].map(|it| it.nodes().unwrap().remove(0));
    let mut follow =
        location.command(&format!("backup follow --every 100ms --address {}", from.grpc))?;
    let follower = Follower(follow.stdout(Stdio::null()).spawn()?);
    saved_time(&location, &from).await?;
    let followed = location.run("backup list")?["backups"][0]["id"].take();
    location.run(&format!("backup create --address {}", from.grpc))?;
    cli(&lost, "put redis.db0 late saved")?;
    saved_time(&location, &from).await?;
    drop(follower);
    let keeps_it = || {
        let pruned = location.run("backup prune --keep 1").unwrap();
        pruned["kept"].as_array().unwrap().contains(&followed)
    };
    assert!(keeps_it());

    let restore = format!(
        "restore --address {} --allow-non-empty --backup {}",
        to.grpc,
        followed.as_str().unwrap()
    );
    for (flags, is_protected) in [("", true), (" --at now", false)] {
        location.run(&format!("{restore}{flags}"))?;
        location.run(&format!("backup create --address {}", to.grpc))?;
        assert_eq!(keeps_it(), is_protected, "{flags}");
    }
    cli(&new, "get redis.db0 late").map(drop)
}
