//! Counters, sets, maps, and carts that a function of the user's own merges, changed on both sides of a
//! cut: everybody shows the same afterwards, and it is what `docs/data-types.md` says.

use std::collections::BTreeSet;

use anyhow::Result;
use meridian_client::Mistyped;
use meridian_tests::sockets::Resp;
use meridian_tests::{Cluster, Node, eventually};

const TABLE: &str = "app.things";
const CARTS: &str = "app.carts";
/// A merge function: a union of lines, here of what lies in a cart.
const LEDGER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/merge/ledger.wat");

/// A connection to a node's RESP door, on the typed table.
fn connect(node: &Node) -> Result<Resp> {
    let mut connection = Resp::connect(&node.resp)?;
    assert_eq!(connection.tell(&["SELECT", TABLE])?, "+OK");
    Ok(connection)
}

fn first_of(nodes: &[Node], datacenter: &str) -> Result<Resp> {
    let mut nodes = nodes.iter().filter(|node| node.datacenter == datacenter);
    connect(nodes.next().expect("the datacenter has nodes"))
}

/// Runs commands, each with the answer that it must have.
fn say(connection: &mut Resp, lines: &[(&str, &str)]) -> Result<()> {
    for (command, wanted) in lines {
        let words: Vec<&str> = command.split(' ').collect();
        assert_eq!(connection.list(&words)?.join(" "), *wanted, "{command}");
    }
    Ok(())
}

/// What one node shows by itself, collections in an order of their own.
fn shown_by(node: &Node) -> Result<Vec<String>> {
    let mut connection = connect(node)?;
    assert_eq!(connection.tell(&["CONSISTENCY", "ONE"])?, "+OK");
    let mut sorted = |command: &[&str]| -> Result<String> {
        let members: BTreeSet<String> = connection.list(command)?.into_iter().collect();
        Ok(members.into_iter().collect::<Vec<_>>().join(" "))
    };
    Ok(vec![
        sorted(&["GET", "visits"])?,
        sorted(&["SMEMBERS", "tags"])?,
        sorted(&["HGET", "cart", "apples"])?,
        sorted(&["HGET", "cart", "pears"])?,
        sorted(&["HGET", "cart", "owner"])?,
        sorted(&["ZSCORE", "scores", "ann"])?,
        sorted(&["MERIDIAN.FIELD", "tags", "SMEMBERS", "cart"])?,
        sorted(&["SMEMBERS", "doomed"])?,
        cart(node)?,
    ])
}

fn cart(node: &Node) -> Result<String> {
    let mut connection = Resp::connect(&node.resp)?;
    connection.tell(&["SELECT", CARTS])?;
    connection.tell(&["CONSISTENCY", "ONE"])?;
    Ok(connection.list(&["GET", "ann"])?.join(" "))
}

fn put_in_cart(node: &Node, line: &str) -> Result<()> {
    let mut connection = Resp::connect(&node.resp)?;
    connection.tell(&["SELECT", CARTS])?;
    assert_eq!(connection.tell(&["SET", "ann", line])?, "+OK");
    Ok(())
}

/// What all must know needs all: once a datacenter knows that it is cut off it creates nothing.
async fn refused_keyspace(cluster: &Cluster) -> Result<String> {
    let (mut tries, mut name) = (0, String::new());
    let is_refused = || {
        tries += 1;
        name = format!("late{tries}");
        let created = cluster.meridian(&["keyspace", "create", &name]);
        let is_refused = created.is_err_and(|error| error.to_string().contains("not_applied"));
        std::future::ready(is_refused)
    };
    eventually("a keyspace is refused", is_refused).await?;
    Ok(name)
}

