//! A write that waited at a paused node, and that its client has repeated elsewhere.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::Result;
use meridian_tests::Cluster;
use meridian_tests::release::values;
use meridian_tests::sockets::http;

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_resumes_does_not_undo_later_writes() -> Result<()> {
    let cluster = Cluster::start("three-node").await?;
    cluster.meridian(&["table", "create", "app.users", "--policy", "lww"])?;
    cluster.wait_until_whole().await?;
    let nodes = cluster.nodes()?;
    let put = |key: u32| format!("PUT /v1/kv/app/users/{key}");
    let id = |key: u32| format!("Idempotency-Key: 00000000-0000-4000-8000-{key:012}");
    let mut abandoned =
        Vec::from_iter((0..40).map(|_| TcpStream::connect(&nodes[0].rest).unwrap()));

    cluster.meridian(&["dev", "pause", &nodes[0].name])?;
    for (key, socket) in (0..).zip(&mut abandoned) {
        let rest = "Host: meridian\r\nContent-Length: 5\r\n\r\nfirst";
        socket.write_all(format!("{} HTTP/1.1\r\n{}\r\n{rest}", put(key), id(key)).as_bytes())?;
    }
    // A client gives up after this time.
    abandoned[0].set_read_timeout(Some(Duration::from_millis(300)))?;
    assert!(abandoned[0].read_exact(&mut [0]).is_err());
    abandoned.iter().try_for_each(|it| it.set_read_timeout(Some(Duration::from_secs(60))))?;
    for key in (0..40).rev() {
        assert_eq!(http(&nodes[1].rest, &format!("{}\r\n{}", put(key), id(key)), "first")?.0, 204);
        assert_eq!(http(&nodes[1].rest, &put(key), "second")?.0, 204);
    }
    cluster.meridian(&["dev", "resume", &nodes[0].name])?;
    abandoned.iter_mut().try_for_each(|socket| socket.read_exact(&mut [0]))?;

    cluster.wait_until_whole().await?;
    for key in 0..40 {
        let get = format!("GET /v1/kv/app/users/{key}?consistency=ALL");
        assert_eq!(values(&nodes[1], &get)?, "second", "key {key}");
    }
    Ok(())
}
