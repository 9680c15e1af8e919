//! Watches through gRPC, server-sent events and the CLI, on real processes.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Lines, Write};
use std::net::TcpStream;

use anyhow::{Context, Result, ensure};
use meridian_client::{Watch, WatchEvent, WatchedKeys, WatchedState};
use meridian_tests::sockets::{Resp, http, resp};
use meridian_tests::{Cluster, Node, PATIENCE, eventually};
use serde_json::{Value, json};

/// A client of server-sent events.
struct Events {
    lines: Lines<BufReader<TcpStream>>,
    last_id: String,
}

impl Events {
    /// `headers` are whole lines. HTTP/1.0 keeps the body free of chunk sizes.
    fn open(node: &Node, path: &str, headers: &str) -> Result<Self> {
        let mut stream = TcpStream::connect(&node.rest)?;
        stream.set_read_timeout(Some(PATIENCE))?;
        write!(stream, "GET /v1/watch/{path} HTTP/1.0\r\n{headers}\r\n")?;
        let mut lines = BufReader::new(stream).lines();
        let status = lines.next().context("no response")??;
        ensure!(status.contains(" 200 "), "{status}");
        Ok(Self { lines, last_id: String::new() })
    }

    /// The name and data of the next event.
    fn next(&mut self) -> Result<(String, Value)> {
        let (mut name, mut heartbeats) = (String::new(), 0);
        while heartbeats < 15 {
            let line = self.lines.next().context("the stream ended")??;
            match line.split_once(": ") {
                Some(("id", id)) => id.clone_into(&mut self.last_id),
                Some(("event", event)) => event.clone_into(&mut name),
                Some(("data", data)) => return Ok((name, serde_json::from_str(data)?)),
                Some(("", _)) => heartbeats += 1,
                _ => {}
            }
        }
        anyhow::bail!("only heartbeats arrive")
    }

    /// The data of the next event with this name.
    fn next_of(&mut self, wanted: &str) -> Result<Value> {
        loop {
            match self.next()? {
                (name, data) if name == wanted => return Ok(data),
                (name, data) => ensure!(name != "failure", "{data}"),
            }
        }
    }
}