#[tokio::test(flavor = "multi_thread")]
async fn both_sides_of_a_cut_change_counters_sets_and_maps() -> Result<()> {
    let cluster = Cluster::start(crate::sessions::THREE_DCS).await?;
    cluster.meridian(&["keyspace", "create", "app"])?;
    cluster.meridian(&["table", "create", TABLE, "--policy", "typed"])?;
    cluster.meridian(&["merge", "register", "ledger", LEDGER])?;
    cluster.meridian(&["table", "create", CARTS, "--policy", "merge:ledger"])?;
    let nodes = cluster.nodes()?;
    let (mut us, mut eu) = (first_of(&nodes, "us")?, first_of(&nodes, "eu")?);
    us.tell(&["CONSISTENCY", "EACH_QUORUM"])?;
    say(
        &mut us,
        &[
            ("INCRBY visits 10", ":10"),
            ("SADD tags red green", ":2"),
            ("HSET cart apples 3 owner ann", ":2"),
            ("MERIDIAN.FIELD tags SADD cart fresh cheap", ":2"),
            ("ZADD scores 1 ann", ":1"),
            ("SADD doomed a b c", ":3"),
        ],
    )?;
    us.tell(&["CONSISTENCY", "LOCAL_QUORUM"])?;

    for other in ["eu", "ap"] {
        cluster.meridian(&["dev", "partition", "us", other])?;
    }
    let late = refused_keyspace(&cluster).await?;
    say(
        &mut us,
        &[
            ("INCR visits", ":11"),
            ("SADD tags blue", ":1"),
            ("SREM tags green", ":1"),
            ("HINCRBY cart apples 2", ":5"),
            ("HSET cart owner bob", ":0"),
            ("MERIDIAN.FIELD tags SREM cart cheap", ":1"),
            ("MERIDIAN.FIELD tags SADD cart local", ":1"),
            ("ZINCRBY scores 5 ann", "6"),
            ("DEL doomed", ":1"),
        ],
    )?;
    say(
        &mut eu,
        &[
            ("INCRBY visits 5", ":15"),
            ("SADD tags green yellow", ":1"),
            ("HINCRBY cart apples 4", ":7"),
            ("HSET cart pears 1", ":1"),
            ("MERIDIAN.FIELD tags SADD cart red", ":1"),
            ("ZINCRBY scores 2 ann", "3"),
            ("SADD doomed d", ":1"),
        ],
    )?;
    for (datacenter, line) in [("us", "apples\n"), ("eu", "pears\n")] {
        let node = nodes.iter().find(|node| node.datacenter == datacenter);
        put_in_cart(node.expect("the datacenter has nodes"), line)?;
    }
    assert!(eu.tell(&["GET", "tags"])?.ends_with("kind of value (MER-1010 not_applied)"));

    cluster.meridian(&["dev", "heal"])?;
    let create = ["keyspace", "create", &late];
    eventually("all are there again", async || cluster.meridian(&create).is_ok()).await?;
    // The addition of `green` has not seen its removal; the deletion has seen a, b and c.
    let things = ["16", "blue green red yellow", "9", "1", "bob", "8", "fresh local red", "d"];
    let wanted = [&things[..], &["apples\npears\n"]].concat();
    for node in &nodes {
        eventually(&format!("{} shows {wanted:?}", node.name), async || {
            let shown = shown_by(node);
            shown.is_ok_and(|shown| shown == wanted)
        })
        .await?;
    }
    Ok(())
}

/// Every client of a datacenter is given a number and a member of its own, whichever node it asks.
#[tokio::test(flavor = "multi_thread")]
async fn clients_of_a_datacenter_are_told_apart() -> Result<()> {
    const EACH: usize = 20;
    let cluster = Cluster::start("three-node").await?;
    cluster.meridian(&["keyspace", "create", "app"])?;
    cluster.meridian(&["table", "create", TABLE, "--policy", "typed"])?;
    let nodes = cluster.nodes()?;
    let members: Vec<String> = (0..nodes.len() * EACH).map(|n| format!("m{n}")).collect();
    let mut add = vec!["SADD", "lots"];
    add.extend(members.iter().map(String::as_str));
    connect(&nodes[0])?.tell(&add)?;
    for node in &nodes {
        assert_eq!(connect(node)?.tell(&["SCARD", "lots"])?, format!(":{}", members.len()));
    }
    let clients = nodes.into_iter().map(|node| {
        tokio::task::spawn_blocking(move || -> Result<Vec<(String, String)>> {
            let mut connection = connect(&node)?;
            let mut one =
                |_| Ok((connection.tell(&["INCR", "next"])?, connection.tell(&["SPOP", "lots"])?));
            (0..EACH).map(&mut one).collect()
        })
    });
    let (mut numbers, mut popped) = (BTreeSet::new(), BTreeSet::new());
    for client in clients.collect::<Vec<_>>() {
        for (number, member) in client.await?? {
            assert!(numbers.insert(number.clone()), "{number} was given twice");
            assert!(popped.insert(member.clone()), "{member} was given twice");
        }
    }
    assert_eq!(popped, members.into_iter().collect());
    Ok(())
}

