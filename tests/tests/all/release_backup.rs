//! This build reads the backups, exports and users of a release (`tests/release/README.md`).

use anyhow::{Context, Result, ensure};
use meridian_tests::release::items::{Target, register_function};
use meridian_tests::release::{Release, rest};
use meridian_tests::sockets::{Resp, resp};
use meridian_tests::{Cluster, Node, binary};
use serde_json::Value;

use crate::release_data::{extends, unpack_from};

const RELEASE: Release = Release::LATEST;

async fn check_tables(node: &Node, saved: &Value) -> Result<()> {
    for (table, options) in saved["options"].as_object().unwrap() {
        let found = rest(node, &format!("GET /v1/tables/{table}"), "")?;
        ensure!(
            options.is_object() && extends(&found["options"], options),
            "{found}, but had {options}"
        );
    }
    let settings = rest(node, "POST /v1/table-settings", r#"{"table":"rf3.siblings"}"#)?;
    assert_eq!(settings["settings"]["blob_threshold"], "4KiB");
    for item in RELEASE.items() {
        item.check(Target { node, keyspace: "rf3", prefix: "saved" }, "ALL").await?;
    }
    Ok(())
}

fn check_users(node: &Node, saved: &Value) -> Result<()> {
    assert!(resp(&node.resp, &["GET", "key"])?.starts_with("-NOAUTH"));
    for (user, secret, command, expected) in [
        ("admin", "token", "DEL", ":0"),
        ("reader", "reader_password", "EXISTS", ":0"),
        ("reader", "reader_password", "DEL", "-NOPERM"),
        ("reader", "revoked_token", "EXISTS", "-NOAUTH"),
        ("dropped", "dropped_password", "EXISTS", "-NOAUTH"),
    ] {
        let mut connection = Resp::connect(&node.resp)?;
        connection.tell(&["AUTH", user, saved[secret].as_str().unwrap()])?;
        let reply = connection.tell(&[command, "key"])?;
        ensure!(reply.starts_with(expected), "{command} with {secret}: {reply}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn stored_users_keep_their_credentials_and_roles() -> Result<()> {
    let (mut servers, saved) = unpack_from(&RELEASE.file("users.tar.gz"), "", None)?;
    servers.token = saved["token"].as_str().map(Into::into);
    servers.start(&binary()?).await?;
    servers.nodes.iter().try_for_each(|node| check_users(node, &saved))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_is_verified_and_restored() -> Result<()> {
    let (files, saved) = unpack_from(&RELEASE.file("backup.tar.gz"), "", None)?;
    files.run(&binary()?, "backup verify backup")?;
    let cluster = Cluster::start("one-node").await?;
    let (node, backup) = (&cluster.nodes()?[0], files.folder().join("backup"));
    let restore = |flag| cluster.meridian(&["restore", backup.to_str().unwrap(), flag]);
    restore("--skip-users")?;
    check_tables(node, &saved).await?;
    restore("--allow-non-empty")?;
    check_users(node, &saved)
}

#[tokio::test(flavor = "multi_thread")]
async fn exports_are_imported() -> Result<()> {
    let (files, saved) = unpack_from(&RELEASE.file("backup.tar.gz"), "", None)?;
    let cluster = Cluster::start("one-node").await?;
    let node = &cluster.nodes()?[0];
    register_function(&binary()?, node)?;
    for entry in std::fs::read_dir(files.folder().join("export"))? {
        let path = entry?.path();
        let name = path.file_name().unwrap().to_string_lossy();
        let (table, _) = name.split_once(".jsonl").context("not an export")?;
        cluster.meridian(&["import", path.to_str().unwrap(), "--table", table])?;
    }
    check_tables(node, &saved).await
}
