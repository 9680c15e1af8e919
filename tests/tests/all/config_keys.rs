//! Configuration keys change what a running node does. A unit test of the binary checks that every
//! key, including those that clients cannot observe, reaches its subsystem.

use std::fs;
use std::path::Path;

use meridian_tests::sockets::{Resp, http};
use meridian_tests::{Server, eventually};
use serde_json::Value;

const CONFIG: &str = "
node = { data_dir = 'elsewhere', worker_threads = 24 }
cluster = { name = 'shop', secret = '0123456789abcdef' }
storage = { workers = 5, memtable_mb = 1, wal_segment_mb = 1 }
replication = { default_consistency = 'ALL' }
gc = { interval_s = 1, max_skew_s = 1 }
verification = { interval_s = 1 }
limits = { key_bytes = 8, value_bytes = 600000, batch_keys = 3, page_rows = 2, connections = 9 }

[listen]
resp_cluster = '127.0.0.1:0'
resp_cluster_announced = 'db.example:6001'
resp_transactions = 'pipelined'
";

fn file_names(folder: &Path) -> Vec<String> {
    let entries = fs::read_dir(folder).unwrap();
    entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
}

fn get(server: &Server, path: &str) -> (u16, String) {
    let (status, _, body) = http(&server.rest, &format!("GET {path}"), "").unwrap();
    (status, body)
}

pub(crate) fn metric(server: &Server, name: &str) -> u64 {
    let (_, all) = get(server, "/metrics");
    all.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok()).unwrap_or(0)
}

fn check_threads(server: &Server) {
    let tasks = Path::new("/proc").join(server.process.id().to_string()).join("task");
    let name = |task: String| fs::read_to_string(tasks.join(task).join("comm")).ok();
    let names: Vec<_> = file_names(&tasks).into_iter().filter_map(name).collect();
    assert!(names.iter().filter(|name| *name == "serve\n").count() >= 24, "{names:?}");
    assert!(names.iter().any(|name| name == "lsm-job-4\n"), "{names:?}");
}

fn check_limits(server: &Server, client: &mut Resp) {
    let refuses = |command: &[&str]| {
        Resp::connect(&server.resp).unwrap().tell(command).is_ok_and(|it| it.starts_with('-'))
    };
    assert!(refuses(&["SET", "123456789", "v"]) && !refuses(&["SET", "12345678", "v"]));
    assert!(refuses(&["SET", "k", &"v".repeat(600_001)]));
    assert!(refuses(&["MGET", "a", "b", "c", "d"]) && !refuses(&["MGET", "a", "b", "c"]));
    assert_eq!(get(server, "/v1/kv/redis/db0?limit=3").0, 400);
    let page: Value = serde_json::from_str(&get(server, "/v1/kv/redis/db0").1).unwrap();
    assert!(page["rows"].as_array().is_some_and(|rows| rows.len() <= 2), "{page}");
    assert_eq!(client.list(&["CONFIG", "GET", "maxclients"]).unwrap(), ["maxclients", "9"]);
}

#[tokio::test]
async fn keys_change_what_a_node_does() {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("node.toml"), CONFIG).unwrap();
    let server = Server::start(folder.path()).await.unwrap();
    let mut client = Resp::connect(&server.resp).unwrap();
    let (_, cluster) = get(&server, "/v1/cluster");
    for shown in ["\"shop\"", "\"ALL\"", "db.example:6001"] {
        assert!(cluster.contains(shown), "{shown}: {cluster}");
    }

    for key in ["a", "b", "c", "d", "e"] {
        assert_eq!(client.tell(&["SET", key, &key.repeat(600_000)]).unwrap(), "+OK");
    }
    eventually("the WAL has a new segment and a memtable is flushed", async || {
        let files = file_names(&folder.path().join("elsewhere/data"));
        let is_later = |name: &String| name.starts_with("wal-") && !name.ends_with("01.log");
        files.iter().any(is_later) && files.iter().any(|name| name.ends_with(".sst"))
    })
    .await
    .unwrap();
    check_threads(&server);
    check_limits(&server, &mut client);

    // By default a transaction cannot move data between slots.
    client.tell(&["SET", "from", "v"]).unwrap();
    client.tell(&["MULTI"]).unwrap();
    client.tell(&["RENAME", "from", "to"]).unwrap();
    assert_eq!(client.list(&["EXEC"]).unwrap(), ["+OK"]);

    // By default verification runs once a day.
    let verified = || metric(&server, "meridian_last_verification_timestamp_seconds");
    eventually("a verification ends", async || verified() > 0).await.unwrap();
    let first = verified();
    eventually("another verification ends", async || verified() > first).await.unwrap();
    let collected = || metric(&server, "meridian_gc_rows_total");
    eventually("tombstones are collected", async || collected() > 0).await.unwrap();
}
