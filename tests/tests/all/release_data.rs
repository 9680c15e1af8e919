//! This build opens the data directories that the release wrote (`tests/release/README.md`).

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use meridian_tests::release::items::{ITEMS, Target};
use meridian_tests::release::{
    FIXTURE_TIME, FakeClock, PENDING_KEYS, Servers, frozen, metric, rest, values,
};
use meridian_tests::sockets::http;
use meridian_tests::{Node, binary, eventually};
use serde_json::Value;

/// Unpacks the fixture; also returns what the generator's client saved.
pub(crate) fn unpack(settings: &str, clock: Option<FakeClock>) -> Result<(Servers, Value)> {
    unpack_from(&frozen("data.tar.gz"), settings, clock)
}

fn unpack_from(
    archive: &Path,
    settings: &str,
    clock: Option<FakeClock>,
) -> Result<(Servers, Value)> {
    let servers = Servers::configure(settings, clock)?;
    let mut tar = Command::new("tar");
    tar.arg("-xzf").arg(archive).current_dir(servers.folder());
    ensure!(tar.status()?.success(), "cannot unpack the fixture");
    let saved = serde_json::from_slice(&std::fs::read(servers.folder().join("saved.json"))?)?;
    Ok((servers, saved))
}

/// Whether `new` equals `old` except for added object fields.
fn extends(new: &Value, old: &Value) -> bool {
    match (new, old) {
        (_, Value::Object(old)) => old.iter().all(|(key, old)| extends(&new[key], old)),
        (Value::Array(new), Value::Array(old)) => {
            new.len() == old.len() && new.iter().zip(old).all(|(new, old)| extends(new, old))
        }
        _ => new == old,
    }
}

async fn check_data(nodes: &[Node], saved: &Value) -> Result<()> {
    for node in nodes {
        for (route, old) in saved["catalog"].as_object().unwrap() {
            let new = rest(node, &format!("GET /v1/{route}"), "")?;
            ensure!(extends(&new, old), "{route} at {}: {new}, but was {old}", node.name);
        }
        assert_eq!(http(&node.rest, "GET /v1/tables/rf3.dropped", "")?.0, 404);
        assert_eq!(values(node, "GET /v1/kv/rf3/truncated/key")?, "");
        assert_eq!(values(node, "GET /v1/kv/redis/db0/greeting")?, "hello");
        for (keyspace, prefix, level) in
            [("rf3", "flushed", "ONE"), ("rf1", "wal", "ONE"), ("rf3", "hinted", "QUORUM")]
        {
            for item in ITEMS {
                item.check(Target { node, keyspace, prefix }, level).await?;
            }
        }
    }
    for key in (0..PENDING_KEYS).flat_map(|n| [format!("any-{n}"), format!("batch-{n}")]) {
        let get = format!("GET /v1/kv/rf1/siblings/{key}");
        let applied = async || values(&nodes[0], &get).is_ok_and(|found| found == "pending");
        eventually(&format!("the pending write {key} is applied once"), applied).await?;
    }
    Ok(())
}

const SIBLINGS_KEY: &str = "/v1/kv/rf3/siblings/context";
const SERIAL_KEY: &str = "/v1/kv/rf3/serial/context?consistency=SERIAL";

