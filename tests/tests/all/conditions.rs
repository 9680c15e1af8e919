//! Conditional writes on real processes: entity tags by RFC 9110, and one winner per datacenter.

use anyhow::{Context, Result};
use meridian_tests::release::Servers;
use meridian_tests::sockets::{Resp, http};
use meridian_tests::{Cluster, Node, binary, older_binary};

/// The tables of the keyspace `redis` and their policies. `db0` is typed.
const TABLES: [(&str, &str); 3] =
    [("lww", "lww"), ("siblings", "siblings"), ("merged", "merge:union-json")];
const LEVELS: [&str; 2] = ["LOCAL_QUORUM", "LOCAL_SERIAL"];

/// How often a request is repeated while its node is overloaded.
const MAX_REFUSALS: u32 = 10_000;

async fn cluster() -> Result<(Cluster, Vec<Node>)> {
    let cluster = Cluster::start("three-node").await?;
    for (table, policy) in TABLES {
        cluster.meridian(&["table", "create", &format!("redis.{table}"), "--policy", policy])?;
    }
    let nodes = cluster.nodes()?;
    Ok((cluster, nodes))
}

/// One key, through one node.
#[derive(Clone)]
struct Key {
    address: String,
    path: String,
}

impl Key {
    fn new(node: &Node, table: &str, key: &str, level: &str) -> Self {
        let path = format!("/v1/kv/redis/{table}/{key}?consistency={level}&timeout=20s");
        Self { address: node.rest.clone(), path }
    }

    /// Returns the status, the entity tag and the body.
    fn ask(&self, method: &str, headers: &str, body: &str) -> Result<(u16, String, String)> {
        let request = format!("{method} {}\r\n{headers}", self.path);
        let mut refusals = 0;
        let (status, head, body) = loop {
            let response = http(&self.address, &request, body)?;
            // An overloaded node has applied nothing.
            if response.0 != 429 || refusals == MAX_REFUSALS {
                break response;
            }
            refusals += 1;
        };
        let tag = head.lines().find_map(|line| line.strip_prefix("etag: ")).unwrap_or_default();
        Ok((status, tag.to_owned(), body))
    }

    #[track_caller]
    fn expect(&self, method: &str, headers: &str, body: &str, status: u16) -> String {
        let (actual, tag, body) = self.ask(method, headers, body).unwrap();
        assert_eq!(actual, status, "{method} {} {headers}: {body}", self.path);
        tag
    }

    #[track_caller]
    fn assert_holds(&self, value: &str, tag: &str) {
        let found = self.ask("GET", "", "").unwrap();
        assert_eq!(found, (200, tag.to_owned(), value.to_owned()), "{}", self.path);
    }
}

fn entity_tags_guard_writes(key: &Key, other_node: &Key) {
    for absent in ["If-Match: *", "If-Match: \"0\""] {
        key.expect("PUT", absent, "[0]", 412);
        key.expect("DELETE", absent, "", 412);
    }
    let old = key.expect("PUT", "If-None-Match: *", "[1]", 204);
    other_node.assert_holds("[1]", &old);
    key.expect("PUT", "If-None-Match: *", "[0]", 412);
    key.expect("DELETE", "If-None-Match: *", "", 412);
    key.expect("PUT", &format!("If-Match: W/{old}"), "[0]", 412);
    key.expect("PUT", &format!("If-None-Match: W/{old}"), "[0]", 412);
    key.expect("PUT", &format!("If-Match: {old}\r\nIf-None-Match: {old}"), "[0]", 412);

    let id = "Idempotency-Key: 0190b6a0-0000-7000-8000-000000000001";
    let replace = format!("If-Match: \"a,b\", {old}\r\n{id}");
    let new = other_node.expect("PUT", &replace, "[2]", 204);
    assert_eq!(other_node.expect("PUT", &replace, "[2]", 204), new, "a retry is applied once");
    key.expect("PUT", &format!("If-Match: {old}"), "[0]", 412);
    key.expect("DELETE", &format!("If-Match: {old}"), "", 412);
    key.expect("GET", &format!("If-Match: {old}"), "", 412);
    key.expect("GET", &format!("If-None-Match: {old}, W/{new}"), "", 304);
    key.assert_holds("[2]", &new);

    key.expect("DELETE", &format!("If-Match: {old}\r\nIf-Match: {new}"), "", 204);
    other_node.expect("GET", "", "", 404);
    key.expect("DELETE", "If-Match: *", "", 412);
}

