//! A user who takes all it can of a node's pools leaves room for the others, and for the node.

use std::future::ready;
use std::io::Write;
use std::net::TcpStream;

use anyhow::{Context, Result};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use meridian_tests::sockets::{Resp, http};
use meridian_tests::{Cluster, Server, eventually};

const ROOT: &str = "the-bootstrap-password";
const PASSWORD: &str = "a long password";
const FULL: &str = "-ERR max number of clients reached";

fn password(user: &str) -> &'static str {
    if user == "default" { ROOT } else { PASSWORD }
}

fn authorization(user: &str) -> String {
    let password = password(user);
    format!("Authorization: Basic {}", STANDARD.encode(format!("{user}:{password}")))
}

/// `request` may have headers after its first line.
fn status(address: &str, user: &str, request: &str, body: &str) -> u16 {
    let request = format!("{request}\r\n{}", authorization(user));
    http(address, &request, body).map_or(0, |(status, ..)| status)
}

fn create_user(address: &str, name: &str, roles: &[&str]) {
    let user = serde_json::json!({"name": name, "password": PASSWORD, "roles": roles});
    assert_eq!(status(address, "default", "POST /v1/users", &user.to_string()), 200);
}

/// Sends a request with an empty object, and leaves its connection open.
fn begin(address: &str, user: &str, line: &str, headers: &str) -> Result<TcpStream> {
    let (mut stream, login) = (TcpStream::connect(address)?, authorization(user));
    let head = format!("{line} HTTP/1.1\r\nHost: meridian\r\n{login}\r\n{headers}");
    stream.write_all(format!("{head}Content-Length: 2\r\n\r\n{{}}").as_bytes())?;
    stream.set_nonblocking(true)?;
    Ok(stream)
}

fn has_status(stream: &TcpStream, status: u16) -> bool {
    let mut line = [0; 12];
    stream.peek(&mut line).is_ok() && line == format!("HTTP/1.1 {status}").as_bytes()
}

/// Returns the connection and the reply to its `AUTH`.
fn log_in(address: &str, user: &str) -> Result<(Resp, String)> {
    let mut client = Resp::connect(address)?;
    let reply = client.tell(&["AUTH", user, password(user)])?;
    Ok((client, reply))
}

fn configure(settings: &str) -> Result<tempfile::TempDir> {
    let folder = tempfile::tempdir()?;
    let config = format!("cluster.secret = '0123456789abcdef'\nlisten.password = '{ROOT}'\n");
    std::fs::write(folder.path().join("node.toml"), config + settings)?;
    Ok(folder)
}

#[tokio::test(flavor = "multi_thread")]
async fn replication_waits_hold_up_no_other_operation_or_user() -> Result<()> {
    let topology = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/all/traces.toml");
    let cluster =
        Cluster::start_with(topology, &["listen.password=the-bootstrap-password"]).await?;
    let nodes = cluster.nodes()?;
    let rest = |name| nodes.iter().find(|it| it.name == name).map(|it| &it.rest).context(name);
    let (target, relay) = (rest("eu-1")?, rest("eu-2")?);
    create_user(target, "guest", &[]);
    create_user(target, "former", &[]);
    cluster.meridian(&["dev", "partition", "us", "eu"])?;

    // A user's calls count together, whichever node they come through.
    let wait = |via: &String| {
        begin(via, "guest", "POST /v1/lag/wait?timeout=60s", "Meridian-Node: eu-1\r\n")
    };
    let waits = [target, relay].into_iter().cycle().take(17).map(wait);
    let waits = waits.collect::<Result<Vec<_>>>()?;
    eventually("a wait is refused", async || waits.iter().any(|it| has_status(it, 429))).await?;
    for via in [target, relay] {
        let send = |line| status(via, "default", &format!("{line}\r\nMeridian-Node: eu-1"), "{}");
        assert_eq!(send("POST /v1/ping"), 200);
        let is_served = async || send("POST /v1/lag/wait?timeout=1s") == 200;
        eventually("another user waits", is_served).await?;
    }
    // This user's own clients can still ask for their routes.
    assert_eq!(status(target, "guest", "POST /v1/routes", "{}"), 200);
    assert_eq!(status(target, "default", "POST /v1/users/drop", r#"{"name":"former"}"#), 200);
    assert_eq!(waits.iter().filter(|it| has_status(it, 429)).count(), 1);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn one_user_gets_the_limits_of_connections_and_patterns_and_others_still_get_some()
-> Result<()> {
    let folder = configure("limits.connections = 8")?;
    let server = Server::start(folder.path()).await?;
    for user in ["ann", "bob"] {
        create_user(&server.rest, user, &["admin:*"]);
    }
    let mut held = (0..8).map(|_| log_in(&server.resp, "ann")).collect::<Result<Vec<_>>>()?;
    assert!(held.iter().all(|(_, reply)| reply == "+OK"));
    assert_eq!(log_in(&server.resp, "ann")?.1, FULL);
    let (mut bob, reply) = log_in(&server.resp, "bob")?;
    assert_eq!(reply, "+OK");

    let patterns = Vec::from_iter((0..4_096).map(|number| format!("{number}*")));
    for (patterns, (client, _)) in patterns.chunks(1_024).zip(&mut held) {
        let words = ["PSUBSCRIBE"].into_iter().chain(patterns.iter().map(String::as_str));
        assert_eq!(client.tell(&Vec::from_iter(words))?, "*3");
    }
    assert!(held[7].0.tell(&["PSUBSCRIBE", "more*"])?.contains("limit of 4096 pattern"));
    assert_eq!(bob.tell(&["PSUBSCRIBE", "more*"])?, "*3");

    let mut held = Vec::new();
    eventually("the REST listener is full", || {
        held.retain(|it| !has_status(it, 503));
        held.extend(begin(&server.rest, "ann", "POST /v1/ping", "").ok());
        ready(held.iter().filter(|it| has_status(it, 200)).count() >= 8)
    })
    .await?;
    assert_eq!(status(&server.rest, "ann", "GET /v1/tables", ""), 503);
    assert_eq!(status(&server.rest, "ann", "GET /metrics", ""), 200);
    assert_eq!(status(&server.rest, "bob", "GET /v1/tables", ""), 200);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_connections_leave_file_descriptors_for_storage_and_other_users() -> Result<()> {
    const OPEN_FILES: usize = 256;
    let folder = configure("")?;
    let server = Server::start_with_open_files(folder.path(), OPEN_FILES).await?;
    create_user(&server.rest, "ann", &["admin:*"]);
    let mut held = Vec::new();
    let refusal = loop {
        match log_in(&server.resp, "default")? {
            (client, reply) if reply == "+OK" => held.push(client),
            (_, reply) => break reply,
        }
    };
    assert_eq!(refusal, FULL);
    assert!((OPEN_FILES / 3..OPEN_FILES * 3 / 4).contains(&held.len()), "{}", held.len());
    assert_eq!(log_in(&server.resp, "ann")?.1, "+OK");
    for round in ["1", "2", "3"] {
        eventually("a write", || ready(held[0].tell(&["SET", "k", round]).unwrap() == "+OK"))
            .await?;
        assert_eq!(status(&server.rest, "default", "POST /v1/flush", "{}"), 200);
    }
    drop(held);
    let is_back = async || log_in(&server.resp, "default").is_ok_and(|(_, reply)| reply == "+OK");
    eventually("the user connects again", is_back).await?;
    assert!(!server.log().contains("Too many open files"), "{}", server.log());
    Ok(())
}
