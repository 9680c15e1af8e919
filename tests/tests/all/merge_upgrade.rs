//! Folding and merge functions during an upgrade from the previous release.

use std::ops::Range;

use anyhow::{Context, Result, ensure};
use meridian_tests::release::formats::wait_for_fold;
use meridian_tests::release::items::NAMES_SCRIPT;
use meridian_tests::release::{Servers, rest, values};
use meridian_tests::{Node, binary, older_binary};
use serde_json::Value;

const KEY: &str = "/v1/kv/app/tags/key";

fn names(numbers: Range<u32>) -> String {
    Value::from_iter(numbers.map(|n| format!("{n:03}"))).to_string()
}

/// Writes each number without a context, through the nodes in turn.
fn add(nodes: &[Node], numbers: Range<u32>) -> Result<()> {
    numbers.zip(nodes.iter().cycle()).try_for_each(|(number, node)| {
        rest(node, &format!("PUT {KEY}?consistency=ALL"), &names(number..number + 1)).map(drop)
    })
}

/// Every node reads exactly these numbers.
fn expect(nodes: &[Node], numbers: Range<u32>) -> Result<()> {
    let wanted = names(numbers);
    for node in nodes {
        for level in ["ONE", "ALL"] {
            let read = values(node, &format!("GET {KEY}?consistency={level}"))?;
            ensure!(read == wanted, "{} at {level}: {read}", node.name);
        }
    }
    Ok(())
}

fn read_context(node: &Node) -> Result<String> {
    let read = rest(node, &format!("GET {KEY}?consistency=ALL"), "")?;
    Ok(read["context"].as_str().context("no context")?.to_owned())
}

fn replace(node: &Node, context: &str, number: u32) -> Result<()> {
    let request = format!("PUT {KEY}?consistency=ALL\r\nMeridian-Context: {context}");
    rest(node, &request, &names(number..number + 1)).map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn both_versions_use_each_others_folds_and_functions() -> Result<()> {
    let (older, newer) = (older_binary()?, binary()?);
    let mut servers = Servers::configure("", None)?;
    let nodes = servers.nodes.clone();
    servers.start(&older).await?;
    std::fs::write(servers.folder().join("names.js"), NAMES_SCRIPT)?;
    std::fs::write(servers.folder().join("rules.json"), r#"{"*": "max"}"#)?;
    servers.run(&older, "merge register names names.js --only-samples --cases 10")?;
    servers.run(&older, "merge register automerge rules.json")?;
    servers.run(&older, "table create app.tags --policy merge:names --set history=10s")?;

    // Each context is read before its fold, so only the fold's record shows that it covers the value.
    add(&nodes, 0..10)?;
    let context = read_context(&nodes[1])?;
    wait_for_fold(&nodes[1], "app/tags/key").await?;
    servers.stop(0).await?;
    servers.start(&newer).await?;
    expect(&nodes, 0..10)?;
    replace(&nodes[0], &context, 10)?;
    expect(&nodes, 10..11)?;

    add(&nodes[..1], 11..20)?;
    let context = read_context(&nodes[0])?;
    wait_for_fold(&nodes[0], "app/tags/key").await?;
    expect(&nodes, 10..20)?;
    replace(&nodes[2], &context, 20)?;
    // A history this long is read through the replicas' summaries.
    add(&nodes, 21..200)?;
    expect(&nodes, 20..200)?;

    servers.run(&newer, "table create app.notes --policy merge:yjs")?;
    rest(&nodes[0], "DELETE /v1/tables/app.notes", "")?;
    registered_functions_hide_builtins(&servers)?;
    servers.run(&newer, "merge register newer names.js --only-samples --cases 10")?;
    servers.run(&newer, "table alter app.tags --merge newer")?;
    expect(&nodes, 20..200)?;
    for index in 1..nodes.len() {
        servers.stop(index).await?;
        servers.start(&newer).await?;
    }
    add(&nodes, 200..300)?;
    expect(&nodes, 20..300)
}

/// `0bb8e917` had no built-ins with these names, so its users may have registered them.
fn registered_functions_hide_builtins(servers: &Servers) -> Result<()> {
    let newer = binary()?;
    servers.run(&newer, "merge register yjs rules.json")?;
    for name in ["automerge", "yjs"] {
        servers.run(&newer, &format!("table create app.{name} --policy merge:{name}"))?;
        let key = format!("/v1/kv/app/{name}/key?consistency=QUORUM");
        for value in [r#"{"a":1}"#, r#"{"b":2}"#] {
            rest(&servers.nodes[0], &format!("PUT {key}"), value)?;
        }
        assert_eq!(values(&servers.nodes[0], &format!("GET {key}"))?, r#"{"a":1,"b":2}"#);
    }
    Ok(())
}
