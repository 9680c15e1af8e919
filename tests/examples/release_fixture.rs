//! Generates a release's archives: `release_fixture BINARY DIRECTORY [ARCHIVE...]`.
//! `tests/release/README.md` describes the contents.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use meridian_tests::release::items::{
    Item, Target, create_schema, extend_schema, redis, register_functions,
};
use meridian_tests::release::{
    FIXTURE_TIME, FakeClock, PENDING_KEYS, PIECE_VALUE_BYTES, Release, Servers, Topology, aged,
    formats, metric, regions, rest, tokens,
};
use meridian_tests::sockets::{Resp, resp};
use meridian_tests::{Node, eventually};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep_until};

const ITEMS: &[Item] = Release::LATEST.items();

const ARCHIVES: [&str; 7] = ["data", "stopped", "restored", "users", "backup", "aged", "regions"];

#[tokio::main]
async fn main() -> Result<()> {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    let [binary, output, chosen @ ..] = &arguments[..] else {
        bail!("usage: release_fixture BINARY DIRECTORY [ARCHIVE...]")
    };
    let chosen = Vec::from_iter(chosen.iter().map(String::as_str));
    for archive in if chosen.is_empty() { &ARCHIVES } else { &chosen[..] } {
        let output = Path::new(output).join(format!("{archive}.tar.gz"));
        generate(archive, Path::new(binary), &output).await.context(archive.to_string())?;
    }
    Ok(())
}

async fn generate(archive: &str, binary: &Path, output: &Path) -> Result<()> {
    let (topology, settings) = match archive {
        // `interrupt_batches` pauses a node that must not be marked down.
        "data" => (Topology::ThreeNodes, "internode.down_after_ms = 30000"),
        "stopped" => (Topology::ThreeNodes, aged::SETTINGS),
        "aged" => (Topology::OneNode, aged::SETTINGS),
        "regions" => (Topology::TwoDatacenters, regions::SETTINGS),
        _ => (Topology::ThreeNodes, ""),
    };
    let clock = FakeClock::starting_at(FIXTURE_TIME).context("faketime is not installed")?;
    let servers = &mut Servers::with_topology(topology, settings, Some(clock))?;
    servers.start(binary).await?;
    let (saved, files): (_, &[&str]) = match archive {
        "data" => (populate(servers, binary).await, &["data", "before-hints"]),
        "stopped" => (split_and_stop(servers, binary).await, &["data"]),
        "restored" => (restore_into_a_replacement(servers, binary).await, &["data", "backup"]),
        // Users have their own cluster, because they make every request need a login.
        "users" => (create_users(servers, binary), &["data"]),
        "backup" => (
            back_up_and_export(servers, binary).await,
            &["backup", "export", "followed", "encrypted", "backup.key"],
        ),
        "aged" => (age_and_stop(servers, binary).await, &["data"]),
        "regions" => (regions::populate_and_stop(servers, binary).await, &["data"]),
        _ => bail!("the archives are {ARCHIVES:?}"),
    };
    servers.kill();
    pack(servers, &saved.with_context(|| servers.logs())?, files, output)
}

async fn age_and_stop(servers: &mut Servers, binary: &Path) -> Result<Value> {
    let saved = aged::populate(servers, binary).await?;
    servers.stop_all().await?;
    let catalog = std::fs::read(servers.folder().join("data/local-1/data/CATALOG"))?;
    ensure!(String::from_utf8_lossy(&catalog).contains("table_horizon"), "no drop is forgotten");
    Ok(saved)
}

async fn create_rf3(servers: &Servers, binary: &Path) -> Result<()> {
    register_functions(binary, &servers.nodes[0])?;
    create_schema(&servers.nodes, "rf3", 3).await?;
    servers.run(binary, "keyspace residency rf3 --in local")?;
    extend_schema(&servers.nodes, "rf3").await
}

fn pack(servers: &Servers, saved: &Value, folders: &[&str], output: &Path) -> Result<()> {
    std::fs::write(servers.folder().join("saved.json"), format!("{saved:#}\n"))?;
    let status = Command::new("tar")
        .args(["--sort=name", "--owner=0", "--group=0", "--numeric-owner"])
        .args([&format!("--mtime=@{FIXTURE_TIME}"), "-czf"])
        .args([output, Path::new("-C"), servers.folder()])
        .args(folders)
        .arg("saved.json")
        .status()?;
    ensure!(status.success(), "tar failed");
    Ok(())
}

