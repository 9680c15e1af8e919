//! Generates a release's data fixture: `release_fixture BINARY OUTPUT.tar.gz`.
//! `tests/release/README.md` describes the contents.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use meridian_tests::release::items::{ITEMS, Target, create_schema, register_function};
use meridian_tests::release::{FIXTURE_TIME, FakeClock, PENDING_KEYS, Servers, metric, rest};
use meridian_tests::sockets::{Resp, resp};
use meridian_tests::{Node, eventually};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep_until};

#[tokio::main]
async fn main() -> Result<()> {
    let arguments: Vec<PathBuf> = std::env::args_os().skip(1).map(Into::into).collect();
    let [binary, output] = &arguments[..] else {
        bail!("usage: release_fixture BINARY OUTPUT.tar.gz")
    };
    let clock = FakeClock::starting_at(FIXTURE_TIME).context("faketime is not installed")?;
    // `interrupt_batch` pauses a node that must not be marked down.
    let mut servers = Servers::configure("links.down_after_ms = 30000", Some(clock))?;
    let saved = populate(&mut servers, binary).await.with_context(|| servers.logs())?;
    std::fs::write(servers.folder().join("saved.json"), format!("{saved:#}\n"))?;
    let status = Command::new("tar")
        .args(["--sort=name", "--owner=0", "--group=0", "--numeric-owner"])
        .args([&format!("--mtime=@{FIXTURE_TIME}"), "-czf"])
        .args([output, Path::new("-C"), servers.folder()])
        .args(["data", "before-hints", "saved.json"])
        .status()?;
    ensure!(status.success(), "tar failed");
    Ok(())
}

/// Writes the data and returns what a client would have saved.
async fn populate(servers: &mut Servers, binary: &Path) -> Result<Value> {
    servers.start(binary).await?;
    let nodes = servers.nodes.clone();
    let node = &nodes[0];
    register_function(binary, node)?;
    create_schema(&nodes, "rf3", 3).await?;
    create_schema(&nodes, "rf1", 1).await?;
    let flushed = Target { node, keyspace: "rf3", prefix: "flushed" };
    let wal = Target { node, keyspace: "rf1", prefix: "wal" };
    let hinted = Target { node, keyspace: "rf3", prefix: "hinted" };
    for item in ITEMS {
        for target in [flushed, wal, hinted] {
            item.prepare(target).await?;
        }
        item.write(flushed).await?;
    }
    remove_tables(node)?;
    ensure!(resp(&node.resp, &["SET", "greeting", "hello"])? == "+OK");
    // A clean shutdown flushes the memtables.
    for index in 0..nodes.len() {
        servers.stop(index).await?;
    }
    servers.start(binary).await?;

    for item in ITEMS {
        item.write(wal).await?;
    }
    let mut saved = client_state(node)?;
    interrupt_batch(servers).await?;
    wait_for_timers().await;
    let copy = "cd data && mkdir ../before-hints && cp --parents */data/wal-* ../before-hints";
    ensure!(
        Command::new("sh").args(["-c", copy]).current_dir(servers.folder()).status()?.success()
    );
    for item in ITEMS {
        item.write(hinted).await?;
    }
    for n in 0..PENDING_KEYS {
        rest(node, &format!("PUT /v1/kv/rf1/siblings/any-{n}?consistency=ANY"), "pending")?;
    }
    wait_for_timers().await;
    let hints = |node| metric(node, r#"meridian_hints{fate="pending"}"#).context("no hint gauge");
    saved["hints"] = json!([hints(&nodes[0])?, hints(&nodes[1])?]);
    servers.kill();
    Ok(saved)
}

/// The release writes its WAL, its hints and its gauges on timers that a client cannot observe.
async fn wait_for_timers() {
    sleep_until(Instant::now() + Duration::from_secs(4)).await;
}

fn remove_tables(node: &Node) -> Result<()> {
    for table in ["dropped", "truncated"] {
        rest(node, "POST /v1/tables", &json!({"name": format!("rf3.{table}")}).to_string())?;
        rest(node, &format!("PUT /v1/kv/rf3/{table}/key"), "removed")?;
    }
    rest(node, "DELETE /v1/tables/rf3.dropped", "")?;
    rest(node, "POST /v1/tables/rf3.truncated:truncate", "").map(drop)
}

fn client_state(node: &Node) -> Result<Value> {
    let get = |path: &str| rest(node, &format!("GET /v1/{path}"), "");
    let put = |path: &str, value| rest(node, &format!("PUT /v1/{path}"), value);
    let siblings = "kv/rf3/siblings/context?consistency=ALL";
    put(siblings, "seen")?;
    let context = get(siblings)?["context"].take();
    put(siblings, "unseen")?;
    let serial = "kv/rf3/serial/context?consistency=SERIAL";
    put(serial, "seen")?;
    let mut session = Resp::connect(&node.resp)?;
    for command in [&["SESSION", "ON"][..], &["SET", "session", "written"]] {
        ensure!(session.tell(command)? == "+OK", "{command:?} failed");
    }
    Ok(json!({
        "context": context,
        "serial_context": get(serial)?["context"],
        "session": session.tell(&["SESSION", "TOKEN"])?,
        "first_page": get("kv/redis/db0?limit=1")?,
        "catalog": {
            "keyspaces": get("keyspaces")?,
            "tables": get("tables")?,
            "merge-functions": get("merge-functions")?,
        },
    }))
}

/// Stops the third node after it has reserved dots for an atomic batch and before it receives the
/// writes. It is the only replica of those keys, so they exist only in the batchlog.
async fn interrupt_batch(servers: &mut Servers) -> Result<()> {
    let item = |n| json!({"key": format!("batch-{n}"), "value": "pending"});
    let body = json!({"atomic": true, "items": (0..PENDING_KEYS).map(item).collect::<Vec<_>>()});
    let node = servers.nodes[0].clone();
    // The batch cannot be logged until the second node has reserved its dots too.
    servers.signal(1, "STOP")?;
    let batch = tokio::task::spawn_blocking(move || {
        rest(&node, "POST /v1/kv/rf1/siblings:batch", &body.to_string())
    });
    sleep_until(Instant::now() + Duration::from_millis(500)).await;
    servers.stop(2).await?;
    servers.signal(1, "CONT")?;
    let error = batch.await?.err().context("the batch was not interrupted")?;
    eventually("the running nodes have applied their part of the batch", async || {
        (0..PENDING_KEYS).any(|n| {
            let reply = rest(&servers.nodes[0], &format!("GET /v1/kv/rf1/siblings/batch-{n}"), "");
            reply.is_ok_and(|reply| reply["values"][0]["value"] == "pending")
        })
    })
    .await
    .context(error)
}
