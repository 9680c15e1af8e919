//! Blocking pops on real nodes.

use std::thread::scope;

use anyhow::Result;
use meridian_tests::{Cluster, Node, eventually};

use crate::client::Value::Integer;
use crate::client::{Client, Value};

const PATIENT: &[&str] = &["replication.request_timeout_ms=60000"];

/// The words of a reply, however deeply they are nested.
pub(crate) fn words(reply: &Value) -> String {
    match reply {
        Value::List(_, items) => items.iter().map(words).collect::<Vec<_>>().join(" "),
        Value::Bulk(text) | Value::Line(text) | Value::Error(text) => text.clone(),
        Integer(number) => number.to_string(),
    }
}

/// Sends commands, and returns the connection and its id once the first of them waits.
async fn blocked(node: &Node, commands: &str) -> Result<(Client, String)> {
    let (mut client, mut observer) = (Client::connect(&node.resp), Client::connect(&node.resp));
    let id = words(&client.tell("CLIENT ID"));
    client.write(commands);
    eventually(&format!("`{commands}` waits"), || {
        let line = words(&observer.tell(&format!("CLIENT LIST ID {id}")));
        std::future::ready(line.contains("flags=b"))
    })
    .await?;
    Ok((client, id))
}

async fn waiters_of_all_nodes_are_served_in_order(
    nodes: &[Node],
    other: &mut Client,
) -> Result<()> {
    let mut waiters = Vec::new();
    for n in [2, 0, 1, 0, 2, 1] {
        waiters.push(blocked(&nodes[n], "BLPOP urgent jobs 0").await?.0);
    }
    // A later command gets nothing while earlier ones wait.
    assert!(other.tell("RPUSH jobs a b c d;BLPOP jobs 0.01").is_null());
    for (waiter, job) in waiters.iter_mut().zip(["a", "b", "c", "d"]) {
        assert_eq!(words(&waiter.read()), format!("jobs {job}"));
    }
    for (waiter, key) in waiters[4..].iter_mut().zip(["urgent", "jobs"]) {
        other.tell(&format!("MULTI;RPUSH {key} e;SET other 1;EXEC"));
        assert_eq!(words(&waiter.read()), format!("{key} e"));
    }
    Ok(())
}

async fn every_form_is_woken(nodes: &[Node], other: &mut Client) -> Result<()> {
    for (wait, push, reply) in [
        ("BRPOP l 0", "RPUSH l a b;DEL none", "l b"),
        ("BLMPOP 0 2 m n LEFT COUNT 5", "RPUSH n a b", "n a b"),
        ("BLMOVE from to RIGHT LEFT 0", "RPUSH from a b", "b"),
        ("BRPOPLPUSH renamed to 0", "RENAME from renamed", "a"),
        ("BZPOPMIN y z 0", "ZADD z 1 a 2 b", "z a 1"),
        ("BZPOPMAX y 0", "SET y text;DEL y;ZADD y 1 a 2 b", "y b 2"),
        ("BZMPOP 0 1 x MAX COUNT 2", "ZADD x 1 a 2 b 3 c", "x c 3 b 2"),
        ("BLMOVE source string LEFT LEFT 0", "SET string v;RPUSH source a", "WRONGTYPE"),
    ] {
        let (mut waiter, _) = blocked(&nodes[1], wait).await?;
        other.tell(push);
        let got = words(&waiter.read());
        assert!(got.starts_with(reply), "{wait}: {got}");
    }
    assert_eq!(words(&other.tell("LRANGE to 0 -1")), "a b");
    assert_eq!(other.tell("LLEN source"), Integer(1));
    Ok(())
}

async fn a_waiter_that_has_left_takes_nothing(nodes: &[Node], other: &mut Client) -> Result<()> {
    let (closed, _) = blocked(&nodes[1], "BLPOP q 0;SET behind 1").await?;
    let (mut unblocked, id) = blocked(&nodes[0], "BLPOP q 0;PING").await?;
    let (mut last, _) = blocked(&nodes[2], "BLPOP q 0").await?;
    assert_eq!(other.tell(&format!("CLIENT UNBLOCK {id}")), Integer(1));
    assert_eq!([words(&unblocked.read()), words(&unblocked.read())], ["*-1", "+PONG"]);
    drop(closed);
    other.tell("RPUSH q a");
    assert_eq!(words(&last.read()), "q a");
    assert_eq!(other.tell("EXISTS q behind"), Integer(0));
    Ok(())
}

