//! Rows that vanish from one node's storage, past every checksum, come back and never spread as deletes.

use std::ops::Bound;
use std::sync::Arc;

use anyhow::{Context, Result};
use meridian_lsm::{Db, DbOptions, WriteBatch};
use meridian_tests::release::{rest, values};
use meridian_tests::sockets::{Resp, resp};
use meridian_tests::{Cluster, Node, eventually};
use meridian_vfs::StdFs;
use rustix::process::{Pid, Signal, kill_process};

/// Enough keys that the damaged node leads some of them.
const KEYS: usize = 12;

fn pid(cluster: &Cluster, index: usize) -> Result<Option<Pid>> {
    let pid = cluster.meridian(&["dev", "status"])?["nodes"][index]["pid"].as_i64();
    Ok(pid.and_then(|pid| Pid::from_raw(pid.try_into().ok()?)))
}

/// Stops the first node, deletes the rows whose keys contain `lost-`, and starts it again.
async fn lose_rows(cluster: &Cluster, node: &Node) -> Result<usize> {
    cluster.meridian(&["flush", "--address", &node.grpc])?;
    for table in ["redis.db0", "app.carts"] {
        cluster.meridian(&["compact", table, "--address", &node.grpc])?;
    }
    kill_process(pid(cluster, 0)?.context("the node runs")?, Signal::TERM)?;
    eventually("the node stops", async || pid(cluster, 0).is_ok_and(|it| it.is_none())).await?;
    let folder = cluster.folder().join(&node.name).join("data/data");
    let (db, _) = Db::open(Arc::new(StdFs::default()), &folder, DbOptions::default(), Vec::new())?;
    let (mut batch, mut lost) = (WriteBatch::new(), 0);
    for tree in db.trees().iter().filter(|name| name.starts_with('t')).filter_map(|it| db.tree(it))
    {
        for row in tree.scan((Bound::Unbounded, Bound::Unbounded), &db.snapshot()) {
            let (key, _) = row?;
            if key.windows(5).any(|part| part == b"lost-") {
                batch.delete(&tree, key);
                lost += 1;
            }
        }
    }
    db.write(batch)?;
    db.close()?;
    cluster.meridian(&["dev", "start", &node.name])?;
    cluster.wait_until_whole().await?;
    Ok(lost)
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_and_writes_at_a_damaged_node_keep_the_lost_values() -> Result<()> {
    let cluster = Cluster::start("three-node").await?;
    cluster.meridian(&["table", "create", "app.carts", "--policy", "siblings"])?;
    let node = &cluster.nodes()?[0];
    let path = |key: &str, level: &str| format!("/v1/kv/app/carts/lost-{key}?consistency={level}");
    for key in ["read", "written"] {
        let put = format!("PUT {}", path(key, "ALL"));
        eventually("a put succeeds", async || rest(node, &put, "old").is_ok()).await?;
    }
    for key in (0..KEYS).flat_map(|n| [format!("lost-{n}"), format!("lost-one-{n}")]) {
        assert_eq!(resp(&node.resp, &["INCRBY", &key, "100"])?, ":100");
        values(node, &format!("GET /v1/kv/redis/db0/{key}?consistency=ALL"))?;
    }
    assert_eq!(lose_rows(&cluster, node).await?, 2 * KEYS + 2);

    let alone = rest(node, &format!("GET {}", path("written", "ONE")), "")?;
    assert_eq!(alone["values"], serde_json::json!([]), "the damage is real");
    let context = alone["context"].as_str().context("a context")?;
    rest(node, &format!("PUT {}\r\nMeridian-Context: {context}", path("written", "ALL")), "new")?;
    assert_eq!(values(node, &format!("GET {}", path("written", "LOCAL_QUORUM")))?, "new old");
    assert_eq!(values(node, &format!("GET {}", path("read", "LOCAL_QUORUM")))?, "old");
    for key in (0..KEYS).map(|n| format!("lost-{n}")) {
        assert_eq!(resp(&node.resp, &["INCR", &key])?, ":101", "{key}");
    }
    let mut at_one = Resp::connect(&node.resp)?;
    assert_eq!(at_one.tell(&["CONSISTENCY", "ONE"])?, "+OK");
    for key in (0..KEYS).map(|n| format!("lost-one-{n}")) {
        at_one.tell(&["INCR", &key])?;
        at_one.tell(&["INCR", &key])?;
        let sum = async || resp(&node.resp, &["GET", &key]).is_ok_and(|sum| sum == "102");
        eventually("the increments add to the lost value", sum).await?;
    }
    let read = format!("GET {}", path("read", "ONE"));
    eventually("the row is restored", async || values(node, &read).is_ok_and(|it| it == "old"))
        .await
}
