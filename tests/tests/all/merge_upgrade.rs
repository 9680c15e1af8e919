//! Folding and built-in functions during an upgrade from the previous release.

use std::ops::Range;

use anyhow::{Context, Result, ensure};
use meridian_tests::release::{Servers, rest, values};
use meridian_tests::{Node, binary, older_binary};
use serde_json::json;

const KEY: &str = "/v1/kv/app/tags/key";

/// Writes each number without a context, through the nodes in turn.
fn add(nodes: &[Node], numbers: Range<u32>) -> Result<()> {
    numbers.zip(nodes.iter().cycle()).try_for_each(|(number, node)| {
        rest(node, &format!("PUT {KEY}?consistency=ALL"), &format!("[{number}]")).map(drop)
    })
}

/// Every node reads exactly these numbers.
fn expect_values(nodes: &[Node], numbers: Range<u32>) -> Result<()> {
    let wanted = json!(Vec::from_iter(numbers)).to_string();
    for node in nodes {
        for level in ["ONE", "ALL"] {
            let read = values(node, &format!("GET {KEY}?consistency={level}"))?;
            ensure!(read == wanted, "{} at {level}: {read}", node.name);
        }
    }
    Ok(())
}

/// As [`expect_values`], and no row has more values than the previous release allows.
fn expect(nodes: &[Node], numbers: Range<u32>) -> Result<()> {
    expect_values(nodes, numbers)?;
    let stored = rest(&nodes[0], "GET /v1/replicas/app/tags/key", "")?;
    for replica in stored["replicas"].as_array().context("no replicas")? {
        ensure!(replica["values"].as_array().is_some_and(|it| it.len() < 500), "{replica}");
    }
    Ok(())
}

fn replace(reader: &Node, writer: &Node, number: u32) -> Result<()> {
    let read = rest(reader, &format!("GET {KEY}?consistency=ALL"), "")?;
    let context = read["context"].as_str().context("no context")?;
    let request = format!("PUT {KEY}?consistency=ALL\r\nMeridian-Context: {context}");
    rest(writer, &request, &format!("[{number}]")).map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn both_versions_use_each_others_folds_and_functions() -> Result<()> {
    let (older, newer) = (older_binary()?, binary()?);
    let mut servers = Servers::configure("", None)?;
    let nodes = servers.nodes.clone();
    servers.start(&older).await?;
    servers.run(&older, "table create app.tags --policy merge:union-json")?;
    std::fs::write(servers.folder().join("rules.json"), r#"{"*": "max"}"#)?;
    servers.run(&older, "merge register automerge rules.json")?;
    servers.stop(0).await?;
    servers.start(&newer).await?;

    // Without a node of the previous release, all these writes stay in the history.
    let expect = if older == newer { expect_values } else { expect };
    add(&nodes[..1], 0..700)?;
    expect(&nodes, 0..700)?;
    replace(&nodes[1], &nodes[2], 700)?;
    add(&nodes[1..], 701..1000)?;
    expect(&nodes, 700..1000)?;
    replace(&nodes[1], &nodes[0], 1000)?;
    add(&nodes, 1001..1300)?;
    expect(&nodes, 1000..1300)?;

    servers.run(&newer, "table create app.notes --policy merge:yjs")?;
    rest(&nodes[0], "DELETE /v1/tables/app.notes", "")?;
    registered_functions_hide_builtins(&servers)?;
    let script = "export const samples = [1, 2]; export const merge = (all) => Math.max(...all);";
    std::fs::write(servers.folder().join("most.js"), script)?;
    let register = "merge register most most.js --cases 10";
    if older != newer {
        for node in &nodes[..2] {
            let output =
                servers.command(&newer, register)?.env("MERIDIAN_ADDRESS", &node.grpc).output()?;
            let errors = String::from_utf8_lossy(&output.stderr);
            ensure!(errors.contains("JavaScript needs version 0.1.3"), "{}: {errors}", node.name);
        }
    }
    for index in 1..nodes.len() {
        servers.stop(index).await?;
        servers.start(&newer).await?;
    }
    add(&nodes, 1300..1600)?;
    servers.run(&newer, register)?;
    expect_values(&nodes, 1000..1600)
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