fn use_saved_tokens(node: &Node, saved: &Value) -> Result<()> {
    let text = |pointer| saved.pointer(pointer).and_then(Value::as_str).unwrap();
    rest(node, &format!("PUT {SIBLINGS_KEY}\r\nMeridian-Context: {}", text("/context")), "new")?;
    let swap = format!("PUT {SERIAL_KEY}\r\nMeridian-Context: {}", text("/serial_context"));
    rest(node, &swap, "new")?;
    assert_eq!(http(&node.rest, &swap, "stale")?.0, 412);

    let get = "GET /v1/kv/redis/db0/session?consistency=ONE";
    let get = format!("{get}\r\nMeridian-Session: {}", text("/session"));
    assert_eq!(values(node, &get)?, "written");

    let scan = format!("GET /v1/kv/redis/db0?cursor={}", text("/first_page/next"));
    let pages = [&saved["first_page"], &rest(node, &scan, "")?];
    let rows = pages.iter().flat_map(|page| page["rows"].as_array().unwrap());
    let mut keys: Vec<_> = rows.map(|row| row["key"].as_str().unwrap()).collect();
    keys.sort_unstable();
    assert_eq!(keys, ["greeting", "session"]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn data_and_tokens_of_the_release_survive_an_upgrade_and_a_restart() -> Result<()> {
    survives(&frozen("data.tar.gz")).await
}

#[tokio::test(flavor = "multi_thread")]
async fn data_and_tokens_in_the_formats_of_protocol_3_survive_a_restart() -> Result<()> {
    survives(&Path::new(env!("CARGO_MANIFEST_DIR")).join("release/protocol-3/data.tar.gz")).await
}

#[tokio::test(flavor = "multi_thread")]
async fn data_and_tokens_of_the_release_survive_a_split() -> Result<()> {
    let (mut servers, saved) = unpack("", None)?;
    servers.start(&binary()?).await?;
    let nodes = servers.nodes.clone();
    let vnodes =
        4 * rest(&nodes[0], "GET /v1/vnodes", "")?["vnodes"].as_u64().context("a count")?;
    let request = format!(r#"{{"vnodes": {vnodes}}}"#);
    let has_split = |node: &Node| {
        rest(node, "POST /v1/vnodes/split", &request).is_ok_and(|it| it["vnodes_before"] == vnodes)
    };
    eventually("every node has split", async || nodes.iter().all(has_split)).await?;
    check_data(&nodes, &saved).await.with_context(|| servers.logs())?;
    use_saved_tokens(&nodes[2], &saved)
}

async fn survives(archive: &Path) -> Result<()> {
    let (mut servers, saved) = unpack_from(archive, "", None)?;
    servers.start(&binary()?).await?;
    let nodes = servers.nodes.clone();
    check_data(&nodes, &saved).await.with_context(|| servers.logs())?;
    use_saved_tokens(&nodes[2], &saved)?;

    // A migration must be durable, and must not run again over newer writes.
    for index in 0..nodes.len() {
        servers.stop(index).await?;
    }
    servers.start(&binary()?).await?;
    check_data(&nodes, &saved).await.with_context(|| servers.logs())?;
    assert_eq!(values(&nodes[0], &format!("GET {SIBLINGS_KEY}"))?, "new unseen");
    assert_eq!(values(&nodes[0], &format!("GET {SERIAL_KEY}"))?, "new");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn hints_of_the_release_are_delivered() -> Result<()> {
    // By the real clock, the fixture's hint window closed long ago.
    let Some(clock) = FakeClock::starting_at(FIXTURE_TIME + 600) else {
        return meridian_tests::skip("the hints of a release", "faketime is not installed");
    };
    // With garbage collection, the nodes would retire the incarnations that made the lost writes.
    let (mut servers, saved) = unpack("forgetting.enabled = false", Some(clock))?;
    // Roll the WALs back, as a power cut could. The hints are then the only copy of their writes, so
    // anti-entropy cannot hide a failed delivery.
    let mut copy = Command::new("cp");
    copy.args(["-R", "before-hints/.", "data"]).current_dir(servers.folder());
    ensure!(copy.status()?.success(), "cannot roll the WALs back");
    servers.start(&binary()?).await?;
    for (node, stored) in servers.nodes.iter().zip(saved["hints"].as_array().unwrap()) {
        let hints = |fate: &str| metric(node, &format!("meridian_hints{{fate=\"{fate}\"}}"));
        eventually("no hint is pending", async || hints("pending") == Some(0)).await?;
        assert!(stored.as_u64() > Some(0));
        assert_eq!(hints("found"), stored.as_u64(), "hints found by {}", node.name);
        // A hint that is sent twice, or whose write the batchlog replays, counts as superseded.
        let handed_off = hints("delivered").unwrap() + hints("superseded").unwrap();
        assert_eq!(Some(handed_off), stored.as_u64(), "hints delivered by {}", node.name);
    }
    // At ONE a replica answers from its own data.
    let target = Target { node: &servers.nodes[2], keyspace: "rf3", prefix: "hinted" };
    for item in ITEMS {
        item.check(target, "ONE").await?;
    }
    Ok(())
}
