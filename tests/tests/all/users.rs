//! Users, roles and tokens on real processes, and requests that an open node must refuse.

use std::io::{Read, Write};
use std::net::TcpStream;

use anyhow::{Context, Result};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use meridian_tests::sockets::{Resp, http, resp};
use meridian_tests::{Cluster, Node, eventually};
use serde_json::{Value, json};

const ROOT: &str = "the-bootstrap-password";

fn cli(cluster: &Cluster, line: &str) -> Result<Value> {
    let words: Vec<_> = line.split(' ').chain(["--password", ROOT]).collect();
    cluster.meridian(&words)
}

/// Runs a command that prints a secret, and returns that field.
fn secret(cluster: &Cluster, line: &str, field: &str) -> Result<String> {
    Ok(cli(cluster, line)?[field].as_str().context("no secret")?.to_owned())
}

fn rest(node: &Node, (user, secret): (&str, &str), request: &str, body: &str) -> (u16, String) {
    let basic = STANDARD.encode(format!("{user}:{secret}"));
    let sent = http(&node.rest, &format!("{request}\r\nAuthorization: Basic {basic}"), body);
    sent.map(|(status, _, body)| (status, body)).unwrap_or_default()
}

fn login(node: &Node, (user, secret): (&str, &str)) -> Result<Resp> {
    let mut connection = Resp::connect(&node.resp)?;
    assert_eq!(connection.tell(&["AUTH", user, secret])?, "+OK", "{user} on {}", node.name);
    Ok(connection)
}

fn tell(connection: &mut Resp, line: &str) -> String {
    connection.tell(&line.split(' ').collect::<Vec<_>>()).unwrap_or_default()
}

/// Sends bytes, and returns what the node sends until it closes the connection.
fn exchange(address: &str, request: &str) -> Result<String> {
    let mut stream = TcpStream::connect(address)?;
    stream.write_all(request.as_bytes())?;
    stream.shutdown(std::net::Shutdown::Write)?;
    Ok(std::io::read_to_string(stream)?)
}

#[tokio::test(flavor = "multi_thread")]
async fn roles_apply_in_every_protocol_and_admin_actions_are_audited() -> Result<()> {
    let cluster =
        Cluster::start_with("one-node", &["listen.password=the-bootstrap-password"]).await?;
    let node = &cluster.nodes()?.remove(0);
    let password =
        secret(&cluster, "user create ann --role read:redis.db0,write:redis.db1", "password")?;
    let ann = ("ann", password.as_str());
    check_redis_roles(node, ann)?;

    for line in include_str!("users_routes.txt").lines().skip(1) {
        let words: Vec<_> = line.splitn(3, ' ').collect();
        let (request, body) = (words[..2].join(" "), words.get(2).copied().unwrap_or_default());
        let expected = match request.as_str() {
            "GET /v1/keyspaces" | "GET /v1/tables" | "GET /v1/cluster" | "GET /health/live" => 200,
            "GET /v1/missing" => 404,
            _ => 403,
        };
        assert_eq!(rest(node, ann, &request, body).0, expected, "{request}");
    }
    let tables: Value = serde_json::from_str(&rest(node, ann, "GET /v1/tables", "").1)?;
    assert_eq!(tables["tables"].as_array().map(Vec::len), Some(2), "{tables}");
    let batch = r#"{"atomic":true,"items":[{"key":"a","value":"1"},{"table":"db0","key":"a","value":"1"}]}"#;
    assert_eq!(rest(node, ann, "POST /v1/kv/redis/db1:batch", batch).0, 403);

    let token = secret(&cluster, "token create ann --label ci --ttl 1h", "token")?;
    let with_token = |line: &str| {
        cluster.meridian(&line.split(' ').chain(["--token", &token]).collect::<Vec<_>>())
    };
    with_token("put redis.db1 k v")?;
    cluster.meridian(&["get", "redis.db1", "k", "--user", "ann", "--password", &password])?;
    assert!(with_token("user list").unwrap_err().to_string().contains("MER-0010"));
    cli(&cluster, "user grant ann monitor admin:shop")?;
    with_token("table create shop.carts")?;
    assert_eq!(rest(node, ann, "GET /metrics", "").0, 200);

    let guesses = (0..100).map(|n| rest(node, ("ann", &format!("guess-{n}")), "GET /health", "").0);
    assert_eq!(guesses.into_iter().find(|status| *status != 401), Some(429));
    with_token("get redis.db1 k")?;

    let read_log = || std::fs::read_to_string(cluster.folder().join(&node.name).join("log"));
    eventually("the log is written", async || {
        read_log().is_ok_and(|it| it.contains("login failed"))
    })
    .await?;
    let log = read_log()?;
    for parts in [
        ["user=\"default\"", "CreateUser", "ann roles=read:redis.db0", "result=\"ok\""],
        ["user=\"ann\"", "TruncateTable", "app.t", "result=\"denied\""],
        ["user=\"ann\" token=", "CreateTable", "shop.carts", "peer=127.0.0.1"],
    ] {
        assert!(
            log.lines().any(|line| parts.iter().all(|it| line.contains(it))),
            "{parts:?}: {log}"
        );
    }
    assert!([ROOT, &password, &token, "guess-"].iter().all(|secret| !log.contains(secret)));
    Ok(())
}

