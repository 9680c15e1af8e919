//! Runs the shared fault cases on one cluster.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use meridian_client::{
    Client, ClientError, ClientOptions, ConsistencyLevel, Effect, Table, Watch, WatchEvent,
    WatchedKeys, WatchedState, Watcher,
};
use meridian_tests::{Cluster, Node, PATIENCE, eventually};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval};

use super::{CASES, Runner, check, data, each, sorted, text, texts};

const TOPOLOGY: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../crates/client/conformance/faults.toml");

struct Application {
    /// In a session, if the case asks for one.
    client: Client,
    /// Never in a session.
    table: Table,
    moves: Arc<Mutex<Vec<String>>>,
    /// Only the last is read.
    watchers: Vec<Watcher>,
    seen: BTreeMap<String, Value>,
}

fn table_of(case: &Value) -> String {
    format!("faults.{}", case["name"].as_str().unwrap())
}

impl Application {
    fn new(case: &Value, addresses: &BTreeMap<&str, String>) -> Result<Self> {
        let given = &case["client"];
        let endpoints = each(&given["endpoints"], |it| addresses[it.as_str().unwrap()].clone());
        let timeout = Duration::from_millis(given["timeout_ms"].as_u64().unwrap_or(600_000));
        let mut builder =
            Client::builder(ClientOptions { timeout, ..ClientOptions::new(endpoints) });
        if let Some(datacenter) = given["datacenter"].as_str() {
            builder = builder.datacenter(datacenter);
        }
        if let Some(failover) = given["failover"].as_array() {
            builder = builder.failover(failover.iter().filter_map(Value::as_str));
        }
        let client =
            if given["discover"] == false { builder.endpoints_only() } else { builder }.build()?;
        let (table, moves) = (client.table(&table_of(case))?, Arc::new(Mutex::new(Vec::new())));
        let reported = Arc::clone(&moves);
        client.on_datacenter_change(move |_, new| reported.lock().unwrap().push(new.to_owned()));
        let client =
            if given["session"] == true { client.session().client().clone() } else { client };
        Ok(Self { client, table, moves, watchers: Vec::new(), seen: BTreeMap::new() })
    }

    async fn take(&mut self, step: &Value, cluster: &Cluster, late: &AtomicBool) -> Result<()> {
        let table = self.client.table(&self.table.name().to_string())?;
        if let Some(arguments) = step["dev"].as_array() {
            let arguments = arguments.iter().filter_map(Value::as_str);
            cluster.meridian(&Vec::from_iter(["dev"].into_iter().chain(arguments)))?;
        } else if let Some(prefix) = step.get("watch") {
            let watch = Watch::new(self.table.name().clone(), WatchedKeys::Prefix(data(prefix)));
            self.watchers.push(self.client.watch(watch).await?);
        } else if let Some(count) = step["watch_keys"].as_u64() {
            for n in 0..count {
                let key = WatchedKeys::Key(format!("k{n}").into());
                self.watchers.push(self.client.watch(Watch::new(table.name().clone(), key)).await?);
            }
        } else if let Some(count) = step["put_keys"].as_u64() {
            for n in 0..count {
                table.put(format!("k{n}"), "v").await?;
            }
        } else if let Some(count) = step["get_keys_at_once"].as_u64() {
            for found in start_reads(&table, count).join_all().await {
                ensure!(found? == ["v"]);
            }
        } else if let Some(bytes) = step["large_value"].as_u64() {
            let value = Bytes::from(vec![b'v'; usize::try_from(bytes)?]);
            table.put("large", value.clone()).await?;
            ensure!(sorted(&table.get("large").await?.values) == [value]);
        } else if let Some(count) = step["while_cancelling"].as_u64() {
            for _ in 0..10 {
                let mut reads = start_reads(&table, count);
                // When the first has ended, most others are on their way.
                let cancel = async move { drop(reads.join_next().await) };
                tokio::join!(self.call(step), cancel).0?;
            }
        } else if step.get("open").is_some() {
            late.store(true, Ordering::Relaxed);
        } else if let Some(wanted) = step["watched"].as_object() {
            let watcher = self.watchers.last_mut().context("no watch is open")?;
            while wanted.iter().any(|(key, value)| self.seen.get(key) != Some(&json!([value]))) {
                if let WatchEvent::Change(change) = watcher.next().await?
                    && let WatchedState::Plain(values) = &change.state
                {
                    self.seen.insert(text(&change.key), texts(&sorted(values)));
                }
            }
        } else if let Some(wanted) = step["moves"].as_array() {
            if let Some(key) = step.get("while_writing") {
                self.write_until(key, wanted.len()).await?;
            }
            let moves = self.moves.lock().unwrap();
            ensure!(*wanted == *moves, "got {moves:?}");
        } else {
            self.call(step).await?;
        }
        Ok(())
    }

    async fn write_until(&self, key: &Value, moves: usize) -> Result<()> {
        let (mut written, mut count, mut is_last) = (Vec::<String>::new(), 0_u64, false);
        while !is_last {
            is_last = self.moves.lock().unwrap().len() >= moves;
            let found = sorted(&self.table.get(data(key)).await?.values);
            ensure!(found == written, "read {found:?} after writing {written:?}");
            count += 1;
            written = vec![count.to_string()];
            self.table.put(data(key), count.to_string()).await?;
        }
        Ok(())
    }