fn timeouts_that_race_with_pushes_lose_nothing(nodes: &[Node], other: &mut Client) {
    const JOBS: i64 = 100;
    let work = |node: &Node| {
        let (mut client, mut jobs) = (Client::connect(&node.resp), Vec::new());
        loop {
            match client.tell("BLPOP raced 0.003") {
                reply if reply.is_null() => {}
                reply if reply.items()[1].number() < 0 => return jobs,
                reply => jobs.push(reply.items()[1].number()),
            }
        }
    };
    let mut jobs: Vec<_> = scope(|scope| {
        let workers: Vec<_> = nodes.iter().map(|node| scope.spawn(|| work(node))).collect();
        (0..JOBS).chain([-1; 3]).for_each(|job| drop(other.tell(&format!("RPUSH raced {job}"))));
        workers.into_iter().flat_map(|worker| worker.join().unwrap()).collect()
    });
    jobs.sort_unstable();
    assert_eq!(jobs, Vec::from_iter(0..JOBS));
}

/// Some of the keys are led by the node that dies.
async fn a_client_that_leaves_during_its_first_pop_takes_nothing(
    cluster: &Cluster,
    nodes: &[Node],
    other: &mut Client,
) -> Result<()> {
    let signal = |action| {
        nodes[1..].iter().try_for_each(|it| cluster.meridian(&["dev", action, &it.name]).map(drop))
    };
    let cases = [
        ("RPUSH @ a", "BLPOP @ 0", "LRANGE @ 0 -1", "a"),
        ("RPUSH @ a b", "BLMPOP 0 1 @ LEFT COUNT 2", "LRANGE @ 0 -1", "a b"),
        ("RPUSH @ a b", "BLMPOP 0 1 @ RIGHT COUNT 2", "LRANGE @ 0 -1", "a b"),
        ("RPUSH @ a b c", "BLMPOP 0 1 @ LEFT COUNT 2", "LRANGE @ 0 -1", "a b c"),
        ("ZADD @ -inf a", "BZPOPMIN @ 0", "ZRANGE @ 0 -1 WITHSCORES", "a -inf"),
        ("ZADD @ 1 a 2.5 b", "BZPOPMAX @ 0", "ZRANGE @ 0 -1 WITHSCORES", "a 1 b 2.5"),
    ];
    // A pop begins only if the running node leads its key, so each case needs several keys.
    let cases = || cases.iter().flat_map(|case| [case; 9]).enumerate();
    let on_key = |commands: &str, n| commands.replace('@', &format!("prompt{n}"));
    let deadline = |n: usize| if n.is_multiple_of(3) { -1 } else { 4_102_444_800_123 };
    for (n, (add, ..)) in cases() {
        other.tell(&on_key(add, n));
        if deadline(n) > 0 {
            other.tell(&format!("PEXPIREAT prompt{n} {}", deadline(n)));
        }
    }
    signal("pause")?;
    for (n, (_, pop, ..)) in cases() {
        let mut client = Client::connect(&nodes[0].resp);
        client.write(&format!("CLIENT SETNAME leaver;{}", on_key(pop, n)));
        assert!(client.read().is_ok());
    }
    signal("resume")?;
    let mut have_left = || !words(&other.tell("CLIENT LIST")).contains("leaver");
    eventually("the pops have ended", || std::future::ready(have_left())).await?;
    for (n, (_, pop, read, expected)) in cases() {
        assert_eq!(words(&other.tell(&on_key(read, n))), *expected, "{pop}");
        assert_eq!(other.tell(&on_key("PEXPIRETIME @", n)), Integer(deadline(n)), "{pop}");
    }
    Ok(())
}

