//! What a node stores about another datacenter: the session positions that it has reached, and
//! while that one is down, an import that the catalog cannot record and contexts that keep growing.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep_until};

use super::items::register_functions;
use super::{Servers, rest, values};
use crate::sockets::{Resp, http};
use crate::{Node, eventually};

/// The settings for [`populate_and_stop`]. Hints for the chained writes would make the archive large.
pub const SETTINGS: &str = "replication.hint_window_s = 0\nverification.interval_s = 10";

const EAST: usize = 0;
const WEST: usize = 1;

/// So many keys that the session's token has a position in place of their vnodes' dots.
const SESSION_KEYS: usize = 300;

/// Far more writes than a context token needs to become too long.
const MAX_CHAINED_WRITES: usize = 20_000;

/// Fills the two nodes of [`super::Topology::TwoDatacenters`] and stops them. Returns the token of a
/// session in `west` that `east` has reached, a later one that it has not, and two context tokens.
///
/// # Errors
/// A request fails.
pub async fn populate_and_stop(servers: &mut Servers, binary: &Path) -> Result<Value> {
    let (east, west) = (&servers.nodes[EAST].clone(), &servers.nodes[WEST].clone());
    register_functions(binary, east)?;
    servers.run(binary, "table create app.imported --policy merge:names")?;
    rest(east, "PUT /v1/kv/app/imported/key?consistency=ALL", r#"["a"]"#)?;
    servers.run(binary, "export app.imported export.jsonl")?;
    servers.run(binary, "table create app.chained --policy siblings")?;
    write_with_id(east)?;
    rest(east, "PUT /v1/kv/redis/db0/retried?consistency=ALL", "newer")?;

    let reached = write_in_session(west, SESSION_KEYS, "ON").await?;
    servers.run(binary, "lag wait --to east")?;
    wait_until_verified(east).await?;
    // A node saves the state of verification on a timer that a client cannot observe.
    sleep_until(Instant::now() + Duration::from_secs(6)).await;
    servers.stop(WEST).await?;
    wait_until_served(east, &reached).await?;
    servers.stop(EAST).await?;
    servers.start_node(WEST, binary)?;
    let unreached = write_in_session(west, 1, &format!("TOKEN {reached}")).await?;
    servers.stop(WEST).await?;

    let mut saved = json!({"reached": reached, "unreached": unreached});
    check_without_west(servers, binary, &saved).await?;
    servers.run(binary, "import export.jsonl --table app.imported --consistency local-quorum")?;
    ensure!(!is_import_recorded(east), "the import was recorded without a majority");
    // A packed token starts with the byte `f2`. One with a prerequisite replaces a very long one.
    saved["contexts"] = json!({
        "packed": chain_writes(east, "packed", |_, token| token.starts_with('8'))?,
        "short": chain_writes(east, "short", |before, token| before.len() > token.len() + 1_000)?,
    });
    servers.stop(EAST).await?;
    Ok(saved)
}

/// Two clients overwrite their own values of a key, until `is_last` accepts the first one's previous
/// token and its new one. Returns that client's token after one more write.
fn chain_writes(node: &Node, key: &str, is_last: fn(&str, &str) -> bool) -> Result<String> {
    let (mut before, mut other) = (String::new(), String::new());
    for round in 0..MAX_CHAINED_WRITES {
        // Irregular gaps pack badly, so the token grows faster.
        for _ in 0..=round.count_ones() % 3 {
            other = put_chained(node, key, &other, "unseen")?;
        }
        let token = put_chained(node, key, &before, "seen")?;
        if is_last(&before, &token) {
            return put_chained(node, key, &token, "seen");
        }
        before = token;
    }
    bail!("the token of `{key}` is still {before}")
}

fn put_chained(node: &Node, key: &str, context: &str, value: &str) -> Result<String> {
    let mut request = format!("PUT /v1/kv/app/chained/{key}?consistency=LOCAL_QUORUM");
    if !context.is_empty() {
        request = format!("{request}\r\nMeridian-Context: {context}");
    }
    let (_, head, body) = http(&node.rest, &request, value)?;
    let token = head.lines().find_map(|line| line.strip_prefix("meridian-context: "));
    Ok(token.with_context(|| format!("{head}\n{body}"))?.to_owned())
}

fn write_with_id(node: &Node) -> Result<()> {
    let id = "Idempotency-Key: 01941f29-7c00-7000-8000-000000000001";
    rest(node, &format!("PUT /v1/kv/redis/db0/retried?consistency=QUORUM\r\n{id}"), "older")
        .map(drop)
}

/// At the default interval a round takes a day, so a restarted node must remember the last one.
async fn wait_until_verified(node: &Node) -> Result<()> {
    let is_verified =
        async || rest(node, "GET /v1/cluster", "").is_ok_and(|it| it["verified_ms"].is_u64());
    eventually("a round of verification has ended", is_verified).await
}

fn is_import_recorded(node: &Node) -> bool {
    let settings = rest(node, "POST /v1/table-settings", r#"{"table": "app.imported"}"#);
    settings.is_ok_and(|it| it["settings"]["imported_ms"].is_string())
}

/// Writes some keys after the command `SESSION {start}`, and returns the session's token.
async fn write_in_session(node: &Node, keys: usize, start: &str) -> Result<String> {
    let probe = "PUT /v1/kv/redis/db0/probe?consistency=LOCAL_QUORUM";
    eventually("the node serves", async || rest(node, probe, "a").is_ok()).await?;
    let mut session = Resp::connect(&node.resp)?;
    let setup = ["CONSISTENCY LOCAL_QUORUM".to_owned(), format!("SESSION {start}")];
    for command in setup.into_iter().chain((0..keys).map(|key| format!("SET {key} written"))) {
        let reply = session.tell(&Vec::from_iter(command.split(' ')))?;
        ensure!(reply == "+OK", "{command}: {reply}");
    }
    session.tell(&["SESSION", "TOKEN"])
}

fn read_in_session(node: &Node, token: &str) -> Result<String> {
    let get = "GET /v1/kv/redis/db0/1?consistency=LOCAL_QUORUM&timeout=2s";
    values(node, &format!("{get}\r\nMeridian-Session: {token}"))
}

async fn wait_until_served(node: &Node, token: &str) -> Result<()> {
    let is_served = async || read_in_session(node, token).is_ok_and(|found| found == "written");
    let waited = eventually("the session is served", is_served).await;
    waited.with_context(|| format!("{:?}", read_in_session(node, token)))
}

/// Starts only `east`, which serves the session as far as it had reached it.
async fn check_without_west(servers: &mut Servers, binary: &Path, saved: &Value) -> Result<()> {
    servers.start_node(EAST, binary)?;
    let (east, token) = (&servers.nodes[EAST], |name| saved[name].as_str().context(name));
    wait_until_served(east, token("reached")?).await?;
    let read = read_in_session(east, token("unreached")?);
    ensure!(read.is_err(), "east serves a session whose writes it lacks");
    Ok(())
}

/// Starts the nodes of [`populate_and_stop`] one after the other.
///
/// # Errors
/// A node has lost a position, the import, a receipt or the time of its verification, or a context has
/// another meaning.
pub async fn start_and_check(servers: &mut Servers, binary: &Path, saved: &Value) -> Result<()> {
    check_without_west(servers, binary, saved).await?;
    servers.start(binary).await?;
    let west = &servers.nodes[WEST];
    eventually("the catalog records the import", async || is_import_recorded(west)).await?;
    wait_until_verified(west).await?;
    write_with_id(west)?;
    let found = values(west, "GET /v1/kv/redis/db0/retried?consistency=ALL")?;
    ensure!(found == "newer", "a retry in another datacenter was applied again");
    for (key, token) in saved["contexts"].as_object().context("no contexts")? {
        put_chained(&servers.nodes[EAST], key, token.as_str().context("no token")?, "new")?;
        let found = values(west, &format!("GET /v1/kv/app/chained/{key}?consistency=ALL"))?;
        ensure!(found == "new unseen", "after a write with the {key} context: {found}");
    }
    Ok(())
}