/// Returns the credentials, including those that have ended.
fn create_users(servers: &mut Servers, binary: &Path) -> Result<Value> {
    let admin = servers.run(binary, "user create admin --role admin:*")?;
    let password = admin["password"].as_str().context("no password")?;
    let token =
        servers.run(binary, &format!("token create admin --user admin --password={password}"))?;
    servers.token = token["token"].as_str().map(Into::into);
    let run = |words: &str| servers.run(binary, words);
    // After so many revocations, the directory gives its later changes dots.
    let roles = Vec::from_iter((0..256).map(|n| format!("read:k{n}"))).join(" ");
    run("user create former")?;
    for change in ["grant", "revoke", "grant", "revoke"] {
        run(&format!("user {change} former {roles}"))?;
    }
    let reader = run("user create reader --role read:redis.db0,write:redis")?;
    run("user revoke reader write:redis")?;
    run("user limit reader --requests-per-second 1000 --bytes-per-second 2000000")?;
    let revoked = run("token create reader")?;
    run(&format!("token revoke {}", revoked["id"].as_str().context("no token id")?))?;
    let dropped = run("user create dropped --role read:redis")?;
    run("user drop dropped")?;
    let login = format!("Authorization: Bearer {}", servers.token.as_deref().context("no token")?);
    let export = rest(&servers.nodes[0], &format!("POST /v1/users/export\r\n{login}"), "{}")?;
    let directory = export["directory"].as_str().context("no directory")?;
    ensure!(directory.starts_with(r#"{"version":3,"#), "the directory has no dots: {directory}");
    Ok(json!({
        "token": servers.token,
        "limits": run("user limits")?,
        "reader_password": reader["password"],
        "revoked_token": revoked["token"],
        "dropped_password": dropped["password"],
    }))
}

async fn back_up_and_export(servers: &mut Servers, binary: &Path) -> Result<Value> {
    let node = &servers.nodes[0].clone();
    create_rf3(servers, binary).await?;
    let target = Target { node, keyspace: "rf3", prefix: "saved" };
    for item in ITEMS {
        item.prepare(target).await?;
    }
    formats::write_large_keys(node)?;
    // The later backups are incremental.
    servers.run(binary, "backup create backup")?;
    servers.run(binary, "backup keygen backup.key")?;
    let mut followers = Vec::new();
    for location in ["followed", "encrypted --key-file backup.key"] {
        let words = format!("backup follow {location} --keyspace rf3");
        followers.push(servers.command(binary, &words)?.spawn()?);
    }
    let before_delete = write_recovery_points(servers, binary, target).await;
    for mut follower in followers {
        // A killed follower would leave its lock.
        Command::new("sh").args(["-c", &format!("kill -INT {}", follower.id())]).status()?;
        follower.wait()?;
    }
    let before_delete = before_delete?;
    std::fs::create_dir(servers.folder().join("export"))?;
    let mut options = json!({});
    let listed = rest(node, "GET /v1/tables", "")?;
    let tables = listed["tables"].as_array().context("no tables")?;
    for (table, suffix) in tables.iter().zip(["", ".gz", ".zst"].iter().cycle()) {
        let Some(name) = table["name"].as_str().filter(|it| it.starts_with("rf3.")) else {
            continue;
        };
        servers
            .run(binary, &format!("export {name} export/{name}.jsonl{suffix} --replicas all"))?;
        options[name] = table["options"].clone();
    }
    let mut saved = create_users(servers, binary)?;
    servers.run(binary, "backup create backup")?;
    saved["options"] = options;
    saved["before_delete"] = before_delete.into();
    Ok(saved)
}

/// Replaces the cluster by a stopped one that has restored its backup, with a discarded write.
async fn restore_into_a_replacement(servers: &mut Servers, binary: &Path) -> Result<Value> {
    let mut replacement = Servers::configure("", None)?;
    formats::discard_a_write(servers, binary).await?;
    servers.run(binary, &format!("backup create {}/backup", replacement.folder().display()))?;
    replacement.clock = servers.clock.take();
    *servers = replacement;
    servers.start(binary).await?;
    servers.run(binary, "restore backup")?;
    servers.stop_all().await?;
    Ok(json!({}))
}

/// Writes the items and the key `mistake`, and then deletes that key. Returns a time in between.
async fn write_recovery_points(
    servers: &Servers,
    binary: &Path,
    target: Target<'_>,
) -> Result<String> {
    wait_for_points(servers).await?;
    // The first change of a TTL saves the whole key, and only later ones become renewals.
    redis(target.node, "rf3.typed", "renewed", "ALL", "EXPIREAT K 4050000000")?;
    servers.run(binary, "backup create backup")?;
    wait_for_points(servers).await?;
    for item in ITEMS {
        item.write(target).await?;
    }
    formats::amend_large_keys(target.node)?;
    rest(target.node, "PUT /v1/kv/rf3/lww/mistake", "present")?;
    wait_for_points(servers).await?;
    let time = servers.command(Path::new("/bin/date"), "-u +%FT%T.%3NZ")?.output()?.stdout;
    rest(target.node, "DELETE /v1/kv/rf3/lww/mistake", "")?;
    wait_for_points(servers).await?;
    Ok(String::from_utf8(time)?.trim().to_owned())
}

/// Waits for two more recovery points in each location, because the next may have begun already.
async fn wait_for_points(servers: &Servers) -> Result<()> {
    let files = |folder: PathBuf| std::fs::read_dir(folder).into_iter().flatten().flatten();
    let counts = || {
        ["followed/points", "encrypted/points"]
            .map(|name| files(servers.folder().join(name)).flat_map(|it| files(it.path())).count())
    };
    let before = counts();
    let are_saved = async || counts().into_iter().zip(before).all(|(now, then)| now >= then + 2);
    eventually("recovery points are saved", are_saved).await
}

/// Writes what needs garbage collection or a clean shutdown. To a watch, a copy of a killed node's
/// directory is a power cut.
async fn split_and_stop(servers: &mut Servers, binary: &Path) -> Result<Value> {
    let node = &servers.nodes[0].clone();
    create_rf3(servers, binary).await?;
    let target = Target { node, keyspace: "rf3", prefix: "flushed" };
    for item in ITEMS {
        item.prepare(target).await?;
        item.write(target).await?;
    }
    servers.split(2).await?;
    formats::discard_a_write(servers, binary).await?;
    servers.run(binary, "rates set streaming_mb=50 --all")?;
    let cursors = watch_cursors(servers, binary).await?;
    let tokens = tokens::issue(node).await?;
    eventually("the tombstone of `key-deleted` is collected", async || {
        let key = r#"{"table": "rf3.watched", "key_base64": "a2V5LWRlbGV0ZWQ="}"#;
        let stored = rest(node, "POST /v1/inspect-key", key).unwrap_or_default();
        (0..3).all(|index| stored["replicas"][index]["entries"] == json!([]))
    })
    .await?;
    let rates = rest(node, "GET /v1/rates", "")?;
    formats::store_receipts(node)?;
    formats::diverge_and_stop(servers, binary).await?;
    Ok(json!({"watch_cursors": cursors, "tokens": tokens, "rates": rates}))
}

/// Saves the cursors of a table, a prefix and a key, and then changes keys in their ranges.
async fn watch_cursors(servers: &Servers, binary: &Path) -> Result<Value> {
    let run = |words: &str| servers.run(binary, words);
    run("table create rf3.watched --policy lww")?;
    run("put rf3.watched key-deleted old --consistency all")?;
    let mut cursors = json!({});
    for (name, keys) in [("table", ""), ("prefix", " --prefix key-"), ("key", " key-written")] {
        let words = format!("watch rf3.watched{keys} --cursor-file {name}");
        let (mut watch, file) =
            (servers.command(binary, &words)?.spawn()?, servers.folder().join(name));
        let waited = eventually("the cursor is saved", async || file.exists()).await;
        watch.kill().and_then(|()| watch.wait())?;
        waited?;
        cursors[name] = std::fs::read_to_string(file)?.trim().into();
    }
    run("put rf3.watched key-written new --consistency all")?;
    run("del rf3.watched key-deleted --consistency all")?;
    Ok(cursors)
}

/// Writes the data and returns what a client would have saved.
async fn populate(servers: &mut Servers, binary: &Path) -> Result<Value> {
    let nodes = servers.nodes.clone();
    let node = &nodes[0];
    create_rf3(servers, binary).await?;
    create_schema(&nodes, "rf1", 1).await?;
    extend_schema(&nodes, "rf1").await?;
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
    // With notifications, a write stores a label beside its value.
    ensure!(resp(&node.resp, &["CONFIG", "SET", "notify-keyspace-events", "KEA"])? == "+OK");
    wait_for_timers().await;
    ensure!(resp(&node.resp, &["SET", "greeting", "hello"])? == "+OK");
    // A clean shutdown flushes the memtables.
    servers.stop_all().await?;
    servers.start(binary).await?;

    for item in ITEMS {
        item.write(wal).await?;
    }
    let mut saved = client_state(node)?;
    interrupt_batches(servers).await?;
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
            "residency": get("residency")?,
            "tables": get("tables")?,
            "merge-functions": get("merge-functions")?,
        },
    }))
}

