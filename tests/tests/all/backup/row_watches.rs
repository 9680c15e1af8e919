//! Watches of streams and partitions that exceed one event.

use std::collections::BTreeMap;

use anyhow::Result;
use bytes::Bytes;
use meridian_client::{Client, Item, KeyChange, Watch, WatchEvent, WatchedKeys};
use meridian_tests::{Cluster, Node, PATIENCE};

use super::changes::cli;
use super::items::{put, write};
use super::partitions::{FAR, run};

type Rows = BTreeMap<String, Bytes>;

/// A copy of the key `k` that applies only whole batches.
struct Mirror {
    watch: Watch,
    rows: Rows,
}

impl Mirror {
    fn new(table: &str) -> Result<Self> {
        let mut watch = Watch::new(table.parse()?, WatchedKeys::Key("k".into()));
        watch.initial = true;
        Ok(Self { watch, rows: Rows::new() })
    }

    /// Resumes until `is_wanted`, which runs after every event. Returns the number of applied rows.
    async fn follow(
        &mut self,
        client: &Client,
        mut is_wanted: impl FnMut(&Rows) -> bool,
    ) -> Result<usize> {
        let (mut watcher, mut buffer, mut count) =
            (client.watch(self.watch.clone()).await?, Vec::new(), 0);
        let follow = async {
            loop {
                let event = watcher.next().await?;
                if let WatchEvent::Change(change) = &event {
                    assert_eq!(change.is_continued(), !buffer.is_empty());
                    buffer.push(change.clone());
                    if !change.is_partial() {
                        count += buffer.drain(..).map(|it| self.apply(&it)).sum::<usize>();
                    }
                }
                if is_wanted(&self.rows)
                    && let WatchEvent::Checkpoint(it) = event
                    && it.initial_done
                    && count > 0
                {
                    self.watch.cursor = Some(it.cursor);
                    return Ok(count);
                }
            }
        };
        tokio::time::timeout(PATIENCE, follow).await?
    }

    fn apply(&mut self, change: &KeyChange) -> usize {
        self.rows.retain(|_, _| !change.is_reset());
        let entries = change.stream_entries().into_iter().flatten();
        let mut rows = Vec::from_iter(entries.map(|mut it| (it.id.to_string(), it.fields.pop())));
        for Item { sort_key, mut values, .. } in Item::changed(change).into_iter().flatten() {
            rows.push((String::from_utf8_lossy(&sort_key).into(), values.pop().map(|it| it.value)));
        }
        for (name, value) in &rows {
            match value {
                Some(value) => self.rows.insert(name.clone(), value.clone()),
                None => self.rows.remove(name),
            };
        }
        rows.len()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_delivers_the_changed_rows_in_whole_batches() -> Result<()> {
    let cluster = Cluster::start_with("one-node", &["gc.interval_s=3600"]).await?;
    let node = &cluster.nodes()?[0];
    let client = cluster.client(&node.datacenter).await?;
    follows_a_stream(&client, node).await?;

    // The sockets cannot buffer this much, so the node reads the last item after the first event.
    cli(&cluster, "table create app.chat --sort-key --policy lww")?;
    for n in 0..60 {
        write(node, "app/chat/k", &[put(&format!("m{n}"), &"x".repeat(200_000))])?;
    }
    let mut round = 0;
    let is_wanted = |rows: &Rows| {
        assert_eq!(rows.get("a"), rows.get("z"));
        assert!(rows.is_empty() || rows.len() >= 60);
        if round < 20 {
            round += 1;
            write(node, "app/chat/k", &["a", "z"].map(|it| put(it, &round.to_string()))).unwrap();
        }
        rows.get("z").is_some_and(|it| it == "20")
    };
    Mirror::new("app.chat")?.follow(&client, is_wanted).await.map(drop)
}

async fn follows_a_stream(client: &Client, node: &Node) -> Result<()> {
    let adds = String::from_iter((1..=1_200).map(|n| format!("XADD k {n} f {n:0>300},")));
    run(node, &format!("{adds}XGROUP CREATE k g 0"))?;
    let mut copy = Mirror::new("redis.db0")?;
    for (commands, delivered, length, has) in [
        ("PING", 1_200, 1_200, "1200-0"),
        ("XADD k 2000 f new", 1, 1_201, "2000-0"),
        ("XDEL k 1100,XTRIM k MINID 101", 101, 1_100, "101-0"),
        ("XTRIM k MAXLEN 5", 1_095, 5, "1197-0"),
        (&format!("PEXPIREAT k {FAR}"), 5, 5, "2000-0"),
        ("DEL k,XADD k 1 f again", 1, 1, "1-0"),
        ("XADD k 2 f more", 1, 2, "2-0"),
    ] {
        run(node, commands)?;
        let count = copy.follow(client, |rows| rows.len() == length).await?;
        assert_eq!((count, copy.rows.contains_key(has)), (delivered, true), "{commands}");
    }
    assert_eq!(Vec::from_iter(copy.rows.into_values()), ["again", "more"]);
    Ok(())
}
