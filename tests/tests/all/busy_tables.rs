//! Many busy tables share tiny memtables, while tables are dropped and nodes are killed. Every
//! replica must keep every acknowledged write.

use std::sync::OnceLock;

use anyhow::{Context, Result, ensure};
use meridian_tests::release::metric;
use meridian_tests::sockets::Resp;
use meridian_tests::{Cluster, Node, eventually};
use tokio::runtime::Handle;
use tokio::task::block_in_place;

use crate::process_kills::{kill_and_restart, pids};

/// Together the tables reach this limit long before one of them reaches its own.
const SETTINGS: &[&str] =
    &["storage.memtables_mb=4", "storage.memtable_mb=4", "replication.request_timeout_ms=30000"];

/// It gets the large batches, and so usually has the memtable that is flushed to free memory.
const SETS: &str = "app.sets";
const OTHER_TABLES: usize = 20;
const ROUNDS: usize = 2;
/// The sets that each node's client writes in each round.
const WRITES: usize = 5;
/// A large batch takes long enough to insert that a flush can overtake it.
const MEMBERS: usize = 10_000;

fn other_table(number: usize) -> String {
    format!("app.t{}", number % OTHER_TABLES)
}

/// Repeats a command until it is served, and returns its reply.
async fn run(node: &Node, level: &str, table: &str, command: &[&str]) -> Result<Vec<String>> {
    let reply = OnceLock::new();
    let attempt = || -> Result<Vec<String>> {
        let mut connection = Resp::connect(&node.resp)?;
        ensure!(connection.tell(&["CONSISTENCY", level])? == "+OK");
        ensure!(connection.tell(&["SELECT", table])? == "+OK");
        let reply = connection.list(command)?;
        ensure!(reply.first().is_none_or(|line| !line.starts_with('-')));
        Ok(reply)
    };
    let is_served = async || attempt().is_ok_and(|it| reply.set(it).is_ok());
    eventually(&format!("{} serves {} in {table}", node.name, command[0]), is_served).await?;
    reply.into_inner().context("a reply")
}

/// Writes sets, and large values to other tables in between. Returns the keys of the sets.
async fn write(node: &Node, round: usize) -> Result<Vec<String>> {
    let members = Vec::from_iter((0..MEMBERS).map(|n| format!("member-{n}")));
    let keys = Vec::from_iter((0..WRITES).map(|n| format!("{}-{round}-{n}", node.name)));
    for (n, key) in keys.iter().enumerate() {
        let command = ["SADD", key].into_iter().chain(members.iter().map(String::as_str));
        run(node, "ALL", SETS, &Vec::from_iter(command)).await?;
        for table in (4 * n..4 * (n + 1)).map(other_table) {
            run(node, "ALL", &table, &["SET", key, &"x".repeat(20_000)]).await?;
        }
    }
    Ok(keys)
}

async fn drop_tables(cluster: &Cluster, node: &Node, round: usize) -> Result<()> {
    for name in (0..2).map(|n| format!("app.gone{round}{n}")) {
        cluster.meridian(&["table", "create", &name, "--policy", "typed"])?;
        run(node, "ONE", &name, &["SET", "key", &"x".repeat(500_000)]).await?;
        cluster.meridian(&["table", "drop", &name, "--yes"])?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn every_replica_keeps_every_acknowledged_write() -> Result<()> {
    let cluster = Cluster::start_with("three-node", SETTINGS).await?;
    let (nodes, mut keys, runtime) = (cluster.nodes()?, Vec::new(), &Handle::current());
    for table in (0..OTHER_TABLES).map(other_table).chain([SETS.to_owned()]) {
        cluster.meridian(&["table", "create", &table, "--policy", "typed"])?;
    }
    for round in 0..ROUNDS {
        if round > 0 {
            kill_and_restart(&cluster, &nodes, pids(&cluster)?).await?;
        }
        std::thread::scope(|scope| -> Result<()> {
            let writer = |node| scope.spawn(move || runtime.block_on(write(node, round)));
            let writers = Vec::from_iter(nodes.iter().map(writer));
            block_in_place(|| runtime.block_on(drop_tables(&cluster, &nodes[0], round)))?;
            for writer in writers {
                keys.extend(writer.join().unwrap()?);
            }
            Ok(())
        })?;
    }
    // A read at ONE asks the node's own replica, so no quorum hides its loss.
    for node in &nodes {
        for key in &keys {
            let members = run(node, "ONE", SETS, &["SMEMBERS", key]).await?;
            assert_eq!(members.len(), MEMBERS, "{key} on {}", node.name);
        }
    }
    // The command fails if a row differs, and while a restarted replica cannot be compared yet.
    let verify = ["repair", "verify", "--dry-run", "--keyspace", "app"];
    eventually("all replicas are equal", async || cluster.meridian(&verify).is_ok()).await?;
    for node in &nodes {
        let restored = metric(node, r#"meridian_contradictions_total{outcome="mended"}"#);
        assert_eq!(restored, Some(0), "verification has repaired a loss on {}", node.name);
    }
    Ok(())
}
