//! Stored state that no single write produces: receipts, discarded writes, long histories with their
//! renewals, and a backup's amendments. Everything is in the keyspace `rf3`.

use std::ops::Range;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::items::redis;
use super::{Servers, rest, values};
use crate::{Node, eventually};

const RETRIED: &str = "/v1/kv/rf3/siblings/retried?consistency=ALL";
const FOLDED: &str = "/v1/kv/rf3/union/provisional";

/// The writes to the folded key that a concurrent put replaces, and those that it has not seen.
const REPLACED: Range<u32> = 1..6;
const KEPT: Range<u32> = 6..140;
const DEADLINE_MS: u64 = 4_102_444_800_000;

/// Enough fields that a backup saves the changes of a hash instead of the whole key.
const FIELDS: usize = 2_000;

/// Stops the first two nodes, so that only the third takes the next writes.
async fn isolate_third(servers: &mut Servers) -> Result<()> {
    servers.stop(0).await?;
    servers.stop(1).await
}

/// Stops the third node and then starts the others, so that they miss its writes.
async fn switch_sides(servers: &mut Servers, binary: &Path) -> Result<()> {
    servers.stop(2).await?;
    servers.start_node(0, binary)?;
    servers.start_node(1, binary)?;
    let probe = "PUT /v1/kv/redis/db0/probe?consistency=QUORUM";
    eventually("two nodes serve", async || rest(&servers.nodes[0], probe, "a").is_ok()).await
}

