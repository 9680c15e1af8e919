//! A cluster grows, and its vnodes are split under load.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use meridian_client::{Watch, WatchEvent, WatchedKeys, Watcher};
use meridian_tests::release::{rest, values};
use meridian_tests::sockets::{Resp, http, resp};
use meridian_tests::{Cluster, Newcomer, Node, PATIENCE, eventually};
use serde_json::{Value, json};
use tokio::task::JoinHandle;

const TOPOLOGY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/all/split.toml");
const KEYS: usize = 12;
const SERIAL: &str = "/v1/kv/app/locks/lock?consistency=SERIAL";

/// Sends a request, and returns a header of its response.
fn header(node: &Node, request: &str, body: &str, name: &str) -> Result<String> {
    let (status, headers, reply) = http(&node.rest, request, body)?;
    ensure!((200..300).contains(&status), "{request}: {status} {reply}");
    let mut fields = headers.lines().filter_map(|line| line.split_once(": "));
    let field = fields.find(|(field, _)| field.eq_ignore_ascii_case(name));
    Ok(field.with_context(|| format!("no {name} in {headers}"))?.1.trim().to_owned())
}

/// Increments a counter on one connection, and returns how many calls succeeded and failed.
fn count(node: &Node, stop: &Arc<AtomicBool>) -> JoinHandle<Result<(u64, u64)>> {
    let (node, stop) = (node.clone(), Arc::clone(stop));
    tokio::task::spawn_blocking(move || {
        let (mut connection, mut done, mut failed) = (Resp::connect(&node.resp)?, 0, 0);
        while !stop.load(Ordering::Relaxed) {
            match connection.tell(&["INCR", &node.name])?.starts_with(':') {
                true => done += 1,
                false => failed += 1,
            }
        }
        Ok((done, failed))
    })
}

/// The keys of a first page and of the rest of its scan.
fn finish_scan(node: &Node, page: &Value) -> Result<Vec<Bytes>> {
    let next = page["next"].as_str().context("a cursor")?;
    let last = rest(node, &format!("GET /v1/kv/app/notes?cursor={next}"), "")?;
    let rows = [page, &last].into_iter().filter_map(|page| page["rows"].as_array()).flatten();
    Ok(rows.filter_map(|row| row["key"].as_str()).map(|key| key.to_owned().into()).collect())
}

fn refuses_bad_counts(cluster: &Cluster, node: &Node) -> Result<()> {
    for bad in [4, 24, 32_768] {
        let body = json!({ "vnodes": bad }).to_string();
        assert_eq!(http(&node.rest, "POST /v1/vnodes/split", &body)?.0, 400, "{bad}");
        let dry_run = cluster.meridian(&["layout", "split", "--vnodes", &bad.to_string()]);
        assert!(dry_run.is_err_and(|it| it.to_string().contains("power of two")), "{bad}");
    }
    Ok(())
}

