//! Compare-and-set through the doors: at `LOCAL_SERIAL` a key is one register for all nodes of a
//! datacenter.

use anyhow::{Context, Result, ensure};
use meridian_tests::sockets::{Resp, http};
use meridian_tests::{Cluster, Node};

const LOCK: &str = "/v1/kv/redis/db0/lock";

fn want(address: &str, name: &str) -> Result<String> {
    let mut door = Resp::connect(address)?;
    let level = door.tell(&["CONSISTENCY", "LOCAL_SERIAL"])?;
    ensure!(level == "+OK", "{level}");
    door.tell(&["SET", "lock", name, "NX"])
}

fn context_of(head: &str) -> Result<&str> {
    let lines = head.lines().filter_map(|line| line.split_once(": "));
    let mut contexts = lines.filter(|(name, _)| name.eq_ignore_ascii_case("meridian-context"));
    Ok(contexts.next().context("an answer has a context")?.1)
}

#[tokio::test(flavor = "multi_thread")]
async fn one_of_all_who_want_a_lock_gets_it() -> Result<()> {
    let cluster = Cluster::start("three-node").await?;
    let nodes = cluster.nodes()?;
    let wanting = nodes
        .iter()
        .cloned()
        .map(|node| tokio::task::spawn_blocking(move || want(&node.resp, &node.name)));
    let (mut told, mut owner) = (Vec::new(), String::new());
    for (node, wanted) in nodes.iter().zip(wanting.collect::<Vec<_>>()) {
        told.push(wanted.await??);
        if told.last().is_some_and(|last| last == "+OK") {
            owner.clone_from(&node.name);
        }
    }
    assert_eq!(told.iter().filter(|one| *one == "+OK").count(), 1, "{told:?}");

    let serial = format!("{LOCK}?consistency=LOCAL_SERIAL");
    for node in &nodes {
        let (status, _, body) = http(&node.rest, &format!("GET {serial}"), "")?;
        assert_eq!((status, &body), (200, &owner));
        let (status, _, body) = http(&node.rest, &format!("GET {LOCK}"), "")?;
        assert_eq!((status, &body), (200, &owner), "at the default level");
    }

    // Whoever has read it may hand it on, once.
    let (_, head, _) = http(&nodes[0].rest, &format!("GET {serial}"), "")?;
    let hand_on = format!("PUT {serial}\r\nMeridian-Context: {}", context_of(&head)?);
    let (status, ..) = http(&nodes[1].rest, &hand_on, "heir")?;
    assert!((200..300).contains(&status), "{status}");
    let (status, _, body) = http(&nodes[2].rest, &hand_on, "thief")?;
    assert_eq!(status, 412, "{body}");
    let read = cluster.meridian(&["get", "redis.db0", "lock", "--consistency", "LOCAL_SERIAL"])?;
    ensure!(read.to_string().contains("heir"), "{read}");
    one_of_two_who_watch_writes(&nodes)
}

/// Two clients of two nodes look at the lock, and both want to hand it on.
fn one_of_two_who_watch_writes(nodes: &[Node]) -> Result<()> {
    let mut doors = [Resp::connect(&nodes[0].resp)?, Resp::connect(&nodes[1].resp)?];
    for door in &mut doors {
        assert_eq!(door.tell(&["CONSISTENCY", "LOCAL_SERIAL"])?, "+OK");
        assert_eq!(door.tell(&["WATCH", "lock"])?, "+OK");
        assert_eq!(door.tell(&["GET", "lock"])?, "heir");
        assert_eq!(door.tell(&["MULTI"])?, "+OK");
    }
    let [first, second] = &mut doors;
    assert_eq!(first.tell(&["SET", "lock", "first"])?, "+QUEUED");
    assert_eq!(second.tell(&["DEL", "lock"])?, "+QUEUED");
    assert_eq!(first.list(&["EXEC"])?, ["+OK"]);
    assert_eq!(second.tell(&["EXEC"])?, "*-1", "somebody else has written it");
    assert_eq!(second.tell(&["GET", "lock"])?, "first");
    Ok(())
}
