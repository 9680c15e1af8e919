//! Work that was queued, blocked or subscribed before a right was withdrawn.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

use anyhow::Result;
use meridian_tests::{Cluster, PATIENCE, eventually};

use crate::blocking::words;
use crate::client::Client;
use crate::client::Value::Integer;

const ROOT: &str = "the-bootstrap-password";

/// Sends the head of an HTTP request, and returns the connection once it has this status.
fn begin(address: &str, head: &str, token: &str, status: &str) -> Result<BufReader<TcpStream>> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(PATIENCE))?;
    let common = format!("Host: localhost\r\nConnection: close\r\nAuthorization: Bearer {token}");
    write!(stream, "{head}\r\n{common}\r\n\r\n")?;
    let (mut reader, mut line) = (BufReader::new(stream), String::new());
    reader.read_line(&mut line)?;
    assert!(line.contains(status), "{line}");
    Ok(reader)
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_work_ends_with_the_right_that_it_needs() -> Result<()> {
    let cluster =
        Cluster::start_with("one-node", &["listen.password=the-bootstrap-password"]).await?;
    let node = &cluster.nodes()?[0];
    let cli =
        |line: &str| cluster.meridian(&Vec::from_iter(line.split(' ').chain(["--password", ROOT])));
    let connect = |secret: &str| {
        let mut client = Client::connect(&node.resp);
        assert!(client.tell(&format!("AUTH {secret}")).is_ok());
        client
    };
    let mut root = connect(ROOT);
    assert!(root.tell("SET k old").is_ok());
    for (user, withdrawal) in [("ann", "user revoke ann write:redis"), ("bob", "user drop bob")] {
        cli(&format!("user create {user} --role write:redis --no-password"))?;
        let created = cli(&format!("token create {user}"))?;
        let token = created["token"].as_str().unwrap();
        let [mut publisher, mut script, mut worker, mut subscriber] = [token; 4].map(connect);
        publisher.tell("MULTI;PUBLISH news late");
        script.tell("MULTI;EVAL return(1) 0");
        subscriber.tell("SUBSCRIBE news");
        worker.write("BLPOP jobs 0;SET k late");
        let mut is_blocked = || words(&root.tell("CLIENT LIST")).contains("flags=b");
        eventually("the pop waits", || std::future::ready(is_blocked())).await?;
        let put = "PUT /v1/kv/redis/db0/k HTTP/1.1\r\nContent-Length: 4\r\nExpect: 100-continue";
        let mut upload = begin(&node.rest, put, token, "100")?;
        let watch = begin(&node.rest, "GET /v1/watch/redis/db0 HTTP/1.1", token, "200")?;

        cli(withdrawal)?;
        if user == "ann" {
            for reply in [publisher.tell("EXEC"), script.tell("EXEC")] {
                assert!(words(&reply).starts_with("NOPERM"), "{reply:?}");
            }
            assert!(
                [worker.read(), worker.read()].iter().all(|it| words(it).starts_with("NOPERM"))
            );
        } else {
            assert!(publisher.is_closed() && script.is_closed() && worker.is_closed());
        }
        root.tell("PUBLISH news secret;RPUSH jobs secret");
        assert!(subscriber.is_closed());
        upload.get_mut().write_all(b"late")?;
        for response in [upload, watch] {
            let text = std::io::read_to_string(response)?;
            assert!(text.contains("MER-0010") && !text.contains("jobs"), "{text}");
        }
        assert_eq!(root.tell("GET k").text(), Some("old"));
        assert_eq!(root.tell("DEL jobs"), Integer(1));
    }
    Ok(())
}