fn check_redis_roles(node: &Node, ann: (&str, &str)) -> Result<()> {
    let (mut root, mut ann) = (login(node, ("default", ROOT))?, login(node, ann)?);
    assert_eq!(tell(&mut root, "SET k v"), "+OK");
    assert_eq!(tell(&mut root, "SADD s m"), ":1");
    assert_eq!([tell(&mut ann, "MULTI"), tell(&mut ann, "COPY k {k}c")], ["+OK", "+QUEUED"]);
    assert!(ann.list(&["EXEC"])?[0].starts_with("-NOPERM"));
    for (line, reply) in [
        ("GET k", "v"),
        ("SINTERCARD 2 s none", ":0"),
        ("SET k w", "-NOPERM MER-0010 not_applied"),
        ("MERIDIAN.FIELD f SADD h m", "-NOPERM"),
        ("SUBSCRIBE news", "-NOPERM"),
        ("CLIENT KILL USER default", "-NOPERM"),
        ("EVAL return(redis.call('GET','k')) 1 k", "v"),
        ("EVAL return(redis.call('DEL','k')) 1 k", "-NOPERM"),
        ("EVAL return(redis.call('PUBLISH','news','m')) 0", "-NOPERM"),
        ("SCRIPT FLUSH", "-NOPERM"),
        ("COPY k c", "-NOPERM"),
        ("COPY k c DB 1", ":1"),
        ("WATCH k", "+OK"),
        ("MULTI", "+OK"),
        ("DEL k", "-NOPERM"),
        ("EXEC", "-EXECABORT"),
        ("SELECT 1", "+OK"),
        ("INCR n", ":1"),
        ("WAIT 0 0", ":0"),
        ("MOVE n 0", "-NOPERM"),
        ("GET n", "1"),
        ("FLUSHDB", "-NOPERM"),
        ("SELECT 2", "+OK"),
        ("GET k", "-NOPERM"),
    ] {
        let got = tell(&mut ann, line);
        assert!(got.starts_with(reply), "{line}: {got}");
    }
    assert_eq!(tell(&mut root, "DBSIZE"), ":2");
    assert_eq!(tell(&mut root, "CLIENT KILL USER ann"), ":1");
    Ok(())
}

const TWO_DATACENTERS: &str = "
name = 'pair'
about = 'two datacenters of one node'
replication = { us = 1, eu = 1 }
datacenters = [
    { name = 'us', nodes = [{ name = 'us-1', rack = 'a' }] },
    { name = 'eu', nodes = [{ name = 'eu-1', rack = 'a' }] },
]
links = [{ between = ['us', 'eu'], latency_ms = 1, jitter_ms = 0, loss_percent = 0.0 }]
";