/// Writes keys, or deletes them if `value` is null.
async fn write(node: &Node, keys: &BTreeSet<String>, value: Value) -> Result<()> {
    let items = Vec::from_iter(keys.iter().map(|key| json!({ "key": key, "value": value })));
    for some in items.chunks(100) {
        let (request, body) = ("POST /v1/kv/app/kv:batch?timeout=30s", json!({ "items": some }));
        let is_done = |(status, _, body): (u16, _, String)| status == 200 && !body.contains("MER-");
        let send = async || http(&node.rest, request, &body.to_string()).is_ok_and(is_done);
        eventually("a batch is written", send).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn watches_resume_on_another_node_after_a_kill() -> Result<()> {
    let cluster = Cluster::start("three-node").await?;
    cluster.meridian(&["table", "create", "app.kv", "--policy", "lww"])?;
    let nodes = cluster.nodes()?;
    let keys = |count| BTreeSet::from_iter((0..count).map(|n| format!("key-{n}")));
    // The cursor of so many written vnodes does not fit in a header.
    write(&nodes[0], &keys(2_000), json!("old")).await?;
    let mut events = Events::open(&nodes[0], "app/kv", "")?;
    assert_eq!(events.next()?.0, "checkpoint");
    assert!(events.last_id.len() < 40, "{}", events.last_id.len());
    let client = cluster.client(&nodes[0].datacenter).await?;
    let mut watcher = client.watch(Watch::new("app.kv".parse()?, WatchedKeys::ALL)).await?;
    let elsewhere = format!("Last-Event-ID: {}\r\n", events.last_id);
    let is_shared = async || Events::open(&nodes[2], "app/kv", &elsewhere).is_ok();
    eventually("another node finds the cursor", is_shared).await?;

    cluster.meridian(&["dev", "kill", &nodes[0].name])?;
    write(&nodes[1], &keys(50), Value::Null).await?;

    let (mut events, mut deleted) = (Events::open(&nodes[2], "app/kv", &elsewhere)?, keys(0));
    while deleted != keys(50) {
        let change = events.next_of("change")?;
        if change["deleted"] == true {
            deleted.insert(change["key"].as_str().context("a key")?.to_owned());
        }
    }
    deleted.clear();
    while deleted != keys(50) {
        if let WatchEvent::Change(change) = tokio::time::timeout(PATIENCE, watcher.next()).await??
            && change.state == WatchedState::Deleted
        {
            deleted.insert(String::from_utf8(change.key.to_vec())?);
        }
    }

    cluster.meridian(&["dev", "start", &nodes[0].name])?;
    cluster.wait_until_whole().await?;
    cluster.meridian(&["table", "truncate", "app.kv", "--yes"])?;
    assert_eq!(events.next_of("failure")?["code"], "MER-1012");
    assert_eq!(
        http(&nodes[2].rest, &format!("GET /v1/watch/app/kv\r\n{}", elsewhere.trim()), "")?.0,
        410
    );
    let ended = loop {
        if let Err(error) = tokio::time::timeout(PATIENCE, watcher.next()).await? {
            break error;
        }
    };
    assert!(ended.as_request_error().is_some_and(|it| it.is_cursor_expired()), "{ended}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_cli_resumes_a_watch_of_typed_keys_across_a_restart() -> Result<()> {
    let mut cluster = Cluster::start("one-node").await?;
    let file = cluster.folder().join("cursor").display().to_string();
    let watch = ["watch", "redis.db0", "--prefix", "tags", "--cursor-file", &file, "--count"];
    let node = cluster.nodes()?.remove(0);
    assert_eq!(resp(&node.resp, &["SADD", "tags", "old"])?, ":1");
    assert_eq!(cluster.meridian(&[&watch[..], &["0"]].concat())?, "");
    assert_eq!(resp(&node.resp, &["SADD", "tags", "new"])?, ":1");
    assert_eq!(resp(&node.resp, &["SET", "other", "value"])?, "+OK");
    cluster.restart().await?;
    let change = cluster.meridian(&[&watch[..], &["1"]].concat())?;
    assert_eq!(change["key"], "tags", "{change}");
    assert_eq!(change["contents"]["members"], json!(["new", "old"]), "{change}");
    let other_keys = cluster.meridian(&["watch", "redis.db0", "--cursor-file", &file]);
    assert!(other_keys.unwrap_err().to_string().contains("MER-1001"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_needs_the_read_role_for_as_long_as_it_runs() -> Result<()> {
    let cluster = Cluster::start_with("one-node", &["listen.password=the-root-password"]).await?;
    let node = cluster.nodes()?.remove(0);
    let root = |line: &str| {
        cluster
            .meridian(&Vec::from_iter(line.split(' ').chain(["--password", "the-root-password"])))
    };
    root("user create ann --role read:redis.db0,read:redis.db1")?;
    let token = root("token create ann")?["token"].as_str().context("a token")?.to_owned();
    let login = format!("Authorization: Bearer {token}\r\n");
    let denied = cluster.meridian(&["watch", "redis.db2", "--token", &token]);
    assert!(denied.unwrap_err().to_string().contains("MER-0010"));

    let mut first = Events::open(&node, "redis/db0/k", &login)?;
    let mut second = Events::open(&node, "redis/db1/k", &login)?;
    root("user revoke ann read:redis.db0")?;
    assert_eq!(first.next_of("failure")?["code"], "MER-0010");
    assert_eq!(first.next().unwrap_err().to_string(), "the stream ended");
    root("put redis.db1 k one\n\nevent:forged")?;
    assert_eq!(second.next_of("change")?["contents"]["value"], "one\n\nevent:forged");
    root("user drop ann")?;
    assert_eq!(second.next_of("failure")?["code"], "MER-0010");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn expiries_are_delivered_also_after_their_rows_were_collected() -> Result<()> {
    let cluster = Cluster::start_with("one-node", &["gc.max_skew_s=1", "gc.interval_s=1"]).await?;
    let node = &cluster.nodes()?[0];
    cluster.meridian(&["table", "create", "app.kv", "--policy", "lww"])?;
    let mut away = Vec::new();
    for table in ["app/kv", "redis/db0"] {
        let (mut redis, path) = (Resp::connect(&node.resp)?, format!("{table}?expiries=true"));
        redis.tell(&["SELECT", &table.replace('/', ".")])?;
        // The key must still live when the watch starts.
        let mut events = loop {
            redis.tell(&["SET", "brief", "v", "PX", "1500"])?;
            let events = Events::open(node, &path, "")?;
            if redis.tell(&["EXISTS", "brief"])? == ":1" {
                break events;
            }
        };
        assert_eq!(events.next()?.0, "checkpoint");
        away.push((path, format!("Last-Event-ID: {}\r\n", events.last_id)));
        while events.next_of("change")? != json!({ "key": "brief", "deleted": true }) {}
        assert_eq!(redis.tell(&["EXISTS", "brief"])?, ":0");
    }
    let inspect = r#"{"table": "app.kv", "key_base64": "YnJpZWY="}"#;
    eventually("the row is collected", async || {
        http(&node.rest, "POST /v1/inspect-key", inspect)
            .is_ok_and(|it| it.2.contains(r#""entry_count":0"#))
    })
    .await?;
    for (path, cursor) in away {
        assert_eq!(
            Events::open(node, &path, &cursor)?.next_of("change")?,
            json!({ "key": "brief", "deleted": true })
        );
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_isolated_node_ends_watches_subscriptions_and_blocked_reads() -> Result<()> {
    let cluster = Cluster::start("three-node").await?;
    let nodes = cluster.nodes()?;
    let mut events = Events::open(&nodes[0], "redis/db0", "")?;
    let mut waiting = Vec::new();
    for command in ["SUBSCRIBE news", "BLPOP jobs 0", "XREAD BLOCK 0 STREAMS log 0"] {
        let mut stream = TcpStream::connect(&nodes[0].resp)?;
        stream.set_read_timeout(Some(PATIENCE))?;
        write!(stream, "{command}\r\n")?;
        waiting.push(stream);
    }
    let mut idle = Resp::connect(&nodes[0].resp)?;
    let mut are_blocked =
        || idle.tell(&["INFO", "clients"]).is_ok_and(|it| it.contains("blocked_clients:2"));
    eventually("both readers wait", || std::future::ready(are_blocked())).await?;
    for other in &nodes[1..] {
        cluster.meridian(&["dev", "kill", &other.name])?;
    }
    let failure = events.next_of("failure")?.to_string();
    assert!(failure.contains("unavailable"), "{failure}");
    for stream in waiting {
        std::io::read_to_string(stream).context("the connection stays open")?;
    }
    assert_eq!(idle.tell(&["PING"])?, "+PONG");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_cursor_of_a_quiet_watch_follows_the_writes_of_other_keys() -> Result<()> {
    let cluster = Cluster::start("one-node").await?;
    let node = &cluster.nodes()?[0];
    // The hash tag puts all keys into one vnode.
    let paths = ["redis/db0/%7Ba%7Dquiet", "redis/db0?prefix=%7Ba%7Dq"];
    let mut watches = Vec::new();
    for path in paths {
        let mut events = Events::open(node, path, "")?;
        assert_eq!(events.next()?.0, "checkpoint");
        watches.push(events);
    }
    assert_eq!(resp(&node.resp, &["SET", "{a}other", "v"])?, "+OK");
    for events in &mut watches {
        assert_eq!(events.next()?.0, "checkpoint");
    }
    assert_eq!(resp(&node.resp, &["SADD", "{a}quiet", "v"])?, ":1");
    for (path, mut events) in paths.into_iter().zip(watches) {
        let cursor = format!("Last-Event-ID: {}\r\n", events.last_id);
        assert_eq!(events.next_of("change")?["key"], "{a}quiet");
        assert_eq!(Events::open(node, path, &cursor)?.next_of("change")?["key"], "{a}quiet");
    }
    Ok(())
}
