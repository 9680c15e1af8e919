//! Sends the same seeded commands to Meridian and to `redis-server`, and compares every reply.
//! `MERIDIAN_SEEDS=n` runs more seeds.

use std::collections::BTreeSet;
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};

use anyhow::{Result, bail};
use meridian_tests::{Cluster, eventually};

use crate::client::{Client, Value};
use crate::workload::{ALONE, KEYS, SKETCHES, TEMPLATES, TTL_UNIT, Workload};

/// Pipelines per seed.
const STEPS: usize = 600;
/// A run ends after this many differences.
const MAX_DIFFERENCES: usize = 12;

/// On a busy machine a node would shed commands that Redis runs.
pub(crate) const NO_TIMEOUT: &str = "replication.request_timeout_ms=60000";
/// It would also replace a slow leader, which aborts a `WATCH`.
pub(crate) const NO_FAILOVER: &str = "internode.down_after_ms=600000";

/// A `redis-server` that stops when it is dropped.
pub(crate) struct Reference {
    process: Child,
    pub(crate) address: String,
    _folder: tempfile::TempDir,
}

impl Reference {
    /// `None` if the program is not installed.
    pub(crate) async fn start() -> Result<Option<Self>> {
        // Timeouts of blocking commands are noticed this often per second.
        Self::start_with(&["--hz", "200"]).await
    }

    pub(crate) async fn start_with(options: &[&str]) -> Result<Option<Self>> {
        // Holds the port until the server listens. Linux lets both bind it with `SO_REUSEADDR`, and
        // does not hand it out as a free one.
        let reservation = tokio::net::TcpSocket::new_v4()?;
        reservation.set_reuseaddr(true)?;
        reservation.bind(([127, 0, 0, 1], 0).into())?;
        let (address, folder) = (reservation.local_addr()?, tempfile::tempdir()?);
        let spawned = Command::new("redis-server")
            .args(["--bind", "127.0.0.1", "--save", "", "--port", &address.port().to_string()])
            .args(options)
            .current_dir(folder.path())
            .stdout(Stdio::null())
            .spawn();
        let process = match spawned {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            spawned => spawned?,
        };
        let mut server = Self { process, address: address.to_string(), _folder: folder };
        eventually("redis-server listens or has exited", || {
            let is_over = !matches!(server.process.try_wait(), Ok(None));
            std::future::ready(is_over || TcpStream::connect(address).is_ok())
        })
        .await?;
        if let Some(status) = server.process.try_wait()? {
            bail!("redis-server did not start: {status}");
        }
        Ok(Some(server))
    }
}

impl Drop for Reference {
    fn drop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
    }
}

/// Removes what the servers may do differently: our codes in errors, the order of unordered replies, the
/// spelling of scores and the time that has passed.
fn normalized(command: &str, reply: Value, start: i64) -> Value {
    let name = command.split(' ').next().unwrap();
    let units = |seconds: i64| Value::Integer((seconds + TTL_UNIT / 2) / TTL_UNIT);
    match (name, reply) {
        (_, Value::Error(text)) => Value::Error(text.split(" (MER-").next().unwrap().to_owned()),
        ("TTL", Value::Integer(n @ 0..)) => units(n),
        ("PTTL", Value::Integer(n @ 0..)) => units(n / 1_000),
        ("EXPIRETIME", Value::Integer(n @ 0..)) => units(n - start),
        ("PEXPIRETIME", Value::Integer(n @ 0..)) => units(n / 1_000 - start),
        ("SSCAN" | "HSCAN" | "ZSCAN", Value::List(kind, mut parts)) => {
            let page = parts.pop().unwrap();
            let page = if name == "ZSCAN" { scores(page) } else { page };
            parts.push(sorted(page, if name == "SSCAN" { 1 } else { 2 }));
            Value::List(kind, parts)
        }
        ("EVAL", Value::List(kind, items)) => {
            let commands = Vec::from_iter(command.split(" / ").skip(1));
            assert_eq!(items.len(), commands.len(), "{command}: {items:?}");
            let replies = commands.into_iter().zip(items);
            Value::List(kind, replies.map(|(it, reply)| normalized(it, reply, start)).collect())
        }
        ("XINFO", reply) => stream_info(reply),
        ("XPENDING", reply) if command.split(' ').count() > 3 => pending_entries(reply),
        ("HGETALL", reply) => sorted(reply, 2),
        (
            "SMEMBERS" | "SUNION" | "SINTER" | "SDIFF" | "SPOP" | "SRANDMEMBER" | "HKEYS" | "HVALS"
            | "HRANDFIELD" | "ZRANDMEMBER" | "KEYS",
            reply,
        ) => sorted(reply, 1),
        (_, reply) if name.starts_with('Z') || name.starts_with("BZ") => scores(reply),
        (_, reply) => reply,
    }
}