#[tokio::test(flavor = "multi_thread")]
async fn logins_survive_a_partition_and_revocations_survive_the_merge() -> Result<()> {
    let topology = tempfile::Builder::new().suffix(".toml").tempfile()?;
    std::fs::write(&topology, TWO_DATACENTERS)?;
    let path = topology.path().display().to_string().leak();
    let cluster = Cluster::start_with(path, &["listen.password=the-bootstrap-password"]).await?;
    let mut nodes = cluster.nodes()?;
    nodes.sort_by_key(|node| node.name.clone());
    let (eu, us) = (&nodes[0], &nodes[1]);
    let password = secret(&cluster, "user create ann --role write:redis --dc us", "password")?;
    cli(&cluster, "user create bot --no-password --role read:redis --dc us")?;
    let created = cli(&cluster, "token create bot --dc us")?;
    assert_eq!(created["pending_nodes"], json!([]));
    let (ann, bot) = (("ann", password.as_str()), ("bot", created["token"].as_str().unwrap()));
    let backup = rest(us, ("default", ROOT), "POST /v1/users/export", "").1;
    let backup = json!({ "directory": serde_json::from_str::<Value>(&backup)?["directory"] });

    cluster.meridian(&["dev", "partition", "us", "eu"])?;
    cluster.meridian(&["dev", "kill", &eu.name])?;
    cluster.meridian(&["dev", "start", &eu.name])?;
    eventually("eu serves alone", async || rest(eu, ann, "GET /v1/tables", "").0 == 200).await?;
    let mut writer = login(eu, ann)?;
    let mut subscribers = Vec::new();
    for (user, secret) in [ann, bot] {
        let mut stream = TcpStream::connect(&eu.resp)?;
        stream.set_read_timeout(Some(meridian_tests::PATIENCE))?;
        write!(stream, "HELLO 3 AUTH {user} {secret}\r\nSUBSCRIBE news\r\n")?;
        subscribers.push(stream);
    }
    eventually("both subscribe", || {
        std::future::ready(tell(&mut writer, "PUBLISH news 1") == ":2")
    })
    .await?;

    let revoked =
        cli(&cluster, &format!("token revoke {} --dc us", created["id"].as_str().unwrap()))?;
    assert_eq!(revoked["pending_nodes"], json!([eu.name]));
    cli(&cluster, "user revoke ann write:redis --dc us")?;
    cli(&cluster, "user revoke ann write:redis --dc eu")?;
    assert!(tell(&mut writer, "PUBLISH news 2").starts_with("-NOPERM"));
    cli(&cluster, "user grant ann write:redis monitor --dc eu")?;
    assert_eq!(tell(&mut writer, "PUBLISH news 3"), ":1");
    cli(&cluster, "user create twin --no-password --role admin:* --dc us")?;
    let earlier = secret(&cluster, "token create twin --dc us", "token")?;
    cli(&cluster, "user create twin --no-password --role monitor --dc eu")?;

    cluster.meridian(&["dev", "heal"])?;
    for mut subscriber in subscribers {
        subscriber.read_to_end(&mut Vec::new())?;
    }
    eventually("us has merged", async || rest(us, ann, "GET /metrics", "").0 == 200).await?;
    assert_eq!(rest(us, ("default", ROOT), "POST /v1/users/import", &backup.to_string()).0, 200);
    assert!(tell(&mut writer, "GET k").starts_with("-NOPERM"));
    for node in [us, eu] {
        assert_eq!(rest(node, bot, "GET /v1/tables", "").0, 401);
        let users = cli(&cluster, &format!("user list --dc {}", node.datacenter))?;
        assert_eq!(users["users"][0]["roles"], json!(["monitor"]));
        assert_eq!(users["users"][2]["roles"], json!(["monitor"]), "only the later twin remains");
        assert_eq!(rest(node, ("twin", &earlier), "GET /v1/tables", "").0, 401);
    }
    cli(&cluster, "user password ann --dc us")?;
    assert_eq!(tell(&mut writer, "PING"), "");
    assert_eq!(rest(eu, ann, "GET /v1/tables", "").0, 401);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_node_refuses_web_pages_and_closes_with_its_first_user() -> Result<()> {
    let cluster = Cluster::start("one-node").await?;
    let node = &cluster.nodes()?.remove(0);
    assert_eq!(resp(&node.resp, &["SET", "k", "v"])?, "+OK");
    let mut faults = Vec::new();
    let truncate = "POST /v1/tables/redis.db1:truncate";
    if http(&node.rest, &format!("{truncate}\r\nOrigin: https://site.example"), "")?.0 != 403 {
        faults.push("a foreign origin");
    }
    let mut stream = TcpStream::connect(&node.rest)?;
    write!(stream, "{truncate} HTTP/1.1\r\nHost: site.example\r\nConnection: close\r\n\r\n")?;
    if !std::io::read_to_string(stream)?.starts_with("HTTP/1.1 403") {
        faults.push("a foreign host");
    }
    exchange(&node.resp, "POST / HTTP/1.1\r\nHost: localhost\r\n\r\nSET posted 1\r\n")?;
    if resp(&node.resp, &["EXISTS", "posted"])? != ":0" {
        faults.push("HTTP on the RESP port");
    }
    if !http(&node.rest, "GET /v1/kv/redis/db0/k", "")?
        .1
        .contains("x-content-type-options: nosniff")
    {
        faults.push("a value without nosniff");
    }
    let keys = format!("{{\"keys\":[{}\"k\"]}}", "\"k\",".repeat(500_000));
    if http(&node.rest, "POST /v1/kv/redis/db0:mget", &keys)?.0 != 413 {
        faults.push("a list that is parsed before its length is checked");
    }
    assert!(faults.is_empty(), "{faults:?}");

    let mut anonymous = Resp::connect(&node.resp)?;
    assert_eq!(tell(&mut anonymous, "GET k"), "v");
    let refused = cluster.meridian(&["user", "create", "ann", "--role", "read:*"]).unwrap_err();
    assert!(refused.to_string().contains("at least one user must have"), "{refused}");
    let created = cluster.meridian(&["user", "create", "root", "--role", "admin:*"])?;
    let root = ("root", created["password"].as_str().unwrap());
    assert_eq!(tell(&mut anonymous, "GET k"), "");
    assert!(resp(&node.resp, &["GET", "k"])?.starts_with("-NOAUTH"));
    assert_eq!(http(&node.rest, "GET /v1/kv/redis/db0/k", "")?.0, 401);
    assert_eq!(rest(node, root, "GET /v1/kv/redis/db0/k", ""), (200, "v".to_owned()));
    assert_eq!(rest(node, root, "POST /v1/users/drop", r#"{"name":"root"}"#).0, 400);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rate_limit_applies_to_one_user_in_every_protocol_and_is_named() -> Result<()> {
    let cluster =
        Cluster::start_with("one-node", &["listen.password=the-bootstrap-password"]).await?;
    let node = &cluster.nodes()?.remove(0);
    let password = secret(&cluster, "user create ann --role admin:*", "password")?;
    let ann = ("ann", password.as_str());
    let (mut limited, mut other) = (login(node, ann)?, login(node, ("default", ROOT))?);
    assert_eq!(other.tell(&["SET", "large", &"x".repeat(10_000)])?, "+OK");
    // Each of these commands uses up many minutes of its limit.
    let many = format!("MSET{}", String::from_iter((0..900).map(|n| format!(" {{k}}{n} v"))));
    // This one makes a request for each slot, and must not be stopped halfway.
    let spread = format!("DEL{}", String::from_iter((0..300).map(|n| format!(" k{n}"))));
    for (unit, command) in [("bytes", "GET large"), ("requests", &many), ("requests", &spread)] {
        cli(&cluster, &format!("user limit ann --{unit}-per-second 1"))?;
        assert_eq!(cli(&cluster, "user limits")?["users"][0]["name"], "ann");
        assert!(!tell(&mut limited, command).starts_with('-'));
        let named = format!("limit: 1 {unit} per second for this user");
        for command in ["SET k v", "INCR k", "PUBLISH news hello"] {
            let reply = tell(&mut limited, command);
            assert!(reply.contains(&named), "{command}: {reply}");
        }
        assert!(rest(node, ann, "GET /v1/kv/redis/db0/k", "").1.contains(&named));
        assert_eq!(tell(&mut other, "EXISTS k"), ":0");
        let lift = format!(r#"{{"name":"ann","{unit}_per_second":0}}"#);
        assert_eq!(rest(node, ann, "POST /v1/users/limits", &lift).0, 200);
        assert_eq!(tell(&mut limited, "EXISTS k"), ":0");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_full_of_ended_tokens_takes_new_ones_and_a_stale_node_revives_none()
-> Result<()> {
    let settings = &["listen.password=the-bootstrap-password"];
    let cluster = Cluster::start_with("three-node", settings).await?;
    let (nodes, root) = (cluster.nodes()?, ("default", ROOT));
    let call = |request: &str, body: Value| -> Result<Value> {
        let (status, reply) =
            rest(&nodes[0], root, &format!("{request}?timeout=1m"), &body.to_string());
        anyhow::ensure!(status == 200, "{request}: {status} {reply}");
        Ok(serde_json::from_str(&reply)?)
    };
    let export =
        || Ok::<_, anyhow::Error>(call("POST /v1/users/export", json!({}))?["directory"].take());
    let create = || call("POST /v1/tokens", json!({ "user": "bot" }));
    // Long ids fill it with fewer entries.
    let ended = (0..3_400).map(|id| (format!("{id:0128x}"), json!({ "revocations": [0] })));
    let tokens = serde_json::Map::from_iter(ended);
    let bot = json!({ "password_version": 0, "roles": {}, "tokens": tokens });
    let full = json!({ "version": 1, "users": { "bot": { "value": bot } } });
    call("POST /v1/users/import", json!({ "directory": full.to_string() }))?;
    eventually("the cluster protocol allows version 3", async || {
        create().is_ok() && export().is_ok_and(|it| it.to_string().contains("seen"))
    })
    .await?;

    let (revoked, kept, backup) = (create()?, create()?, export()?);
    cluster.meridian(&["dev", "kill", &nodes[2].name])?;
    call("POST /v1/tokens/revoke", json!({ "id": revoked["id"] }))?;
    call("POST /v1/users/import", json!({ "directory": backup }))?;
    cluster.meridian(&["dev", "start", &nodes[2].name])?;
    let status = |node: &Node, created: &Value| {
        let token = created["token"].as_str().unwrap_or_default();
        rest(node, ("bot", token), "GET /v1/tables", "").0
    };
    for node in nodes.iter().rev() {
        eventually("only the revoked token is refused", async || {
            status(node, &kept) == 200 && status(node, &revoked) == 401
        })
        .await?;
    }
    Ok(())
}
