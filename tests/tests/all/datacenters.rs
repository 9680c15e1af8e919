//! A cluster of one node becomes one of two other datacenters, while a client writes and checks what it reads.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use meridian_client::{Client, ClientOptions, Table};
use meridian_tests::{Cluster, Newcomer, PATIENCE};
use meridian_types::ConsistencyLevel;

/// Writes key after key, and reads each of them again and again, until it is told to stop. How many it
/// wrote.
async fn check(table: Table, stop: Arc<AtomicBool>) -> u32 {
    let mut written = 0;
    while !stop.load(Ordering::Relaxed) {
        table.put(format!("key {written}"), format!("value {written}")).await.unwrap();
        written += 1;
        for key in [written - 1, written / 2, written / 3] {
            assert_eq!(read(&table, key).await, [format!("value {key}")], "key {key}");
        }
    }
    written
}

async fn read(table: &Table, key: u32) -> Vec<String> {
    let got = table.get(format!("key {key}")).await.unwrap();
    got.values.iter().map(|read| String::from_utf8(read.value.to_vec()).unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn datacenters_come_are_filled_and_go_and_nobody_notices() {
    let cluster = Cluster::start("one-node").await.unwrap();
    let (eu, us) = (("eu-1", "eu", "10"), ("us-1", "us", "20"));
    let new = [eu, us].map(|(node, dc, number)| {
        Newcomer::start(&cluster, node, &format!("{dc}/a/{number}")).unwrap()
    });
    cluster.meridian(&["table", "create", "grown.kv", "--policy", "lww"]).unwrap();
    for ((node, dc, number), new) in [eu, us].iter().zip(&new) {
        let join = ["layout", "join", node, "--datacenter", dc, "--new-datacenter", "--commit"];
        let of = ["--node-id", number, "--rack", "a", "--internode-address", &new.links];
        cluster.meridian(&[&join[..], &of[..]].concat()).unwrap();
    }
    let doors = cluster.nodes().unwrap().into_iter().map(|node| node.grpc);
    let mut options = ClientOptions::new(doors.chain(new.iter().map(|new| new.grpc.clone())));
    options.timeout = PATIENCE;
    let client = Client::connect(options).await.unwrap();
    let table = client.table("grown.kv").unwrap().at(ConsistencyLevel::Quorum);
    let stop = Arc::new(AtomicBool::new(false));
    let checks = tokio::spawn(check(table.clone(), Arc::clone(&stop)));
    let replicas = |dc: &str, count: &str| {
        let change = ["layout", "set-replication", "grown", count, "--datacenter", dc];
        cluster.meridian(&[&change[..], &["--commit", "--wait"]].concat()).unwrap()
    };
    let held = |view: &serde_json::Value, node: &str| view["nodes"][node]["vnodes"].as_u64();
    assert!(held(&replicas("eu", "1"), "eu-1") > Some(0));
    assert!(held(&replicas("us", "1"), "us-1") > Some(0));
    replicas("local", "0");
    stop.store(true, Ordering::Relaxed);
    let written = checks.await.unwrap();
    assert!(written > 50, "{written} writes say little");
    for key in 0..written {
        assert_eq!(read(&table, key).await.len(), 1, "key {key} of {written}");
    }
}
