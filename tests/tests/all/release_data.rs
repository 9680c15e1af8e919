//! This build opens the data directories that the releases wrote (`tests/release/README.md`).

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use meridian_client::{Watch, WatchEvent, WatchedKeys, WatchedState, Watcher};
use meridian_tests::release::items::{Target, redis};
use meridian_tests::release::{
    FIXTURE_TIME, FakeClock, PENDING_KEYS, PIECE_VALUE_BYTES, Release, Servers, Topology, aged,
    formats, metric, regions, rest, tokens, values,
};
use meridian_tests::sockets::http;
use meridian_tests::{Node, PATIENCE, binary, eventually};
use serde_json::Value;
use tokio::time::{Instant, timeout_at};

use crate::operations::connect;
use crate::serial_conversion::await_conversion;

/// A release and one of its archives.
type Fixture = (Release, &'static str);

macro_rules! fixtures {
    ($($name:ident: $fixture:expr,)*) => {$(
        mod $name {
            use super::*;

            #[tokio::test(flavor = "multi_thread")]
            async fn data_and_tokens_survive_an_upgrade_and_a_restart() -> Result<()> {
                survives_a_restart($fixture).await
            }

            #[tokio::test(flavor = "multi_thread")]
            async fn data_and_tokens_survive_a_split() -> Result<()> {
                survives_a_split($fixture).await
            }

            #[tokio::test(flavor = "multi_thread")]
            async fn hints_are_delivered() -> Result<()> {
                delivers_hints($fixture).await
            }
        }
    )*};
}

fixtures! {
    of_1497e2f: (Release::FIRST, "data.tar.gz"),
    of_0bb8e917: (Release::SECOND, "data.tar.gz"),
    of_0bb8e917_after_a_split: (Release::SECOND, "split.tar.gz"),
    of_8f4189db: (Release::THIRD, "data.tar.gz"),
    of_d98e8a6d: (Release::FOURTH, "data.tar.gz"),
    of_6d00cae0: (Release::LATEST, "data.tar.gz"),
}

/// Unpacks the data of the first release.
pub(crate) fn unpack(settings: &str, clock: Option<FakeClock>) -> Result<(Servers, Value)> {
    unpack_from(&Release::FIRST.file("data.tar.gz"), settings, clock)
}

/// Unpacks an archive; also returns what the generator's client saved.
pub(crate) fn unpack_from(
    archive: &Path,
    settings: &str,
    clock: Option<FakeClock>,
) -> Result<(Servers, Value)> {
    let servers = Servers::configure(settings, clock)?;
    let saved = unpack_into(&servers, archive)?;
    Ok((servers, saved))
}

fn unpack_into(servers: &Servers, archive: &Path) -> Result<Value> {
    let mut tar = Command::new("tar");
    tar.arg("-xzf").arg(archive).current_dir(servers.folder());
    ensure!(tar.status()?.success(), "cannot unpack the fixture");
    Ok(serde_json::from_slice(&std::fs::read(servers.folder().join("saved.json"))?)?)
}

/// Whether `new` equals `old` except for added object fields.
pub(crate) fn extends(new: &Value, old: &Value) -> bool {
    match (new, old) {
        (_, Value::Object(old)) => old.iter().all(|(key, old)| extends(&new[key], old)),
        (Value::Array(new), Value::Array(old)) => {
            new.len() == old.len() && new.iter().zip(old).all(|(new, old)| extends(new, old))
        }
        _ => new == old,
    }
}

async fn check_data(release: Release, nodes: &[Node], saved: &Value) -> Result<()> {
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
            for item in release.items() {
                item.check(Target { node, keyspace, prefix }, level).await?;
            }
        }
    }
    let large = "x".repeat(PIECE_VALUE_BYTES);
    let pieces = release.is_at_least(Release::THIRD).then_some(("pieces", large.as_str()));
    for (prefix, value) in [("any", "pending"), ("batch", "pending")].into_iter().chain(pieces) {
        for key in (0..PENDING_KEYS).map(|n| format!("{prefix}-{n}")) {
            let get = format!("GET /v1/kv/rf1/siblings/{key}");
            let applied = async || values(&nodes[0], &get).is_ok_and(|found| found == value);
            eventually(&format!("the pending write {key} is applied once"), applied).await?;
        }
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

/// Each saved cursor yields the changes that the release made after it.
async fn resume_watches(node: &Node, saved: &Value) -> Result<()> {
    let changes = [("key-written", Some("new")), ("key-deleted", None)];
    for (name, keys, changes) in [
        ("table", WatchedKeys::ALL, &changes[..]),
        ("prefix", WatchedKeys::Prefix("key-".into()), &changes[..]),
        ("key", WatchedKeys::Key("key-written".into()), &changes[..1]),
    ] {
        let mut watch = Watch::new("rf3.watched".parse()?, keys);
        let cursor = saved["watch_cursors"][name].as_str().unwrap();
        watch.cursor = Some(URL_SAFE_NO_PAD.decode(cursor)?.into());
        let mut watcher = connect(node).await?.watch(watch).await?;
        expect_changes(&mut watcher, changes).await.context(name)?;
    }
    Ok(())
}

/// Waits until the watcher has reported each key with its value, or as deleted.
pub(crate) async fn expect_changes(
    watcher: &mut Watcher,
    changes: &[(&str, Option<&str>)],
) -> Result<()> {
    let (mut missing, deadline) = (changes.to_vec(), Instant::now() + PATIENCE);
    while !missing.is_empty() {
        let event = timeout_at(deadline, watcher.next()).await;
        if let WatchEvent::Change(change) =
            event.with_context(|| format!("missing {missing:?}"))??
        {
            let shown = match &change.state {
                WatchedState::Plain(values) => Some(std::str::from_utf8(&values[0].value)?),
                WatchedState::Deleted => None,
                WatchedState::Typed(_) => continue,
            };
            missing.retain(|(key, value)| change.key != key.as_bytes() || shown != *value);
        }
    }
    Ok(())
}

async fn survives_a_split((release, archive): Fixture) -> Result<()> {
    let (mut servers, saved) = unpack_from(&release.file(archive), "", None)?;
    servers.start(&binary()?).await?;
    let nodes = servers.nodes.clone();
    servers.split(4).await?;
    check_data(release, &nodes, &saved).await.with_context(|| servers.logs())?;
    use_saved_tokens(&nodes[2], &saved)
}

async fn survives_a_restart((release, archive): Fixture) -> Result<()> {
    let (mut servers, saved) = unpack_from(&release.file(archive), "", None)?;
    servers.start(&binary()?).await?;
    let nodes = servers.nodes.clone();
    if release == Release::SECOND {
        resume_watches(&nodes[1], &saved).await?;
    }
    check_data(release, &nodes, &saved).await.with_context(|| servers.logs())?;
    use_saved_tokens(&nodes[2], &saved)?;

    // A migration must be durable, and must not run again over newer writes.
    servers.stop_all().await?;
    servers.start(&binary()?).await?;
    check_data(release, &nodes, &saved).await.with_context(|| servers.logs())?;
    assert_eq!(values(&nodes[0], &format!("GET {SIBLINGS_KEY}"))?, "new unseen");
    assert_eq!(values(&nodes[0], &format!("GET {SERIAL_KEY}"))?, "new");
    Ok(())
}

async fn delivers_hints((release, archive): Fixture) -> Result<()> {
    // By the real clock, the fixture's hint window closed long ago.
    let Some(clock) = FakeClock::starting_at(FIXTURE_TIME + 600) else {
        return meridian_tests::skip("the hints of a release", "faketime is not installed");
    };
    // With garbage collection, the nodes would retire the incarnations that made the lost writes.
    let (mut servers, saved) =
        unpack_from(&release.file(archive), "gc.enabled = false", Some(clock))?;
    // Roll the WALs back, as a power cut could. The hints are then the only copy of their writes, so
    // anti-entropy cannot hide a failed delivery.
    roll_back_wals(&servers)?;
    servers.start(&binary()?).await?;
    // The conversion's writes leave hints of their own if a replica is slow.
    await_conversion(&servers).await?;
    for (node, stored) in servers.nodes.iter().zip(saved["hints"].as_array().unwrap()) {
        let hints = |fate: &str| metric(node, &format!("meridian_hints{{fate=\"{fate}\"}}"));
        eventually("no hint is pending", async || hints("pending") == Some(0)).await?;
        assert!(stored.as_u64() > Some(0));
        assert_eq!(hints("found"), stored.as_u64(), "hints found by {}", node.name);
        // A hint that is sent twice, or whose write the batchlog replays, counts as superseded.
        let handed_off = hints("delivered").unwrap() + hints("superseded").unwrap();
        let all = stored.as_u64().zip(hints("stored")).map(|(old, new)| old + new);
        assert_eq!(Some(handed_off), all, "hints delivered by {}", node.name);
    }
    // At ONE a replica answers from its own data.
    let target = Target { node: &servers.nodes[2], keyspace: "rf3", prefix: "hinted" };
    for item in release.items() {
        item.check(target, "ONE").await?;
    }
    Ok(())
}

fn roll_back_wals(servers: &Servers) -> Result<()> {
    let mut copy = Command::new("cp");
    copy.args(["-R", "before-hints/.", "data"]).current_dir(servers.folder());
    ensure!(copy.status()?.success(), "cannot roll the WALs back");
    Ok(())
}

/// Runs commands on keys of `rf3.typed`, and compares their joined replies.
fn expect_replies(node: &Node, steps: &[(&str, &str, &str)]) -> Result<()> {
    for (key, commands, expected) in steps {
        let replies = redis(node, "rf3.typed", key, "QUORUM", commands)?;
        ensure!(replies == *expected, "{commands} on {key}: {replies}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_continue_after_a_clean_shutdown_of_8f4189db() -> Result<()> {
    clients_continue(Release::THIRD).await
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_continue_after_a_clean_shutdown_of_d98e8a6d() -> Result<()> {
    clients_continue(Release::FOURTH).await
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_continue_after_a_clean_shutdown_of_6d00cae0() -> Result<()> {
    clients_continue(Release::LATEST).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_used_node_of_6d00cae0_keeps_its_tables_folds_and_deadlines() -> Result<()> {
    let mut servers = Servers::with_topology(Topology::OneNode, aged::SETTINGS, None)?;
    let saved = unpack_into(&servers, &Release::LATEST.file("aged.tar.gz"))?;
    servers.start(&binary()?).await?;
    aged::check(&servers, &binary()?, &saved).await.with_context(|| servers.logs())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_datacenter_of_6d00cae0_remembers_what_it_knew_of_another() -> Result<()> {
    // By the real clock, the receipt has expired.
    let Some(clock) = FakeClock::starting_at(FIXTURE_TIME + 300) else {
        return meridian_tests::skip("the datacenters of a release", "faketime is not installed");
    };
    let mut servers = Servers::with_topology(Topology::TwoDatacenters, "", Some(clock))?;
    let saved = unpack_into(&servers, &Release::LATEST.file("regions.tar.gz"))?;
    regions::start_and_check(&mut servers, &binary()?, &saved).await.with_context(|| servers.logs())
}

async fn clients_continue(release: Release) -> Result<()> {
    // By the real clock, the names of the collected keys are past their retention.
    let Some(clock) = FakeClock::starting_at(FIXTURE_TIME + 600) else {
        return meridian_tests::skip("the cursors of a release", "faketime is not installed");
    };
    let (mut servers, saved) = unpack_from(&release.file("stopped.tar.gz"), "", Some(clock))?;
    servers.start(&binary()?).await?;
    let node = &servers.nodes[0];
    resume_watches(&servers.nodes[1], &saved).await?;
    for item in release.items() {
        item.check(Target { node, keyspace: "rf3", prefix: "flushed" }, "ALL").await?;
    }
    tokens::redeem(&servers.nodes[2], &saved["tokens"])?;
    if release.is_at_least(Release::FOURTH) {
        formats::check_receipts(&servers.nodes[1])?;
        formats::check_discarded(node)?;
        formats::check_diverged(node)?;
    }
    let rates = rest(node, "GET /v1/rates", "")?;
    assert_eq!(rates["rates"]["streaming_mb"], saved["rates"]["rates"]["streaming_mb"]);

    // These writes build on stored votes, shares, group positions and Paxos decisions.
    expect_replies(
        node,
        &[
            ("flushed-bounded", "MERIDIAN.BDECRBY K 27", ":-20"),
            ("flushed-stream", "XADD K 3-* f d; XLEN K", "3-2 :3"),
            ("flushed-stream-group", "XACK K g 1-1; XREADGROUP GROUP g c STREAMS K >", ":1 *2"),
            ("flushed-stream-group", "XPENDING K g", ":1 2-1 2-1 *1"),
        ],
    )?;
    let (key, commands) = ("flushed-serial-rename", "RENAME K K2; GET K2; EXISTS K");
    assert_eq!(redis(node, "rf3.local_serial", key, "LOCAL_SERIAL", commands)?, "+OK a :0");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn ttls_of_0bb8e917_expire_and_can_be_changed() -> Result<()> {
    let (mut servers, _) = unpack_from(&Release::SECOND.file("data.tar.gz"), "", None)?;
    // Without its hint, `hinted-persist` is left as a string with a TTL. A node drops expired hints only
    // once it trusts its clock, and until then would deliver them.
    roll_back_wals(&servers)?;
    servers.start_node(0, &binary()?)?;
    servers.start_node(1, &binary()?)?;
    for node in &servers.nodes[..2] {
        let hints = |fate: &str| metric(node, &format!("meridian_hints{{fate=\"{fate}\"}}"));
        let have_expired = async || hints("found") > Some(0) && hints("pending") == Some(0);
        eventually("the hints expire", have_expired).await.with_context(|| servers.logs())?;
    }
    servers.start(&binary()?).await?;
    let node = &servers.nodes[0].clone();
    expect_replies(
        node,
        &[
            (
                "hinted-persist",
                "APPEND K b; EXPIRETIME K; PERSIST K; TTL K",
                ":2 :4102444800 :1 :-1",
            ),
            ("flushed-set-ttl", "SADD K b; EXPIRETIME K; PEXPIRE K 200", ":1 :4102444800 :1"),
        ],
    )?;
    assert_eq!(redis(node, "rf3.lww", "flushed-ttl", "QUORUM", "SET K b; TTL K")?, "+OK :-1");
    let is_gone = async || expect_replies(node, &[("flushed-set-ttl", "EXISTS K", ":0")]).is_ok();
    eventually("the shortened TTL ends", is_gone).await?;

    servers.stop_all().await?;
    servers.clock = FakeClock::starting_at(4_102_444_801);
    if servers.clock.is_none() {
        return meridian_tests::skip("the end of a release's TTLs", "faketime is not installed");
    }
    servers.start(&binary()?).await?;
    let commands = "EXISTS K; SADD K c; SCARD K; TTL K";
    assert_eq!(redis(node, "rf1.typed", "wal-set-ttl", "QUORUM", commands)?, ":0 :1 :1 :-1");
    expect_replies(node, &[("hinted-persist", "GET K", "ab")])
}