/// Zeroes the idle or delivery time, which is the last item but one of each pending entry.
fn pending_entries(mut reply: Value) -> Value {
    let Value::List(_, entries) = &mut reply else { return reply };
    for entry in entries {
        if let Value::List(_, items) = entry
            && let [.., Value::Integer(time @ 0..), _] = &mut items[..]
        {
            *time = 0;
        }
    }
    reply
}

/// Zeroes times and radix tree sizes, and removes the fields that Redis 7.0 lacks or computes
/// differently from 7.2. `boundaries.txt` checks those.
fn stream_info(reply: Value) -> Value {
    let Value::List(kind, items) = reply else { return reply };
    let mut kept = Vec::new();
    for item in items {
        match (kept.last().and_then(Value::text), item) {
            (Some("inactive" | "active-time" | "entries-read" | "lag"), _) => drop(kept.pop()),
            (
                Some("idle" | "seen-time" | "radix-tree-keys" | "radix-tree-nodes"),
                Value::Integer(0..),
            ) => kept.push(Value::Integer(0)),
            (Some("pending"), item) => kept.push(pending_entries(item)),
            (_, item) => kept.push(stream_info(item)),
        }
    }
    Value::List(kind, kept)
}

fn sorted(reply: Value, width: usize) -> Value {
    let Value::List(kind, items) = reply else { return reply };
    let mut groups: Vec<_> = items.chunks(width).collect();
    groups.sort();
    Value::List(kind, groups.concat())
}

fn scores(reply: Value) -> Value {
    let spelled = |text: &str| text.parse::<f64>().ok().map(|score| (score + 0.0).to_string());
    match reply {
        Value::List(kind, items) => Value::List(kind, items.into_iter().map(scores).collect()),
        Value::Bulk(text) => Value::Bulk(spelled(&text).unwrap_or(text)),
        Value::Line(line) => match line.strip_prefix(',').and_then(spelled) {
            Some(score) => Value::Line(format!(",{score}")),
            None => Value::Line(line),
        },
        other => other,
    }
}

/// Each command of a pipeline with its normalized reply. Queued commands appear a second time.
fn replies(client: &mut Client, pipeline: &str, start: i64) -> Vec<(String, Value)> {
    let (mut all, mut queued) = (Vec::new(), Vec::new());
    for (command, reply) in pipeline.split(';').zip(client.pipeline(pipeline)) {
        match reply {
            Value::List(_, items) if command == "EXEC" => {
                assert_eq!(items.len(), queued.len(), "{pipeline}: {items:?}");
                all.extend(queued.drain(..).zip(items));
                continue;
            }
            Value::Line(ref line) if line == "+QUEUED" => queued.push(command),
            _ => {}
        }
        all.push((command, reply));
    }
    all.into_iter().map(|(it, reply)| (it.to_owned(), normalized(it, reply, start))).collect()
}

/// Commands that show everything about the keys that a pipeline names.
fn inspection(redis: &mut Client, pipeline: &str) -> String {
    let mut commands = vec!["PING".to_owned()];
    for key in KEYS.iter().filter(|key| pipeline.split([' ', ';']).any(|word| word == **key)) {
        let read = match redis.tell(&format!("TYPE {key}")) {
            Value::Line(kind) if kind == "+set" => format!("SMEMBERS {key};SCARD {key}"),
            Value::Line(kind) if kind == "+hash" => format!("HGETALL {key};HLEN {key}"),
            Value::Line(kind) if kind == "+zset" => format!("ZRANGE {key} 0 -1 WITHSCORES"),
            Value::Line(kind) if kind == "+list" => format!("LRANGE {key} 0 -1;LLEN {key}"),
            Value::Line(kind) if kind == "+stream" => format!("XINFO STREAM {key} FULL COUNT 0"),
            _ => format!("GET {key}"),
        };
        commands.push(format!("{read};TTL {key}"));
    }
    commands.join(";")
}

/// Also inspects database 1 if the pipeline may have written to it.
fn full_inspection(redis: &mut Client, pipeline: &str) -> String {
    let first = inspection(redis, pipeline);
    if !pipeline.split([' ', ';']).any(|word| word == "MOVE" || word == "DB") {
        return first;
    }
    redis.tell("SELECT 1");
    let second = inspection(redis, pipeline);
    redis.tell("SELECT 0");
    format!("{first};SELECT 1;{second};SELECT 0")
}