fn a_context_is_a_condition(key: &Key) -> Result<()> {
    let context_of = |method: &str, context: &str, body: &str, status: u16| -> Result<String> {
        let (actual, head, _) =
            http(&key.address, &format!("{method} {}\r\n{context}", key.path), body)?;
        assert_eq!(actual, status, "{method} {} {body}", key.path);
        let header = head.lines().find(|it| it.starts_with("meridian-context: "));
        Ok(header.context("a context")?.to_owned())
    };
    let absent = context_of("GET", "", "", 404)?;
    let milk = context_of("PUT", &absent, "milk", 204)?;
    let tea = context_of("PUT", &milk, "tea", 204)?;
    for old in [&absent, &milk] {
        key.expect("PUT", old, "jam", 412);
        key.expect("PUT", &format!("{old}\r\nIf-None-Match: \"{:032}\"", 0), "jam", 412);
        key.expect("DELETE", old, "", 412);
    }
    key.expect("DELETE", &tea, "", 204);
    key.expect("PUT", &tea, "undone", 412);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn entity_tags_guard_puts_and_deletes_under_every_policy() -> Result<()> {
    let (_cluster, nodes) = cluster().await?;
    for table in ["db0", "lww", "siblings", "merged"] {
        for level in LEVELS {
            let [key, other] = [0, 1].map(|at| Key::new(&nodes[at], table, level, level));
            entity_tags_guard_writes(&key, &other);
        }
    }
    for table in ["db0", "lww"] {
        for level in ["ONE", "LOCAL_QUORUM"] {
            let name = format!("context-{level}");
            a_context_is_a_condition(&Key::new(&nodes[0], table, &name, level))?;
        }
    }

    // A tag of one sibling does not remove the others.
    let key = Key::new(&nodes[0], "siblings", "siblings", "LOCAL_QUORUM");
    let [a, b] = ["[1]", "[2]"].map(|value| key.expect("PUT", "", value, 204));
    key.expect("DELETE", &format!("If-Match: {b}"), "", 412);
    let resolved = key.expect("PUT", &format!("If-Match: {a}, {b}"), "[3]", 204);
    key.assert_holds("[3]", &resolved);

    // The tag of a merged value stands for all of its siblings.
    let key = Key::new(&nodes[0], "merged", "merged", "LOCAL_QUORUM");
    let [_, b] = ["[\"a\"]", "[\"b\"]"].map(|value| key.expect("PUT", "", value, 204));
    key.expect("DELETE", &format!("If-Match: {b}"), "", 412);
    let merged = key.expect("GET", "", "", 200);
    let replaced = key.expect("PUT", &format!("If-Match: {merged}"), "[\"c\"]", 204);
    key.assert_holds("[\"c\"]", &replaced);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn entity_tags_and_batch_deletes_work_between_versions() -> Result<()> {
    let (mut servers, older) = (Servers::configure("", None)?, older_binary()?);
    servers.start(&older).await?;
    for (table, policy) in TABLES {
        servers.run(&older, &format!("table create redis.{table} --policy {policy}"))?;
    }
    servers.stop(0).await?;
    servers.start(&binary()?).await?;
    let upgraded = &servers.nodes[0];
    for table in ["db0", "lww", "siblings", "merged"] {
        // These keys have different leading replicas.
        let keys = ["a", "b", "c", "d"].map(|name| Key::new(upgraded, table, name, LEVELS[0]));
        let serial = Key::new(upgraded, table, "serial", LEVELS[1]);
        entity_tags_guard_writes(&serial, &serial);
        for key in &keys {
            entity_tags_guard_writes(key, key);
            key.expect("PUT", "", "[1]", 204);
        }
        let mut redis = Resp::connect(&upgraded.resp)?;
        redis.tell(&["SELECT", &format!("redis.{table}")])?;
        assert_eq!(redis.tell(&["DEL", "a", "b", "c", "d"])?, ":4", "{table}");
        for key in &keys {
            key.expect("GET", "", "", 404);
        }
    }
    Ok(())
}

/// Runs one attempt on every node at once. An attempt says whether it won, or `None` if a change of
/// the leading replica left its outcome unknown. Returns whether all outcomes are known.
#[track_caller]
fn race(nodes: &[Node], what: &str, attempt: impl Fn(&Node) -> Option<bool> + Sync) -> bool {
    let start = std::sync::Barrier::new(nodes.len());
    let run = &|node: &Node| {
        start.wait();
        attempt(node)
    };
    let outcomes: Vec<Option<bool>> = std::thread::scope(|scope| {
        let threads: Vec<_> = nodes.iter().map(|node| scope.spawn(move || run(node))).collect();
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    });
    let winners = outcomes.iter().filter(|outcome| **outcome == Some(true)).count();
    let is_known = !outcomes.contains(&None);
    assert!(winners == 1 || winners == 0 && !is_known, "{what}: {outcomes:?}");
    is_known
}

/// Races to create, replace, delete and recreate a key. Returns whether all outcomes were known.
fn race_on_key(nodes: &[Node], table: &str, round: u32) -> bool {
    let name = format!("key{round}");
    let key = |node: &Node| Key::new(node, table, &name, "LOCAL_QUORUM");
    let rest = |method: &str, header: &str| {
        race(nodes, &format!("{method} {table} {name} {header}"), |node| {
            let value = if method == "PUT" { node.name.as_str() } else { "" };
            let (status, _, body) = key(node).ask(method, header, value).unwrap();
            let is_known = matches!(status, 204 | 412);
            assert!(is_known || body.contains(r#""effect":"unknown""#), "{status} {body}");
            is_known.then_some(status == 204)
        })
    };
    let current = || format!("If-Match: {}", key(&nodes[0]).expect("GET", "", "", 200));
    rest("PUT", "If-None-Match: *")
        && rest("PUT", &current())
        && rest("DELETE", &if round < 5 { current() } else { "If-Match: *".to_owned() })
        && race(nodes, &format!("SET NX {table} {name}"), |node| {
            let mut redis = Resp::connect(&node.resp).unwrap();
            redis.tell(&["SELECT", &format!("redis.{table}")]).unwrap();
            let reply = redis.tell(&["SET", &name, &node.name, "NX"]).unwrap();
            (!reply.starts_with('-')).then_some(reply == "+OK")
        })
}

/// A plain write makes the condition false, so it either follows the conditional put or stops it.
fn race_with_plain_write(nodes: &[Node], table: &str, method: &str, round: u32) -> Result<()> {
    let name = format!("{method}-{round}");
    let [conditional, plain] = [0, 1].map(|at| Key::new(&nodes[at], table, &name, "LOCAL_QUORUM"));
    let condition = format!("If-Match: {}", conditional.expect("PUT", "", "first", 204));
    let (status, ..) = std::thread::scope(|scope| {
        scope.spawn(|| conditional.ask("PUT", &condition, "conditional"));
        // Reads shift the plain write against the steps of the other.
        (0..round % 3).try_for_each(|_| plain.ask("GET", "", "").map(drop))?;
        plain.ask(method, "", if method == "PUT" { "plain" } else { "" })
    })?;
    let (.., value) = plain.ask("GET", "", "")?;
    assert!(status != 204 || value != "conditional", "{table}: a {method} was undone");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn one_of_concurrent_conditional_writes_wins() -> Result<()> {
    let (_cluster, nodes) = cluster().await?;
    for table in ["db0", "lww", "siblings"] {
        let decided = (0..10).filter(|round| race_on_key(&nodes, table, *round)).count();
        assert!(decided >= 7, "{table}: only {decided} of 10 rounds had no unknown outcome");
    }
    for (table, method) in [("lww", "PUT"), ("lww", "DELETE"), ("siblings", "DELETE")] {
        (0..100).try_for_each(|round| race_with_plain_write(&nodes, table, method, round))?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_command_line_writes_by_version() -> Result<()> {
    let (cluster, _) = cluster().await?;
    let read = || cluster.meridian(&["get", "redis.siblings", "key"]);
    let version = || -> Result<String> {
        Ok(read()?["values"][0]["version"].as_str().context("a version")?.to_owned())
    };
    cluster.meridian(&["put", "redis.siblings", "key", "old"])?;
    let old = version()?;
    cluster.meridian(&["put", "redis.siblings", "key", "new", "--if-version", &old])?;
    assert!(cluster.meridian(&["del", "redis.siblings", "key", "--if-version", &old]).is_err());
    assert_eq!(read()?["values"].as_array().map(Vec::len), Some(1));
    assert_eq!(read()?["values"][0]["value"], "new");
    cluster.meridian(&["del", "redis.siblings", "key", "--if-version", &version()?])?;
    assert!(read().is_err());
    Ok(())
}