/// Sends a put and an increment for each key, with the same write IDs on every call.
fn write_with_ids(node: &Node) -> Result<()> {
    for key in 0..KEYS {
        let id = format!("Idempotency-Key: 01941f29-7c00-7000-8000-0000000000{key:02}");
        rest(node, &format!("PUT /v1/kv/app/once/key-{key}\r\n{id}"), "first")?;
        let increment = format!("POST /v1/counters/app/sums/key-{key}\r\n{id}");
        assert_eq!(rest(node, &increment, r#"{"increment":1}"#)?["value"], 1, "key-{key}");
    }
    Ok(())
}

/// Repeats those writes through each node, and checks that none takes effect.
fn repeat_writes(nodes: &[Node]) -> Result<()> {
    nodes.iter().try_for_each(write_with_ids)?;
    for key in 0..KEYS {
        assert_eq!(values(&nodes[0], &format!("GET /v1/kv/app/once/key-{key}"))?, "later");
        assert_eq!(
            rest(&nodes[0], &format!("GET /v1/counters/app/sums/key-{key}"), "")?["value"],
            1
        );
    }
    Ok(())
}

/// Writes with IDs, adds two nodes, and repeats the writes.
fn grow_between_repeats(cluster: &Cluster, nodes: &[Node]) -> Result<Vec<Newcomer>> {
    cluster.meridian(&["table", "create", "app.once", "--policy", "lww"])?;
    cluster.meridian(&["table", "create", "app.sums", "--policy", "typed"])?;
    write_with_ids(&nodes[0])?;
    for key in 0..KEYS {
        rest(&nodes[0], &format!("PUT /v1/kv/app/once/key-{key}"), "later")?;
    }
    // With two new nodes, some vnodes get a majority of replicas that saw none of these writes.
    let mut newcomers = Vec::new();
    for (name, number) in [("local-4", "10"), ("local-5", "11")] {
        let new = Newcomer::start(cluster, name, &format!("local/a/{number}"))?;
        let join = [
            "layout",
            "join",
            name,
            "--node-id",
            number,
            "--rack",
            "a",
            "--internode-address",
            &new.links,
        ];
        cluster.meridian(&[&join[..], &["--commit", "--wait"]].concat())?;
        newcomers.push(new);
    }
    repeat_writes(nodes)?;
    Ok(newcomers)
}

async fn see_changes(watcher: &mut Watcher, mut keys: BTreeSet<Bytes>) -> Result<()> {
    while !keys.is_empty() {
        if let WatchEvent::Change(change) = tokio::time::timeout(PATIENCE, watcher.next()).await?? {
            keys.remove(&change.key);
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_grown_cluster_splits_under_load_and_honors_earlier_tokens() -> Result<()> {
    let cluster = Cluster::start(TOPOLOGY).await?;
    let nodes = cluster.nodes()?;
    for table in ["app.notes", "app.locks"] {
        cluster.meridian(&["table", "create", table, "--policy", "siblings"])?;
    }
    let _newcomers = grow_between_repeats(&cluster, &nodes)?;
    let proposal = cluster.meridian(&["layout", "split"])?;
    assert_eq!((&proposal["vnodes_before"], &proposal["vnodes"]), (&json!(8), &json!(2_048)));
    refuses_bad_counts(&cluster, &nodes[0])?;

    // Each context covers `old`, and not the concurrent `unseen`.
    let path = |key: usize| format!("/v1/kv/app/notes/key-{key}");
    let (mut contexts, mut session) = (Vec::new(), "new".to_owned());
    for key in (0..KEYS).map(path) {
        rest(&nodes[0], &format!("PUT {key}?consistency=ALL"), "old")?;
        contexts.push(header(&nodes[0], &format!("GET {key}"), "", "meridian-context")?);
        let put = format!("PUT {key}?consistency=ONE\r\nMeridian-Session: {session}");
        session = header(&nodes[1], &put, "unseen", "meridian-session")?;
    }
    rest(&nodes[0], &format!("PUT {SERIAL}"), "first")?;
    let lock = header(&nodes[0], &format!("GET {SERIAL}"), "", "meridian-context")?;
    let page = rest(&nodes[0], "GET /v1/kv/app/notes?limit=5", "")?;
    let client = cluster.client("local").await?;
    let mut watch = Watch::new("app.notes".parse()?, WatchedKeys::ALL);
    let mut running = client.watch(watch.clone()).await?;
    let WatchEvent::Checkpoint(first) = running.next().await? else { anyhow::bail!("no cursor") };
    watch.cursor = Some(first.cursor);

    // The third node misses the split, and this write reaches it by a hint or a pull.
    cluster.meridian(&["dev", "kill", &nodes[2].name])?;
    let missed = async || resp(&nodes[0].resp, &["SET", "missed", "v"]).is_ok_and(|it| it == "+OK");
    eventually("a write succeeds without the third node", missed).await?;
    let stop = Arc::new(AtomicBool::new(false));
    let counters = [&nodes[0], &nodes[1]].map(|node| (node, count(node, &stop)));
    let split = cluster.meridian(&["layout", "split", "--vnodes", "64", "--commit"]);
    stop.store(true, Ordering::Relaxed);
    assert_eq!(split?["unreachable"], json!([nodes[2].name]));
    cluster.meridian(&["dev", "start", &nodes[2].name])?;
    eventually("every node has split", async || {
        let report = rest(&nodes[2], "GET /v1/vnodes", "").unwrap_or_default();
        (1..=5).all(|node| report["nodes"][format!("local-{node}")] == 64)
    })
    .await?;
    cluster.wait_until_whole().await?;
    repeat_writes(&nodes[..1])?;

    for (node, counter) in counters {
        let (done, failed) = counter.await??;
        let total: u64 = resp(&nodes[2].resp, &["GET", &node.name])?.parse()?;
        assert!(done > 0 && (done..=done + failed).contains(&total), "{done} {failed} {total}");
    }
    assert_eq!(resp(&nodes[2].resp, &["GET", "missed"])?, "v");
    for (key, context) in (0..KEYS).map(path).zip(contexts) {
        let get = format!("GET {key}?consistency=ONE\r\nMeridian-Session: {session}");
        assert_eq!(values(&nodes[2], &get)?, "old unseen");
        rest(&nodes[2], &format!("PUT {key}\r\nMeridian-Context: {context}"), "new")?;
        assert_eq!(values(&nodes[0], &format!("GET {key}"))?, "new unseen");
    }
    let swap = format!("PUT {SERIAL}\r\nMeridian-Context: {lock}");
    rest(&nodes[2], &swap, "second")?;
    assert_eq!(http(&nodes[1].rest, &swap, "stale")?.0, 412);
    assert_eq!(values(&nodes[0], &format!("GET {SERIAL}"))?, "second");

    let scanned = finish_scan(&nodes[1], &page)?;
    let keys = BTreeSet::from_iter((0..KEYS).map(|key| Bytes::from(format!("key-{key}"))));
    assert_eq!((scanned.len(), &BTreeSet::from_iter(scanned)), (KEYS, &keys));
    see_changes(&mut running, keys.clone()).await?;
    see_changes(&mut client.watch(watch).await?, keys).await
}