/// Sends a put and an increment, each with the same write id on every call.
fn write_with_ids(node: &Node) -> Result<()> {
    let id = "Idempotency-Key: 01941f29-7c00-7000-8000-00000000000";
    rest(node, &format!("PUT {RETRIED}\r\n{id}1"), "deleted later")?;
    let increment = format!("POST /v1/counters/rf3/typed/retried?consistency=QUORUM\r\n{id}2");
    rest(node, &increment, r#"{"increment":5}"#).map(drop)
}

/// Writes with ids, and then changes both keys, so that only the receipts remember those writes.
///
/// # Errors
/// A request fails.
pub fn store_receipts(node: &Node) -> Result<()> {
    write_with_ids(node)?;
    rest(node, &format!("DELETE {RETRIED}"), "")?;
    redis(node, "rf3.typed", "retried", "ALL", "INCR K").map(drop)
}

/// Retries the writes of [`store_receipts`].
///
/// # Errors
/// A retry is applied again.
pub fn check_receipts(node: &Node) -> Result<()> {
    write_with_ids(node)?;
    let found = [
        values(node, &format!("GET {RETRIED}"))?,
        redis(node, "rf3.typed", "retried", "ALL", "GET K")?,
    ];
    ensure!(found == ["", "6"], "a retry was applied again: {found:?}");
    Ok(())
}

/// Makes an `lww` table discard the earlier of two concurrent writes. It restarts all nodes.
///
/// # Errors
/// A request fails, or the write is never listed.
pub async fn discard_a_write(servers: &mut Servers, binary: &Path) -> Result<()> {
    servers.run(binary, "table create rf3.discarding --policy lww --set keep_discarded=30d")?;
    let put = "PUT /v1/kv/rf3/discarding/key?consistency=ONE";
    isolate_third(servers).await?;
    rest(&servers.nodes[2], put, "loser")?;
    switch_sides(servers, binary).await?;
    rest(&servers.nodes[0], put, "winner")?;
    servers.start(binary).await?;
    eventually("the write is discarded", async || check_discarded(&servers.nodes[0]).is_ok()).await
}

/// Lists the conflict of [`discard_a_write`].
///
/// # Errors
/// The discarded write is missing, or has lost its origin.
pub fn check_discarded(node: &Node) -> Result<()> {
    let request = r#"{"table": "rf3.discarding", "consistency": "ALL"}"#;
    let listed = rest(node, "POST /v1/conflicts/list", request)?;
    let loser = &listed["conflicts"][0]["versions"][1];
    ensure!(loser["value_base64"] == "bG9zZXI=" && loser["node"] == "local-3", "{listed}");
    Ok(())
}

/// Reads a key with at least 8 writes, given as `KEYSPACE/TABLE/KEY`, until every replica has folded it.
///
/// # Errors
/// A replica keeps the writes.
pub async fn wait_for_fold(node: &Node, key: &str) -> Result<()> {
    eventually("every replica has the folded value", async || {
        let stored = rest(node, &format!("GET /v1/kv/{key}?consistency=ALL"), "")
            .and_then(|_| rest(node, &format!("GET /v1/replicas/{key}"), ""))
            .unwrap_or_default();
        let is_folded = |it: &Value| it["values"].as_array().is_some_and(|it| it.len() < 8);
        stored["replicas"].as_array().is_some_and(|replicas| replicas.iter().all(is_folded))
    })
    .await
}

/// Gives the first two nodes a long history with a renewal, and the third a put that replaces some of
/// those writes. All nodes stop before the two sides meet. `d98e8a6d` stored the history as a
/// provisional fold.
///
/// # Errors
/// A request fails.
pub async fn diverge_and_stop(servers: &mut Servers, binary: &Path) -> Result<()> {
    let node = &servers.nodes[0].clone();
    let add = |mut numbers: Range<u32>, level: &str| {
        let put = format!("PUT {FOLDED}?consistency={level}");
        numbers.try_for_each(|number| rest(node, &put, &format!("[{number}]")).map(drop))
    };
    add(REPLACED, "ALL")?;
    let read = rest(node, &format!("GET {FOLDED}"), "")?;
    let context = read["context"].as_str().context("no context")?;
    isolate_third(servers).await?;
    let replace = format!("PUT {FOLDED}?consistency=ONE&expires={DEADLINE_MS}");
    rest(&servers.nodes[2], &format!("{replace}\r\nMeridian-Context: {context}"), "[0]")?;
    switch_sides(servers, binary).await?;
    add(KEPT, "QUORUM")?;
    let touch = json!({"key": "provisional", "expires": DEADLINE_MS});
    rest(node, "POST /v1/kv/rf3/union:touch", &touch.to_string())?;
    servers.stop(0).await?;
    servers.stop(1).await
}

/// Reads the key of [`diverge_and_stop`] from both sides.
///
/// # Errors
/// The key keeps the replaced writes, or has lost its renewal.
pub fn check_diverged(node: &Node) -> Result<()> {
    let read = rest(node, &format!("GET {FOLDED}?consistency=ALL"), "")?;
    let wanted = Value::from_iter([0].into_iter().chain(KEPT)).to_string();
    let found = &read["values"][0];
    ensure!(found["value"] == wanted && found["expires"] == DEADLINE_MS, "{read}");
    Ok(())
}

/// Writes two large hashes, before a full backup.
///
/// # Errors
/// A command fails.
pub fn write_large_keys(node: &Node) -> Result<()> {
    let fields = Vec::from_iter((0..FIELDS).map(|n| format!("{n} {n:040}"))).join(" ");
    let commands =
        format!("HSET amended {fields}; HSET renewed {fields}; EXPIREAT renewed 4000000000");
    redis(node, "rf3.typed", "", "ALL", &commands).map(drop)
}

/// Changes some fields of one hash and only the TTL of the other, before an incremental backup.
///
/// # Errors
/// A command fails.
pub fn amend_large_keys(node: &Node) -> Result<()> {
    let commands = format!("HSET amended 1 new; HDEL amended 2; PEXPIREAT renewed {DEADLINE_MS}");
    redis(node, "rf3.typed", "", "ALL", &commands).map(drop)
}

/// Reads the copies of those hashes in `keyspace`.
///
/// # Errors
/// A change or an unchanged field is missing.
pub fn check_large_keys(node: &Node, keyspace: &str) -> Result<()> {
    let commands = "HGET amended 1; HLEN amended; HLEN renewed; PEXPIRETIME renewed";
    let found = redis(node, &format!("{keyspace}.typed"), "", "ALL", commands)?;
    ensure!(
        found == format!("new :{} :{FIELDS} :{DEADLINE_MS}", FIELDS - 1),
        "{keyspace}: {found}"
    );
    Ok(())
}