/// Stops the third node after it has reserved dots for two atomic batches and before it receives the
/// writes. It is the only replica of those keys, so they exist only in the batchlog.
async fn interrupt_batches(servers: &mut Servers) -> Result<()> {
    let batches = [("batch", "pending".to_owned()), ("pieces", "x".repeat(PIECE_VALUE_BYTES))];
    // A batch cannot be logged until the second node has reserved its dots too.
    servers.signal(1, "STOP")?;
    let requests = batches.each_ref().map(|(prefix, value)| {
        let item = |n| json!({"key": format!("{prefix}-{n}"), "value": value});
        let body = json!({"atomic": true, "items": Vec::from_iter((0..PENDING_KEYS).map(item))});
        let node = servers.nodes[0].clone();
        tokio::task::spawn_blocking(move || {
            rest(&node, "POST /v1/kv/rf1/siblings:batch", &body.to_string())
        })
    });
    sleep_until(Instant::now() + Duration::from_millis(500)).await;
    servers.stop(2).await?;
    servers.signal(1, "CONT")?;
    for (request, (prefix, value)) in requests.into_iter().zip(batches) {
        let error = request.await?.err().context("the batch was not interrupted")?;
        eventually("the running nodes have applied their part of the batch", async || {
            (0..PENDING_KEYS).any(|n| {
                let get = format!("GET /v1/kv/rf1/siblings/{prefix}-{n}");
                rest(&servers.nodes[0], &get, "").is_ok_and(|it| it["values"][0]["value"] == value)
            })
        })
        .await
        .context(error)?;
    }
    Ok(())
}
