//! Admin operations on real processes, through the CLI, REST and the SDK.

use anyhow::{Context, Result};
use meridian_client::operations::{CompactRequest, FlushRequest};
use meridian_client::{Client, ClientOptions, ConsistencyLevel, Effect};
use meridian_tests::sockets::http;
use meridian_tests::{Cluster, Node, PATIENCE, eventually};
use serde_json::{Value, json};

pub(crate) async fn connect(node: &Node) -> Result<Client> {
    let mut options = ClientOptions::new([node.grpc.clone()]);
    options.timeout = PATIENCE;
    Ok(Client::builder(options).endpoints_only().connect().await?)
}

fn post(node: &Node, path: &str, headers: &str, body: &str) -> Result<(u16, Value)> {
    let request = format!("POST {path}?timeout=1m\r\n{headers}");
    let (status, _, reply) = http(&node.rest, &request, body)?;
    Ok((status, serde_json::from_str(&reply)?))
}

fn admin_requests(node: &Node) -> Result<u64> {
    let (_, _, page) = http(&node.rest, "GET /metrics", "")?;
    let series = r#"meridian_request_duration_seconds_count{operation="admin""#;
    let line = page.lines().find(|line| line.starts_with(series)).context(series)?;
    Ok(line.rsplit(' ').next().unwrap_or_default().parse()?)
}

#[tokio::test(flavor = "multi_thread")]
async fn flush_and_compact_run_on_the_selected_nodes() -> Result<()> {
    let cluster = Cluster::start("three-node").await?;
    cluster.meridian(&["table", "create", "app.kv", "--policy", "lww"])?;
    let nodes = cluster.nodes()?;
    let client = connect(&nodes[0]).await?;
    let table = client.table("app.kv")?.at(ConsistencyLevel::All);

    // Two versions of each key, in two SSTables on the second node.
    let mut disk_bytes = 0;
    for version in ["old", "new"] {
        for key in 0..50 {
            table.put(key.to_string(), version).await?;
        }
        let flushed = client.admin_on(&nodes[1].name, &FlushRequest {}).await?;
        assert_eq!(flushed.node, nodes[1].name);
        assert!(flushed.disk_bytes > disk_bytes, "{flushed:?}");
        disk_bytes = flushed.disk_bytes;
    }
    let target = format!("Meridian-Node: {}", nodes[1].name);
    let (status, done) = post(&nodes[2], "/v1/compact", &target, r#"{"table": "app.kv"}"#)?;
    assert_eq!((status, &done["node"]), (200, &json!(nodes[1].name)), "{done}");
    assert!(done["disk_bytes"].as_u64() < done["disk_bytes_before"].as_u64(), "{done}");
    assert_eq!(table.get("7").await?.values[0].value, "new");

    let counted = admin_requests(&nodes[0])?;
    assert_eq!(client.admin(&FlushRequest {}).await?.node, nodes[0].name);
    assert!(admin_requests(&nodes[0])? > counted);

    let ran_on = |arguments: &[&str]| -> Result<Vec<Value>> {
        let output = cluster.meridian(arguments)?;
        let results = output["results"].as_array().context("no results")?;
        Ok(results.iter().map(|result| result["node"].clone()).collect())
    };
    let names: Vec<_> = nodes.iter().map(|node| json!(node.name)).collect();
    assert_eq!(ran_on(&["flush", "--address", &nodes[2].grpc])?, names[2..]);
    assert_eq!(ran_on(&["compact", "app.kv", "--all"])?, names);

    cluster.meridian(&["dev", "kill", &nodes[1].name])?;
    eventually("a call to the dead node is refused as not applied", async || {
        let result = client.admin_on(&nodes[1].name, &FlushRequest {}).await;
        result.is_err_and(|error| error.effect() == Effect::NotApplied)
    })
    .await?;
    let partial = cluster.meridian(&["flush", "--all"]).unwrap_err().to_string();
    assert!(partial.contains("1 of 3 nodes failed"), "{partial}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn errors_keep_their_codes_when_an_operation_is_forwarded() -> Result<()> {
    let cluster = Cluster::start("three-node").await?;
    let nodes = cluster.nodes()?;
    let client = connect(&nodes[0]).await?;
    let compact = |table: &str| CompactRequest { table: table.to_owned() };
    for (node, request, code) in [
        (nodes[1].name.as_str(), compact("app.missing"), "unknown_table"),
        (nodes[1].name.as_str(), compact("no keyspace"), "invalid_argument"),
        ("missing", compact("app.missing"), "invalid_argument"),
    ] {
        let error = client.admin_on(node, &request).await.unwrap_err();
        assert_eq!(error.as_request_error().map(|it| it.code().name), Some(code), "{error}");
    }
    let oversized = client.admin(&compact(&"x".repeat(1 << 20))).await.unwrap_err();
    assert!(oversized.to_string().contains("at most 1048576"), "{oversized}");
    Ok(())
}