/// Runs a pipeline on both servers, and describes the first replies that differ.
pub(crate) fn difference(
    ours: &mut Client,
    redis: &mut Client,
    pipeline: &str,
    start: i64,
) -> Option<String> {
    let (got, wanted) = (replies(ours, pipeline, start), replies(redis, pipeline, start));
    let (got, wanted) = got.into_iter().zip(wanted).find(|(got, wanted)| got != wanted)?;
    Some(format!("`{}` gave {:?} instead of {:?}", got.0, got.1, wanted.1))
}

/// Runs one seed. Consecutive pipelines go to different nodes. Two seeds in six favour streams.
fn differences(cluster: &Cluster, reference: &Reference, seed: u64) -> Vec<String> {
    let (mut nodes, mut redis) = (Client::of_each(cluster), Client::connect(&reference.address));
    for client in nodes.iter_mut().chain([&mut redis]) {
        client.tell(if seed.is_multiple_of(2) { "HELLO 2" } else { "HELLO 3" });
    }
    let start = redis.tell("TIME").items()[0].number();
    let delete = format!("DEL {} {} {{t}}lex", KEYS.join(" "), SKETCHES.join(" "));
    let reset = format!("SELECT 1;{delete};SELECT 0;{delete}");
    let workload = if seed % 6 < 4 { Workload::new } else { Workload::of_streams };
    let (mut workload, mut found, mut history) = (workload(seed, start), vec![], vec![]);
    for step in 0..STEPS {
        let count = nodes.len();
        let ours = &mut nodes[step % count];
        if history.is_empty() {
            ours.tell(&reset);
            redis.tell(&reset);
        }
        let pipeline = workload.next();
        let differs = difference(ours, &mut redis, &pipeline, start).or_else(|| {
            let inspection = full_inspection(&mut redis, &pipeline);
            difference(ours, &mut redis, &inspection, start)
        });
        history.push(pipeline);
        if let Some(differs) = differs {
            let recent = history[history.len().saturating_sub(4)..].join("\n    ");
            found
                .push(format!("seed {seed}, step {step}: {differs}, in the last of\n    {recent}"));
            history.clear();
        }
    }
    found
}

async fn compare(shape: &'static str, first_seed: u64) -> Result<()> {
    let Some(reference) = Reference::start().await? else {
        return meridian_tests::skip(
            &format!("replies on {shape}"),
            "redis-server is not installed",
        );
    };
    let cluster = Cluster::start_with(shape, &[NO_TIMEOUT, NO_FAILOVER]).await?;
    let seeds = std::env::var_os("MERIDIAN_SEEDS").and_then(|it| it.to_str()?.parse().ok());
    // The two shapes start at different offsets, so every sample has both dialects and both workloads.
    let seeds = match seeds {
        Some(count) => Vec::from_iter((first_seed..).take(count)),
        None => meridian_sample::one_in(3, first_seed..first_seed + 6),
    };
    let found = seeds.into_iter().flat_map(|seed| differences(&cluster, &reference, seed));
    let found: Vec<_> = found.take(MAX_DIFFERENCES).collect();
    assert!(found.is_empty(), "{}", found.join("\n"));
    the_workload_has_every_data_command(&mut Client::of_each(&cluster)[0]);
    Ok(())
}

fn the_workload_has_every_data_command(client: &mut Client) {
    let templates = TEMPLATES.into_iter().flatten().chain([&ALONE]);
    let templates = templates.flat_map(|it| it.split(';'));
    let mut covered: BTreeSet<_> =
        templates.flat_map(|it| it.split(' ').next().unwrap().split('|')).collect();
    // Their replies are specific to a server.
    covered.extend(["OBJECT", "RANDOMKEY", "SCAN", "WAIT", "WAITAOF"]);
    for group in "string bitmap set hash sortedset list hyperloglog stream generic".split(' ') {
        let names = client.tell(&format!("COMMAND LIST FILTERBY ACLCAT {group}"));
        assert!(!names.items().is_empty(), "{group}");
        for name in names.items().iter().map(|name| name.text().unwrap().to_uppercase()) {
            let is_extension = name.starts_with("MERIDIAN.");
            assert!(is_extension || covered.contains(name.as_str()), "no template has {name}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_node_answers_as_redis_does() -> Result<()> {
    compare("one-node", 0).await
}

#[tokio::test(flavor = "multi_thread")]
async fn three_nodes_answer_as_redis_does() -> Result<()> {
    compare("three-node", 1_000).await
}
