//! Clients that pass a context or a session from each request to the next, for a long time.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use meridian_tests::release::{rest, values};
use meridian_tests::sockets::{Resp, http};
use meridian_tests::{Cluster, Node, eventually};
use serde_json::{Value, json};

const SHAPE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/all/long_clients.toml");

/// Unless it is shortened, a context has over 500 characters after these puts.
const PUTS: usize = 200;
const SHORT: usize = 300;

fn run(cluster: &Cluster, line: &str) -> Result<Value> {
    cluster.meridian(&Vec::from_iter(line.split(' ')))
}

/// A client that overwrites its own value of one key.
#[derive(Default)]
struct Chain {
    /// The table, the key and the query.
    path: &'static str,
    headers: &'static str,
    name: &'static str,
    puts: usize,
    context: String,
}

impl Chain {
    fn value(&self) -> String {
        format!(r#"["{}{}"]"#, self.name, self.puts)
    }

    fn put(&mut self, node: &Node) -> Result<()> {
        self.puts += 1;
        let mut request = format!("PUT /v1/kv/app/{}", self.path);
        if !self.context.is_empty() {
            request += &format!("\r\nMeridian-Context: {}{}", self.context, self.headers);
        }
        let (status, head, body) = http(&node.rest, &request, &self.value())?;
        ensure!(status < 300, "{status} {body}");
        let mut headers = head.lines().filter_map(|line| line.split_once(": "));
        let header = headers.find(|it| it.0.eq_ignore_ascii_case("meridian-context"));
        self.context = header.context("no context")?.1.to_owned();
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_contexts_of_puts_stay_short() -> Result<()> {
    let cluster = Cluster::start("three-node").await?;
    cluster.wait_until_whole().await?;
    run(&cluster, "table create app.plain --policy siblings")?;
    run(&cluster, "table create app.folded --policy merge:union-json")?;
    let nodes = cluster.nodes()?;
    let chain = |path, name| Chain { path, name, ..Chain::default() };

    // Two clients share each key, and blind puts give the second one a long history.
    let (plain, folded) = ("plain/%7Bt%7Da", "folded/%7Bt%7Db");
    let mut chains =
        [(plain, "a"), (plain, "b"), (folded, "c"), (folded, "d")].map(|it| chain(it.0, it.1));
    for round in 0..PUTS {
        chains.iter_mut().try_for_each(|it| it.put(&nodes[0]))?;
        rest(&nodes[0], &format!("PUT /v1/kv/app/{folded}"), &format!("[{round}]"))?;
    }
    for at in 0..chains.len() {
        eventually("a contended context is short", || {
            chains.iter_mut().for_each(|it| it.put(&nodes[0]).unwrap());
            std::future::ready(chains[at].context.len() < SHORT)
        })
        .await?;
    }
    chains.iter_mut().try_for_each(|it| it.put(&nodes[1]))?;
    let read = |path: &str| values(&nodes[0], &format!("GET /v1/kv/app/{path}"));
    assert_eq!(read(plain)?, format!("{} {}", chains[0].value(), chains[1].value()));
    let merged: Vec<Value> = serde_json::from_str(&read(folded)?)?;
    let last = chains[2..].iter().map(|it| json!(format!("{}{}", it.name, it.puts)));
    assert!((0..PUTS).map(|it| json!(it)).chain(last).all(|it| merged.contains(&it)), "{merged:?}");

    // Other keys need no answer from the third replica, and an unseen sibling stays.
    run(&cluster, &format!("dev kill {}", nodes[2].name))?;
    let conditional = Chain { headers: "\r\nIf-Match: *", ..chain("plain/%7Bt%7Dc", "e") };
    let mut chains = [conditional, chain("plain/%7Bt%7Dd", "f"), chain(folded, "g")];
    for round in 0..PUTS {
        chains.iter_mut().try_for_each(|it| it.put(&nodes[0]))?;
        if round == 5 {
            rest(&nodes[1], &format!("PUT /v1/kv/app/{}", chains[1].path), "unseen")?;
        }
    }
    chains.iter().for_each(|it| assert!(it.context.len() < SHORT, "{}: {}", it.name, it.context));
    assert_eq!(read(chains[0].path)?, chains[0].value());
    assert_eq!(read(chains[1].path)?, format!("{} unseen", chains[1].value()));
    Ok(())
}

/// The put of an item returns no context, so its client reads before each.
#[tokio::test(flavor = "multi_thread")]
async fn the_contexts_of_items_stay_short() -> Result<()> {
    let cluster = Cluster::start("one-node").await?;
    let node = &cluster.nodes()?[0];
    for (table, policy) in [("plain", "siblings"), ("folded", "merge:union-json")] {
        run(&cluster, &format!("table create app.{table} --sort-key --policy {policy}"))?;
        let path = format!("/v1/items/app/{table}/p?consistency=ONE");
        let mut context = Value::Null;
        for round in 0..PUTS {
            let value = format!("[{round}]");
            let own = json!({"sort_key": "a", "put": value, "context": context});
            let writes = json!({"writes": [own, {"sort_key": round.to_string(), "put": "[]"}]});
            rest(node, &format!("POST {path}"), &writes.to_string())?;
            let item = rest(node, &format!("GET {path}&sort_key=a"), "")?["items"][0].take();
            assert_eq!(item["values"].as_array().map(Vec::len), Some(1), "{item}");
            context = item["context"].clone();
            assert!(context.as_str().is_some_and(|it| it.len() < SHORT), "{item}");
        }
    }
    Ok(())
}

/// The keys of a session's first writes that a node serves to it.
fn served(node: &Node, token: &str) -> Result<usize> {
    let mut connection = Resp::connect(&node.resp)?;
    let mut get = |key: usize| {
        connection.tell(&["SESSION", "TOKEN", token])?;
        connection.tell(&["GET", &key.to_string()])
    };
    Ok((0..20).take_while(|key| get(*key).is_ok_and(|reply| !reply.starts_with('-'))).count())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_outlives_its_datacenter_and_restarts_elsewhere() -> Result<()> {
    let cluster = Cluster::start(SHAPE).await?;
    cluster.wait_until_whole().await?;
    let nodes = cluster.nodes()?;
    let node = |name: &str| nodes.iter().find(|it| it.name == name).unwrap();
    let mut session = Resp::connect(&node("us-1").resp)?;
    session.tell(&["SESSION", "ON"])?;
    let mut write = |value| {
        for key in 0..200 {
            assert_eq!(session.tell(&["SET", &key.to_string(), value])?, "+OK");
        }
        session.tell(&["SESSION", "TOKEN"])
    };
    let token = write("arrived")?;
    for dc in ["eu", "ap"] {
        run(&cluster, &format!("lag wait --to {dc} --wait-timeout 60s"))?;
    }
    // This node stores nothing, so the others must tell it.
    run(&cluster, "dev kill eu-1")?;
    for dc in ["eu", "ap"] {
        run(&cluster, &format!("dev partition us {dc}"))?;
    }
    let ahead = write("lost")?;
    run(&cluster, "dev kill us-1")?;
    let serves = async |name: &str| {
        let is_served = || std::future::ready(served(node(name), &token).is_ok_and(|it| it == 20));
        eventually(&format!("{name} serves the session"), is_served).await?;
        ensure!(served(node(name), &ahead)? == 0, "{name} serves a session whose writes it lacks");
        Ok(())
    };
    run(&cluster, "dev start eu-1")?;
    serves("eu-1").await?;

    // Then no process of `eu` or `ap` is left that has heard from `us`.
    for name in ["eu-2", "eu-3", "ap-1"] {
        serves(name).await?;
        let status = run(&cluster, "dev status")?;
        let mut all = status["nodes"].as_array().context("no nodes")?.iter();
        let pid = all.find(|it| it["name"] == name).context("no node")?["pid"].to_string();
        ensure!(Command::new("kill").args(["-TERM", &pid]).status()?.success());
        let start = || std::future::ready(run(&cluster, &format!("dev start {name}")).is_ok());
        eventually("the node has stopped and starts again", start).await?;
        serves(name).await?;
    }
    Ok(())
}
