//! Clients that stop in the middle of a request or reply cannot use up a node's memory.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use meridian_tests::eventually;
use meridian_tests::sockets::{Resp, resp};

use crate::caches::start;
use crate::config_keys::metric;

const VALUE_BYTES: usize = 8 << 20;
const CLIENTS: u64 = 20;

#[tokio::test]
async fn stalled_clients_are_closed_and_others_are_served() {
    let (value, half) = ("v".repeat(VALUE_BYTES), "v".repeat(VALUE_BYTES / 2));
    let rest = "/v1/kv/redis/db0/k HTTP/1.1\r\nhost: localhost\r\n";
    for (door, request) in [
        ("resp", "GET k\r\n".to_owned()),
        ("resp", format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${VALUE_BYTES}\r\n{half}")),
        ("resp", format!("MULTI\r\n*2\r\n$4\r\nECHO\r\n${}\r\n{half}\r\n", half.len())),
        ("rest", format!("GET {rest}\r\n")),
        ("rest", format!("PUT {rest}content-length: {VALUE_BYTES}\r\n\r\n{half}")),
    ] {
        let (_folder, server) = start("memory_mb = 256").await;
        eventually("the value is stored", async || {
            resp(&server.resp, &["SET", "k", &value]).unwrap() == "+OK"
        })
        .await
        .unwrap();
        let stalled = Vec::from_iter((0..CLIENTS).map(|_| {
            let mut client =
                TcpStream::connect(if door == "resp" { &server.resp } else { &server.rest })
                    .unwrap();
            client.set_write_timeout(Some(Duration::from_millis(500))).unwrap();
            let _paused = client.write_all(request.as_bytes());
            client
        }));
        let closed = || metric(&server, &format!("meridian_door_slow_total{{door=\"{door}\"}}"));
        eventually("stalled clients are closed", async || closed() > 0).await.unwrap();
        // The stalled clients may have left a queue, for which the node refuses requests.
        let is_served = async || resp(&server.resp, &["EXISTS", "k"]).unwrap() == ":1";
        eventually("another client is served", is_served).await.unwrap();
        if request.starts_with("PUT") {
            let may_retry = |mut client: &TcpStream| {
                let mut status = [0; 12];
                client.set_nonblocking(true).unwrap();
                client.read(&mut status).is_ok() && &status == b"HTTP/1.1 429"
            };
            eventually("an upload is refused", async || stalled.iter().any(may_retry))
                .await
                .unwrap();
        }
    }
}

#[tokio::test]
async fn uploads_beyond_the_limit_wait_for_each_other() {
    let ((_folder, server), value) = (start("memory_mb = 256").await, "v".repeat(VALUE_BYTES));
    std::thread::scope(|scope| {
        for _ in 0..CLIENTS / 2 {
            scope
                .spawn(|| assert_eq!(resp(&server.resp, &["PUBLISH", "c", &value]).unwrap(), ":0"));
        }
    });
}

#[tokio::test]
async fn many_clients_with_large_values_stay_within_the_budget() {
    let (_folder, server) = start("memory_mb = 256").await;
    let resident = || metric(&server, "process_resident_memory_bytes");
    let (value, address, idle) = (&"v".repeat(200 << 10), &server.resp, resident());
    let most = std::thread::scope(|scope| {
        let write = |key: usize| resp(address, &["SET", &key.to_string(), value]).unwrap();
        // A busy machine refuses some writes.
        let client =
            move |at: usize| (0..5_usize).filter(|round| write(5 * at + round) == "+OK").count();
        let clients = Vec::from_iter((0..500).map(|at| scope.spawn(move || client(at))));
        let written: usize = clients.into_iter().map(|it| it.join().unwrap()).sum();
        assert!(written > 500, "{written}");
        resident()
    });
    assert!(most < idle + (256 << 20), "{idle} bytes grew to {most}");
}

#[tokio::test]
async fn stalled_subscribers_share_one_limit() {
    let ((_folder, server), message) = (start("memory_mb = 256").await, "m".repeat(100 << 10));
    let mut publisher = Resp::connect(&server.resp).unwrap();
    let _stalled = ["a", "b", "c", "d", "e"].map(|channel| {
        let mut subscriber = Resp::connect(&server.resp).unwrap();
        subscriber.list(&["SUBSCRIBE", channel]).unwrap();
        // This stays below the limit of one subscriber.
        for _ in 0..300 {
            publisher.tell(&["PUBLISH", channel, &message]).unwrap();
        }
        subscriber
    });
    let closed = || metric(&server, "meridian_door_slow_total{door=\"resp\"}");
    eventually("stalled subscribers are closed", async || closed() > 0).await.unwrap();
}