    async fn call(&self, step: &Value) -> Result<()> {
        let level = step["level"].as_str().unwrap_or("LOCAL_QUORUM").parse()?;
        let table = self.client.table(&self.table.name().to_string())?.at(level);
        let mut runner = Runner { client: self.client.clone(), table, context: None, item: None };
        let result = runner.call(&step["call"]).await;
        let Some(effect) = step.get("fails") else { return check(step, result) };
        let error = result.err().context("the call succeeded")?.downcast::<ClientError>()?;
        ensure!((error.effect() == Effect::NotApplied) == (effect == "not_applied"), "got {error}");
        let mentioned = step["mentions"].as_str().unwrap_or_default();
        ensure!(error.to_string().contains(mentioned), "got {error}");
        Ok(())
    }
}

/// Dropping the result cancels the reads.
fn start_reads(table: &Table, count: u64) -> JoinSet<Result<Vec<Bytes>>> {
    let mut reads = JoinSet::<Result<Vec<Bytes>>>::new();
    for n in 0..count {
        let table = table.clone();
        reads.spawn(async move { Ok(sorted(&table.get(format!("k{n}")).await?.values)) });
    }
    reads
}

/// Relays TCP to a node while `is_open`, and returns its own address.
async fn start_relay(node: String, is_open: Arc<AtomicBool>, is_slow: bool) -> Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?.to_string();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            if is_open.load(Ordering::Relaxed) {
                tokio::spawn(relay(client, node.clone(), is_slow));
            }
        }
    });
    Ok(address)
}

/// A slow relay is a line that carries 10,000 of the node's bytes every 20 ms.
async fn relay(mut client: TcpStream, node: String, is_slow: bool) -> std::io::Result<()> {
    let mut node = TcpStream::connect(node).await?;
    client.set_nodelay(true)?;
    node.set_nodelay(true)?;
    let ((mut from_client, mut to_client), (mut from_node, mut to_node)) =
        (client.split(), node.split());
    let (mut piece, mut line) = (vec![0; 10_000], interval(Duration::from_millis(20)));
    line.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let replies = async {
        while let bytes @ 1.. = from_node.read(&mut piece).await? {
            if is_slow {
                line.tick().await;
            }
            to_client.write_all(&piece[..bytes]).await?;
        }
        Ok::<(), std::io::Error>(())
    };
    tokio::select! {
        ended = replies => ended,
        ended = tokio::io::copy(&mut from_client, &mut to_node) => ended.map(drop),
    }
}

async fn check_ready(node: &Node, table: &str) -> Result<()> {
    let (mut rest, mut status) = (TcpStream::connect(&node.rest).await?, [0; 12]);
    rest.write_all(b"GET /health/ready HTTP/1.1\r\nHost: localhost\r\n\r\n").await?;
    rest.read_exact(&mut status).await?;
    ensure!(status.ends_with(b"200"));
    let client = Client::builder(ClientOptions::new([&node.grpc])).endpoints_only().build()?;
    client.table(table)?.at(ConsistencyLevel::All).get("ready").await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_rust_sdk_passes_the_shared_fault_cases() -> Result<()> {
    let cases: Vec<Value> =
        serde_json::from_slice(&std::fs::read(format!("{CASES}/faults.json"))?)?;
    let cluster = Cluster::start_with(TOPOLOGY, &["--proxy-all"]).await?;
    let (mute, closed) = (TcpListener::bind("127.0.0.1:0").await?, TcpSocket::new_v4()?);
    closed.bind("127.0.0.1:0".parse()?)?;
    let nodes = cluster.nodes()?;
    let mut addresses = BTreeMap::from_iter(nodes.iter().map(|it| (&*it.name, it.grpc.clone())));
    addresses.insert("mute", mute.local_addr()?.to_string());
    addresses.insert("closed", closed.local_addr()?.to_string());
    let (us, eu) = (addresses["us-1"].clone(), addresses["eu-1"].clone());
    let late = Arc::new(AtomicBool::new(false));
    addresses.insert("late", start_relay(eu, Arc::clone(&late), false).await?);
    addresses.insert("slow", start_relay(us.clone(), Arc::new(AtomicBool::new(true)), true).await?);
    addresses.insert("strict", us);
    for case in &cases {
        let policy = case["policy"].as_str().unwrap();
        cluster.meridian(&["table", "create", &table_of(case), "--policy", policy])?;
    }
    for case in &cases {
        let table = table_of(case);
        for node in &nodes {
            eventually("a node is ready", async || check_ready(node, &table).await.is_ok()).await?;
        }
        let mut application = Application::new(case, &addresses)?;
        for step in case["steps"].as_array().unwrap() {
            let place = || format!("{table}: {step}");
            let taking = Box::pin(application.take(step, &cluster, &late));
            let result = tokio::time::timeout(PATIENCE, taking).await;
            result.with_context(place)?.with_context(place)?;
        }
    }
    Ok(())
}
