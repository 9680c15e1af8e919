//! This build reads the backups, recovery points, exports and users of the releases
//! (`tests/release/README.md`).

use anyhow::{Context, Result, ensure};
use meridian_tests::release::items::{Target, wait_until_served};
use meridian_tests::release::{FIXTURE_TIME, FakeClock, Release, Servers, formats, rest, values};
use meridian_tests::sockets::{Resp, resp};
use meridian_tests::{Cluster, Node, binary};
use serde_json::Value;

use crate::release_data::{extends, unpack_from};

/// Checks the copy of the keyspace `rf3` in `keyspace`.
async fn check_tables(release: Release, node: &Node, keyspace: &str, saved: &Value) -> Result<()> {
    for (table, options) in saved["options"].as_object().unwrap() {
        let table = table.replace("rf3", keyspace);
        let found = rest(node, &format!("GET /v1/tables/{table}"), "")?;
        ensure!(
            options.is_object() && extends(&found["options"], options),
            "{found}, but had {options}"
        );
    }
    let table = format!(r#"{{"table":"{keyspace}.siblings"}}"#);
    let settings = rest(node, "POST /v1/table-settings", &table)?;
    assert_eq!(settings["settings"]["blob_threshold"], "4KiB");
    let mut indexed = Vec::new();
    if release.is_at_least(Release::THIRD) {
        indexed.extend(["indexed", "indexed_merged"]);
    }
    if release.is_at_least(Release::FOURTH) {
        indexed.push("sorted");
        formats::check_large_keys(node, keyspace)?;
    }
    for table in indexed {
        let index = format!("indexes/{keyspace}/{table}/by_owner");
        wait_until_served(std::slice::from_ref(node), &index).await?;
    }
    for item in release.items() {
        item.check(Target { node, keyspace, prefix: "saved" }, "ALL").await?;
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
    if let Some(limits) = saved.get("limits") {
        let token = saved["token"].as_str().unwrap();
        let found =
            rest(node, &format!("GET /v1/users/limits\r\nAuthorization: Bearer {token}"), "")?;
        ensure!(extends(&found, limits), "{found}, but had {limits}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn stored_users_keep_their_credentials_and_roles() -> Result<()> {
    for release in Release::ALL.into_iter().filter(|it| it.is_at_least(Release::SECOND)) {
        let (mut servers, saved) = unpack_from(&release.file("users.tar.gz"), "", None)?;
        servers.token = saved["token"].as_str().map(Into::into);
        servers.start(&binary()?).await?;
        for node in &servers.nodes {
            check_users(node, &saved).with_context(|| format!("{release:?}"))?;
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn backups_and_exports_of_0bb8e917_are_restored() -> Result<()> {
    restore_everything(Release::SECOND).await
}

#[tokio::test(flavor = "multi_thread")]
async fn backups_recovery_points_and_exports_of_8f4189db_are_restored() -> Result<()> {
    restore_everything(Release::THIRD).await
}

#[tokio::test(flavor = "multi_thread")]
async fn backups_recovery_points_and_exports_of_d98e8a6d_are_restored() -> Result<()> {
    restore_everything(Release::FOURTH).await
}

#[tokio::test(flavor = "multi_thread")]
async fn backups_recovery_points_and_exports_of_6d00cae0_are_restored() -> Result<()> {
    restore_everything(Release::LATEST).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_by_d98e8a6d_keeps_its_receipt_and_its_discarded_writes() -> Result<()> {
    continue_after_a_restore(Release::FOURTH).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_by_6d00cae0_keeps_its_receipt_and_its_discarded_writes() -> Result<()> {
    continue_after_a_restore(Release::LATEST).await
}

async fn continue_after_a_restore(release: Release) -> Result<()> {
    // By the real clock, the discarded write has expired.
    let Some(clock) = FakeClock::starting_at(FIXTURE_TIME + 600) else {
        return meridian_tests::skip("the restore of a release", "faketime is not installed");
    };
    let (mut servers, _) = unpack_from(&release.file("restored.tar.gz"), "", Some(clock))?;
    let (binary, node) = (&binary()?, &servers.nodes[0].clone());
    servers.start(binary).await?;
    formats::check_discarded(node)?;

    // The restore of one table leaves no receipt of its own.
    rest(node, "DELETE /v1/tables/rf3.discarding", "")?;
    servers.run(binary, "restore backup --table rf3.discarding")?;
    formats::check_discarded(node)?;

    // Without the receipt, the restore would refuse to choose between the two clusters' backups.
    servers.run(binary, "backup create backup")?;
    servers.run(binary, "restore backup --table rf3.discarding --as rf3.copy").map(drop)
}

/// Each source gets its own keyspace on one node.
async fn restore_everything(release: Release) -> Result<()> {
    let (files, saved) = unpack_from(&release.file("backup.tar.gz"), "", None)?;
    files.run(&binary()?, "backup verify backup")?;
    let cluster = Cluster::start("one-node").await?;
    let node = &cluster.nodes()?[0];
    run(&files, node, "restore backup --skip-users")?;
    check_tables(release, node, "rf3", &saved).await?;
    if release.is_at_least(Release::FOURTH) {
        assert_eq!(rest(node, "GET /v1/residency", "")?["keyspaces"][0]["keyspace"], "rf3");
    }

    for entry in std::fs::read_dir(files.folder().join("export"))? {
        let name = entry?.file_name().into_string().unwrap();
        let table =
            name.split_once(".jsonl").context("not an export")?.0.replace("rf3", "imported");
        run(&files, node, &format!("import export/{name} --table {table}"))?;
    }
    check_tables(release, node, "imported", &saved).await?;
    if release.is_at_least(Release::THIRD) {
        restore_points(release, &files, node, &saved).await?;
    }

    // The users come last, because they make every request need a login.
    run(&files, node, "restore backup --allow-non-empty")?;
    check_users(node, &saved)
}

/// The items' writes are only in the recovery points.
async fn restore_points(
    release: Release,
    files: &Servers,
    node: &Node,
    saved: &Value,
) -> Result<()> {
    for (name, key, at, mistake) in [
        ("followed", "", "now", ""),
        (
            "encrypted",
            " --key-file backup.key",
            saved["before_delete"].as_str().unwrap(),
            "present",
        ),
    ] {
        files.run(&binary()?, &format!("backup verify {name}{key}"))?;
        run(files, node, &format!("restore {name}{key} --at {at} --keyspace rf3 --as {name}"))?;
        check_tables(release, node, name, saved).await?;
        assert_eq!(values(node, &format!("GET /v1/kv/{name}/lww/mistake"))?, mistake, "at {at}");
    }
    Ok(())
}

fn run(files: &Servers, node: &Node, words: &str) -> Result<Value> {
    files.run(&binary()?, &format!("{words} --address {}", node.grpc))
}
