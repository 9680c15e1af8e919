//! The caches and the storage keys of a real node, as its metrics show them.

use std::fs;

use meridian_tests::sockets::{Resp, http};
use meridian_tests::{Server, eventually};

use crate::config_keys::metric;

pub(crate) async fn start(storage: &str) -> (tempfile::TempDir, Server) {
    let folder = tempfile::tempdir().unwrap();
    let config = format!("cluster.secret = '0123456789abcdef'\nstorage = {{ {storage} }}\n");
    fs::write(folder.path().join("node.toml"), config).unwrap();
    let server = Server::start(folder.path()).await.unwrap();
    (folder, server)
}

fn cache(server: &Server, name: &str, level: &str) -> u64 {
    metric(server, &format!("meridian_cache_{name}{{level=\"{level}\"}}"))
}

fn send(server: &Server, request: &str, body: &str) -> String {
    let (status, _, reply) = http(&server.rest, request, body).unwrap();
    assert!(status < 300, "{request}: {status} {reply}");
    reply
}

/// Reads two siblings twice through a merge function.
fn merge_twice(server: &Server) {
    send(server, "POST /v1/keyspaces", r#"{"name": "app"}"#);
    let table = r#"{"name": "app.high", "options": {"merge": {"function": "max"}}}"#;
    send(server, "POST /v1/tables", table);
    for value in ["7", "3"] {
        send(server, "PUT /v1/kv/app/high/k", value);
    }
    for _ in 0..2 {
        assert_eq!(send(server, "GET /v1/kv/app/high/k", ""), "7");
    }
}

#[tokio::test]
async fn hot_commands_and_merges_are_served_from_the_caches() {
    let (_folder, server) = start("memory_mb = 64").await;
    let mut client = Resp::connect(&server.resp).unwrap();
    for round in 0..200 {
        let value = round.to_string();
        assert_eq!(client.tell(&["SET", "string", &value]).unwrap(), "+OK");
        assert_eq!(client.tell(&["GET", "string"]).unwrap(), value);
        assert_eq!(client.tell(&["INCR", "number"]).unwrap(), format!(":{}", round + 1));
        client.tell(&["HSET", "hash", "field", &value]).unwrap();
        client.tell(&["SADD", "set", "member"]).unwrap();
    }
    eventually("the hits are reported", async || cache(&server, "hits_total", "l1") > 2_000)
        .await
        .unwrap();
    assert!(cache(&server, "misses_total", "l1") < 100, "{}", send(&server, "GET /metrics", ""));
    assert!(cache(&server, "size_bytes", "l1") > 0);

    merge_twice(&server);
    assert_eq!(["hits_total", "misses_total"].map(|it| cache(&server, it, "merge")), [1, 1]);
}

#[tokio::test]
async fn the_row_cache_can_be_disabled() {
    let (_folder, server) = start("memory_mb = 64, row_cache_mb = 0").await;
    merge_twice(&server);
    send(&server, "POST /v1/flush?timeout=1m", "");
    for _ in 0..2 {
        assert_eq!(send(&server, "GET /v1/kv/app/high/k", ""), "7");
    }
    eventually("the block cache serves the row", async || {
        cache(&server, "hits_total", "block") > 0
    })
    .await
    .unwrap();
    assert_eq!(["l1", "merge"].map(|level| cache(&server, "hits_total", level)), [0, 0]);
}

#[tokio::test]
async fn the_compaction_limit_reaches_the_engine() {
    let (_folder, server) = start("memory_mb = 64, compaction_mb_per_s = 3").await;
    let limit = || metric(&server, "meridian_compaction_limit_bytes_per_second");
    eventually("the engine reports the limit", async || limit() == 3 << 20).await.unwrap();
}