/// A map is one key: its fields count for themselves, and it goes as one.
#[tokio::test(flavor = "multi_thread")]
async fn a_map_holds_sets_numbers_and_texts() -> Result<()> {
    let cluster = Cluster::start("three-node").await?;
    cluster.meridian(&["keyspace", "create", "app"])?;
    cluster.meridian(&["table", "create", TABLE, "--policy", "typed"])?;
    let client = cluster.client(&cluster.nodes()?[0].datacenter).await?;
    let cart = client.table(TABLE)?.key("ann");
    let (apples, tags, best) = (cart.field("apples"), cart.field("tags"), cart.field("best"));
    cart.field("owner").set("ann").await?;
    assert_eq!((apples.add(3).await?, apples.add(-1).await?), (3, 2));
    assert_eq!(tags.insert(["fresh", "cheap", "local"]).await?, 3);
    assert_eq!(tags.remove(["cheap", "dear"]).await?, 1);
    assert_eq!(best.score([("pears", 2.0), ("plums", 1.0)]).await?, 2);
    assert!(tags.contains("fresh").await? && !tags.contains("cheap").await?);
    assert_eq!(
        (tags.members().await?, tags.count().await?),
        (vec!["fresh".into(), "local".into()], 2)
    );
    assert_eq!((cart.count().await?, cart.elements().await?.len()), (4, 6));
    let error = tags.add(1).await.expect_err("a set is no number");
    assert_eq!(error.as_request_error(), Some(&Mistyped::OtherKind.into()));
    tags.set("none").await?;
    assert_eq!(tags.get().await?, Some("none".into()));
    assert!(tags.delete().await? && !tags.delete().await?);
    assert_eq!(cart.count().await?, 3);
    assert!(cart.delete().await?);
    assert_eq!((cart.elements().await?, apples.get().await?), (Vec::new(), None));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_that_fails_halfway_changes_nothing() -> Result<()> {
    let cluster = Cluster::start("three-node").await?;
    cluster.meridian(&["keyspace", "create", "app"])?;
    cluster.meridian(&["table", "create", TABLE, "--policy", "typed"])?;
    let mut connection = connect(&cluster.nodes()?[0])?;
    let refused = connection.tell(&["SADD", "set", "a", &"x".repeat(5_000), "b"])?;
    assert_eq!(connection.tell(&["SCARD", "set"])?, ":0", "after {refused}");
    assert!(refused.starts_with("-ERR") && refused.contains("at most 4096"), "{refused}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wiped_replica_does_not_lead_before_it_has_met_its_peers() -> Result<()> {
    const CLIENTS: usize = 20;
    const KEYS: usize = 600;
    let cluster = Cluster::start("three-node").await?;
    let nodes = cluster.nodes()?;
    let mut connection = Resp::connect(&nodes[0].resp)?;
    for key in 0..KEYS {
        connection.tell(&["HSET", &key.to_string(), "field", "value"])?;
    }
    cluster.meridian(&["dev", "kill", "local-3"])?;
    std::fs::remove_dir_all(cluster.folder().join("local-3/data"))?;
    cluster.meridian(&["dev", "pause", "local-2"])?;
    // The deletions overlap the first link of the wiped node.
    let delete_some = |first: usize| -> Result<usize> {
        let (mut connection, mut missed) = (Resp::connect(&nodes[0].resp)?, 0);
        for key in (first..KEYS).step_by(CLIENTS) {
            missed += usize::from(connection.tell(&["DEL", &key.to_string()])? == ":0");
        }
        Ok(missed)
    };
    let missed = std::thread::scope(|scope| -> Result<usize> {
        let start = scope.spawn(|| cluster.meridian(&["dev", "start", "local-3"]));
        while !start.is_finished() && Resp::connect(&nodes[2].resp).is_err() {
            std::thread::yield_now();
        }
        let clients: Vec<_> = (0..CLIENTS).map(|n| scope.spawn(move || delete_some(n))).collect();
        start.join().unwrap()?;
        // This read waits for the paused node or fails, which gives the clients time.
        Resp::connect(&nodes[0].resp)?.tell(&["EXISTS", "absent"])?;
        cluster.meridian(&["dev", "resume", "local-2"])?;
        clients.into_iter().map(|client| client.join().unwrap()).sum()
    })?;
    assert_eq!(missed, 0, "DEL answered 0 for keys that exist");
    Ok(())
}
