//! A write that a client has repeated through another node.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::Result;
use meridian_tests::release::{rest, values};
use meridian_tests::{Cluster, Node};
use serde_json::json;

const KEYS: u32 = 40;

fn with_id(request: &str, id: u32) -> String {
    format!("{request}\r\nIdempotency-Key: 00000000-0000-4000-8000-{id:012}")
}

/// A put or an atomic batch, and its body.
fn first_write(key: u32) -> (String, String) {
    if !key.is_multiple_of(4) {
        return (with_id(&format!("PUT /v1/kv/app/users/{key}"), key), "first".to_owned());
    }
    let batch = json!({ "atomic": true, "items": [{ "key": key.to_string(), "value": "first" }] });
    (with_id("POST /v1/kv/app/users:batch", key), batch.to_string())
}

fn a_node_that_resumes_undoes_no_later_write(cluster: &Cluster, nodes: &[Node]) -> Result<()> {
    let mut abandoned =
        Vec::from_iter((0..KEYS).map(|_| TcpStream::connect(&nodes[0].rest).unwrap()));
    cluster.meridian(&["dev", "pause", &nodes[0].name])?;
    for (key, socket) in (0..).zip(&mut abandoned) {
        let (request, body) = first_write(key);
        let request = request.replacen("\r\n", " HTTP/1.1\r\nHost: meridian\r\n", 1);
        socket.write_all(
            format!("{request}\r\nContent-Length: {}\r\n\r\n{body}", body.len()).as_bytes(),
        )?;
        socket.set_read_timeout(Some(Duration::from_secs(60)))?;
    }
    for key in (0..KEYS).rev() {
        let (request, body) = first_write(key);
        rest(&nodes[1], &request, &body)?;
        rest(&nodes[1], &format!("PUT /v1/kv/app/users/{key}"), "second")?;
    }
    cluster.meridian(&["dev", "resume", &nodes[0].name])?;
    Ok(abandoned.iter_mut().try_for_each(|socket| socket.read_exact(&mut [0]))?)
}

fn a_move_between_slots_applies_once(nodes: &[Node]) -> Result<()> {
    rest(&nodes[0], "POST /v1/lists/app/jobs/todo", r#"{"push": {"values": ["a", "b"]}}"#)?;
    for (id, moved) in (KEYS..).zip([json!(["a"]), json!(["b"]), json!([])]) {
        for node in nodes {
            let request = with_id("POST /v1/lists/app/jobs/todo", id);
            assert_eq!(
                rest(node, &request, r#"{"move": {"destination": "done"}}"#)?["values"],
                moved
            );
        }
    }
    assert_eq!(rest(&nodes[1], "GET /v1/lists/app/jobs/done", "")?["values"], json!(["a", "b"]));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_write_applies_once() -> Result<()> {
    let cluster = Cluster::start("three-node").await?;
    cluster.meridian(&["table", "create", "app.users", "--policy", "lww"])?;
    cluster.meridian(&["table", "create", "app.jobs", "--policy", "typed"])?;
    cluster.wait_until_whole().await?;
    let nodes = cluster.nodes()?;
    a_node_that_resumes_undoes_no_later_write(&cluster, &nodes)?;
    cluster.wait_until_whole().await?;
    for key in 0..KEYS {
        let get = format!("GET /v1/kv/app/users/{key}?consistency=ALL");
        assert_eq!(values(&nodes[1], &get)?, "second", "key {key}");
    }
    a_move_between_slots_applies_once(&nodes)
}