async fn waiters_survive_their_leader(cluster: &Cluster, nodes: &[Node]) -> Result<()> {
    let mut waiters = Vec::new();
    for key in 0..12 {
        waiters.push(blocked(&nodes[0], &format!("BLPOP key{key} 0")).await?.0);
        waiters.push(blocked(&nodes[2], &format!("BLPOP key{key} 0")).await?.0);
    }
    cluster.meridian(&["dev", "kill", &nodes[2].name])?;
    let mut other = Client::connect(&nodes[1].resp);
    for (key, waiter) in waiters.iter_mut().step_by(2).enumerate() {
        let mut push = || other.tell(&format!("RPUSH key{key} a b"));
        eventually("a push succeeds", || std::future::ready(matches!(push(), Integer(_)))).await?;
        assert_eq!(words(&waiter.read()), format!("key{key} a"));
    }
    // The places of the dead node's clients expire.
    for key in 0..12 {
        assert_eq!(words(&other.tell(&format!("BRPOP key{key} 0"))), format!("key{key} b"));
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn blocked_clients_of_three_nodes_share_one_line() -> Result<()> {
    let cluster = Cluster::start_with("three-node", PATIENT).await?;
    let nodes = cluster.nodes()?;
    let other = &mut Client::connect(&nodes[0].resp);
    waiters_of_all_nodes_are_served_in_order(&nodes, other).await?;
    every_form_is_woken(&nodes, other).await?;
    a_waiter_that_has_left_takes_nothing(&nodes, other).await?;
    timeouts_that_race_with_pushes_lose_nothing(&nodes, other);
    let inside = other.tell("MULTI;BLPOP none 0;BLMOVE none {none}to LEFT LEFT 0;EXEC");
    assert_eq!(words(&inside), "*-1 $-1");
    waiters_survive_their_leader(&cluster, &nodes).await?;

    let (mut waiter, _) = blocked(&nodes[0], "BLPOP never 0").await?;
    cluster.meridian(&["dev", "stop"])?;
    assert!(waiter.is_closed());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_push_behind_a_partition_wakes_a_waiter_when_it_arrives() -> Result<()> {
    let cluster = Cluster::start_with("two-dc-uneven", PATIENT).await?;
    let nodes = cluster.nodes()?;
    let (here, there) = (&nodes[0], &nodes[nodes.len() - 1]);
    let mut producer = Client::connect(&there.resp);
    let (mut waiter, _) = blocked(here, "BLPOP q 0").await?;
    producer.tell("RPUSH q first");
    assert_eq!(words(&waiter.read()), "q first");

    let (mut waiter, _) = blocked(here, "BZPOPMIN z 0").await?;
    cluster.meridian(&["dev", "partition", &here.datacenter, &there.datacenter])?;
    assert_eq!(producer.tell("ZADD z 1 late"), Integer(1));
    cluster.meridian(&["dev", "heal"])?;
    assert_eq!(words(&waiter.read()), "z late 1");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pop_outlasts_replicas_that_stall_beyond_the_request_timeout() -> Result<()> {
    let cluster = Cluster::start_with("three-node", &["internode.down_after_ms=60000"]).await?;
    let nodes = cluster.nodes()?;
    let mut other = Client::connect(&nodes[0].resp);
    for push in ["RPUSH list a", "ZADD scores 1 a"] {
        let mut is_done = || matches!(other.tell(push), Integer(_));
        eventually("a push succeeds", || std::future::ready(is_done())).await?;
    }
    for node in &nodes[1..] {
        cluster.meridian(&["dev", "pause", &node.name])?;
    }
    let pops = [("LPOP list", "a"), ("ZPOPMIN scores", "a 1")];
    let clients = pops.map(|(pop, reply)| {
        let mut client = Client::connect(&nodes[0].resp);
        client.write(pop);
        (client, reply)
    });
    // The request timeout has passed once a later command has failed.
    assert!(matches!(other.tell("INCR later"), Value::Error(_)));
    for node in &nodes[1..] {
        cluster.meridian(&["dev", "resume", &node.name])?;
    }
    for (mut client, reply) in clients {
        assert_eq!(words(&client.read()), reply);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_blocking_pop_keeps_waiting_after_a_timeout_that_took_nothing() -> Result<()> {
    let cluster = Cluster::start_with("three-node", &["internode.down_after_ms=60000"]).await?;
    let nodes = cluster.nodes()?;
    let mut other = Client::connect(&nodes[0].resp);
    let mut is_done = || matches!(other.tell("RPUSH list a"), Integer(_));
    eventually("a push succeeds", || std::future::ready(is_done())).await?;
    for node in &nodes[1..] {
        cluster.meridian(&["dev", "pause", &node.name])?;
    }
    // The client counts as blocked only once its first attempt has ended.
    let (mut waiter, _) = blocked(&nodes[0], "BLPOP list 0").await?;
    for node in &nodes[1..] {
        cluster.meridian(&["dev", "resume", &node.name])?;
    }
    assert_eq!(words(&waiter.read()), "list a");
    a_client_that_leaves_during_its_first_pop_takes_nothing(&cluster, &nodes, &mut other).await
}
