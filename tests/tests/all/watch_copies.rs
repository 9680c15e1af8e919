//! Changes without a write: a watcher's copy follows them, or its cursor expires.

use std::process::Command;

use anyhow::{Result, ensure};
use meridian_client::{ClientError, Watch, WatchEvent, WatchedKeys, WatchedState, Watcher};
use meridian_tests::{Cluster, PATIENCE};

use crate::backup::timelines::{import, in_millis, member};

fn run(cluster: &Cluster, commands: &str) -> Result<()> {
    let run = |line: &str| cluster.meridian(&Vec::from_iter(line.split_whitespace())).map(drop);
    commands.split(';').try_for_each(run)
}

/// A client's copy of the key `k`.
struct Mirror {
    watch: Watch,
    watcher: Watcher,
    state: WatchedState,
}

async fn open(cluster: &Cluster, watch: &Watch) -> Result<Watcher> {
    Ok(cluster.client(&cluster.nodes()?[0].datacenter).await?.watch(watch.clone()).await?)
}

impl Mirror {
    async fn of(cluster: &Cluster, table: &str) -> Result<Self> {
        let mut watch = Watch::new(table.parse()?, WatchedKeys::Key("k".into()));
        watch.initial = true;
        let watcher = open(cluster, &watch).await?;
        let mut mirror = Self { watch, watcher, state: WatchedState::Deleted };
        mirror.follow(|state| *state != WatchedState::Deleted).await?;
        Ok(mirror)
    }

    /// Takes events up to a checkpoint at which the state is the wanted one.
    async fn follow(&mut self, is_wanted: impl Fn(&WatchedState) -> bool) -> Result<()> {
        let follow = async {
            loop {
                match self.watcher.next().await? {
                    WatchEvent::Change(change) => self.state = change.state,
                    WatchEvent::Checkpoint(checkpoint) if is_wanted(&self.state) => {
                        self.watch.cursor = Some(checkpoint.cursor);
                        return Ok(());
                    }
                    _ => {}
                }
            }
        };
        tokio::time::timeout(PATIENCE, follow).await?
    }

    async fn resume(&mut self, cluster: &Cluster) -> Result<()> {
        self.watcher = open(cluster, &self.watch).await?;
        Ok(())
    }
}

fn holds(value: &'static str) -> impl Fn(&WatchedState) -> bool {
    move |state| matches!(state, WatchedState::Plain(all) if all.len() == 1 && all[0].value == value)
}

#[track_caller]
fn assert_expired(result: Result<()>, reason: &str) {
    let error = result.expect_err(reason);
    let refusal = error.downcast_ref().and_then(ClientError::as_request_error);
    assert!(refusal.is_some_and(|it| it.is_cursor_expired()), "{error}");
    assert!(error.to_string().contains(reason), "{error}");
}

/// Stops the only node cleanly, runs a shell command in its folder, and starts it.
async fn while_stopped(cluster: &mut Cluster, script: &str) -> Result<()> {
    let folder = cluster.folder().join(&cluster.nodes()?[0].name);
    let run = || {
        ensure!(Command::new("sh").args(["-c", script]).current_dir(folder).status()?.success());
        Ok(())
    };
    cluster.restart_after(run).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cursor_expires_when_its_data_goes_back_in_time() -> Result<()> {
    let mut cluster = Cluster::start("one-node").await?;
    let create = "table create app.kv --policy lww; put app.kv k first";
    run(&cluster, create)?;
    let mut early = Mirror::of(&cluster, "app.kv").await?;
    while_stopped(&mut cluster, "cp -a data saved").await?;
    run(&cluster, "put app.kv k undone")?;
    let mut late = Mirror::of(&cluster, "app.kv").await?;
    while_stopped(&mut cluster, "rm -r data && mv saved data").await?;
    // This write takes the dot of the undone one.
    run(&cluster, "put app.kv k second")?;
    assert_expired(late.resume(&cluster).await, "restored from a copy");
    early.resume(&cluster).await?;
    early.follow(holds("second")).await?;

    while_stopped(&mut cluster, "rm -r data").await?;
    run(&cluster, create)?;
    assert_expired(early.resume(&cluster).await, "lost writes");
    for drop in ["table drop app.kv", "keyspace drop app"] {
        let mut mirror = Mirror::of(&cluster, "app.kv").await?;
        run(&cluster, &format!("{drop} --yes; {create}"))?;
        assert_expired(mirror.resume(&cluster).await, "recreated");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cursor_expires_when_its_node_goes_back_to_a_later_snapshot() -> Result<()> {
    let mut cluster = Cluster::start_with("one-node", &["storage.sync=always"]).await?;
    run(&cluster, "table create app.kv --policy lww; put app.kv k first")?;
    let mut mirror = Mirror::of(&cluster, "app.kv").await?;
    let folder = cluster.folder().join(&cluster.nodes()?[0].name);
    ensure!(
        Command::new("cp").args(["-a", "data", "saved"]).current_dir(folder).status()?.success()
    );
    // A client may apply this change, and lose its connection before the next checkpoint.
    run(&cluster, "put app.kv k undone")?;
    while_stopped(&mut cluster, "rm -r data && mv saved data").await?;
    assert_expired(mirror.resume(&cluster).await, "lost writes");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cursor_expires_when_siblings_are_merged_differently() -> Result<()> {
    let cluster = Cluster::start("one-node").await?;
    for rule in ["max", "min"] {
        let file = cluster.folder().join(format!("{rule}.json"));
        std::fs::write(&file, format!(r#"{{"n":"{rule}"}}"#))?;
        cluster.meridian(&["merge", "register", "rules", &file.display().to_string()])?;
    }
    run(&cluster, r#"table create app.kv; put app.kv k {"n":1}; put app.kv k {"n":2}"#)?;
    for change in [
        "table alter app.kv --merge rules",
        "merge promote rules",
        "table alter app.kv --merge rules --on-merge-error lww",
    ] {
        let mut mirror = Mirror::of(&cluster, "app.kv").await?;
        run(&cluster, change)?;
        assert_expired(mirror.follow(|_| false).await, "merge function");
        assert_expired(mirror.resume(&cluster).await, "merge function");
    }
    let mut mirror = Mirror::of(&cluster, "app.kv").await?;
    run(&cluster, r#"table alter app.kv --ttl 1h --compression zstd; put app.kv k {"n":0}"#)?;
    mirror.resume(&cluster).await?;
    mirror.follow(holds(r#"{"n":0}"#)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_is_delivered_again_when_a_part_of_it_expires() -> Result<()> {
    let cluster = Cluster::start("one-node").await?;
    run(&cluster, "table create app.kv --policy merge:max; put app.kv k 1")?;
    run(&cluster, "put app.kv k 2 --ttl 4s; put app.kv k 3 --ttl 2s")?;
    let mut live = Mirror::of(&cluster, "app.kv").await?;
    let mut absent = Mirror::of(&cluster, "app.kv").await?;
    let set = ("k", in_millis(2_000)?);
    import(&cluster, &[member(set, ("ends", set.1)), member(set, ("stays", None))]).await?;
    let mut typed = Mirror::of(&cluster, "redis.db0").await?;

    // On a slow machine the first state is already the last one.
    if !holds("1")(&live.state) {
        live.follow(holds("1")).await?;
    }
    absent.resume(&cluster).await?;
    absent.follow(holds("1")).await?;
    typed.resume(&cluster).await?;
    let is_left = |state: &WatchedState| match state {
        WatchedState::Typed(page) => page.elements.len() == 1 && page.expires.is_none(),
        _ => false,
    };
    typed.follow(is_left).await
}
