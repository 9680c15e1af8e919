//! A copy of a partition that a watch keeps.

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use meridian_client::{Item, Watch, WatchEvent, WatchedKeys};
use meridian_tests::release::metric;
use meridian_tests::{Cluster, PATIENCE, eventually};
use serde_json::json;

use super::changes::cli;
use super::items::{delete, delete_from, numbered, put, write};

type Items = BTreeMap<String, String>;

struct Mirror<'a> {
    cluster: &'a Cluster,
    watch: Watch,
    items: Items,
}

impl Mirror<'_> {
    /// Resumes up to a checkpoint with the wanted items. Returns how many were delivered.
    async fn follow(&mut self, is_wanted: impl Fn(&Items) -> bool) -> Result<usize> {
        let client = self.cluster.client(&self.cluster.nodes()?[0].datacenter).await?;
        let (mut watcher, mut count) = (client.watch(self.watch.clone()).await?, 0);
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let follow = async {
            loop {
                match watcher.next().await? {
                    WatchEvent::Change(change) => {
                        for Item { sort_key, values, .. } in
                            Item::changed(&change).context("no items")?
                        {
                            count += 1;
                            match String::from_iter(values.iter().map(|it| text(&it.value))) {
                                values if values.is_empty() => self.items.remove(&text(&sort_key)),
                                values => self.items.insert(text(&sort_key), values),
                            };
                        }
                    }
                    WatchEvent::Checkpoint(it) if it.initial_done && is_wanted(&self.items) => {
                        self.watch.cursor = Some(it.cursor);
                        return Ok(count);
                    }
                    _ => {}
                }
            }
        };
        tokio::time::timeout(PATIENCE, follow).await?
    }
}

async fn mirror(cluster: &Cluster, count: usize, expiries: bool) -> Result<Mirror<'_>> {
    let mut watch = Watch::new("app.chat".parse()?, WatchedKeys::Key("p".into()));
    (watch.initial, watch.expiries) = (true, expiries);
    let mut mirror = Mirror { cluster, watch, items: Items::new() };
    assert_eq!(mirror.follow(|items| items.len() == count).await?, count);
    Ok(mirror)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_delivers_only_the_changed_items() -> Result<()> {
    let cluster = Cluster::start_with("one-node", &["gc.interval_s=3600"]).await?;
    let node = &cluster.nodes()?[0];
    cli(&cluster, "table create app.chat --sort-key --policy merge:union-json")?;
    write(node, "app/chat/p", &numbered(2_500))?;
    let mut copy = mirror(&cluster, 2_500, false).await?;
    write(node, "app/chat/p", &[put("240", "[0]"), put("2400", "[2]"), delete("2401")])?;
    assert_eq!(copy.follow(|items| items["2400"] == "[1,2]").await?, 3);
    assert!(copy.items.contains_key("240") && !copy.items.contains_key("2401"));

    let brief = json!({ "sort_key": "0000", "put": "[3]", "ttl_ms": 1_500 });
    write(node, "app/chat/p", &[brief, delete_from("0002"), put("2000", "[4]")])?;
    copy.follow(|items| items.values().eq(["[1]", "[1]", "[4]"])).await?;
    mirror(&cluster, 3, false).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_learns_of_items_that_were_collected_while_it_was_away() -> Result<()> {
    let cluster = Cluster::start_with("one-node", &["gc.max_skew_s=1", "gc.interval_s=1"]).await?;
    let node = &cluster.nodes()?[0];
    cli(&cluster, "table create app.chat --sort-key --policy lww")?;
    write(node, "app/chat/p", &numbered(100))?;
    let mut copy = mirror(&cluster, 100, true).await?;
    let brief = json!({ "sort_key": "0000", "put": "x", "ttl_ms": 1_000 });
    write(node, "app/chat/p", &[brief])?;
    copy.follow(|items| items.len() == 99).await?;
    write(node, "app/chat/p", &[delete("0001"), delete_from("0050")])?;
    eventually("the rows are collected", async || {
        metric(node, "meridian_gc_rows_total") >= Some(53)
    })
    .await?;
    assert!(copy.follow(|items| items.len() == 48).await? <= 52);
    Ok(())
}

fn trim(end: usize) -> serde_json::Value {
    json!({ "delete_range": { "end": format!("{end:04}") } })
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trim_delivers_only_the_items_that_it_removes() -> Result<()> {
    let mut cluster = Cluster::start_with("one-node", &["gc.interval_s=3600"]).await?;
    let node = &cluster.nodes()?[0];
    cli(&cluster, "table create app.chat --sort-key --policy lww")?;
    write(node, "app/chat/p", &numbered(500))?;
    write(node, "app/chat/p", &[trim(200), delete_from("0400")])?;
    let mut copy = mirror(&cluster, 200, false).await?;
    for (delete, left) in [(trim(220), 180), (delete_from("0380"), 160), (trim(240), 140)] {
        write(node, "app/chat/p", &[delete])?;
        assert_eq!(copy.follow(|items| items.len() == left).await?, 20);
    }
    // Late writes lie among the items that are already hidden.
    write(node, "app/chat/p", &Vec::from_iter(numbered(240).into_iter().step_by(8)))?;
    assert_eq!(copy.follow(|items| items.len() == 170).await?, 30);
    write(node, "app/chat/p", &[trim(260), trim(280)])?;
    let Mirror { watch, items, .. } = copy;
    cluster.restart().await?;
    let mut copy = Mirror { cluster: &cluster, watch, items };
    assert_eq!(copy.follow(|items| items.len() == 100).await?, 70);
    Ok(())
}
