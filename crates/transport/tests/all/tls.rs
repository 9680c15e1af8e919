//! Mutual TLS: a link needs the right node's certificate at both ends.

use std::sync::Arc;
use std::time::Duration;

use meridian_tls::{Authority, CERTIFICATE_VALIDITY, Mode, NodeTls, NodeTlsOptions};
use meridian_transport::{Class, Links, Tcp};
use meridian_types::NodeId;
use tempfile::TempDir;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;

use crate::support::{FAILSAFE, Node, Proxy, Recorder, eventually, link, options, peer, start};

/// Starts node `id` with the certificate of node `certified`.
async fn start_tls(ca: &TempDir, id: u32, certified: u32, mode: Mode) -> Node {
    let name = format!("node-{certified}");
    let [cert, key] =
        ["crt", "key"].map(|extension| ca.path().join(&name).with_extension(extension));
    let issued =
        Authority::open_or_create(ca.path()).unwrap().issue_node(&name, &[], CERTIFICATE_VALIDITY);
    issued.unwrap().write(&cert, &key).unwrap();
    let mut tls = NodeTlsOptions::new(&name, cert, key, Some(ca.path().join("ca.crt")));
    tls.internode = mode;
    let (tls, recorder) = (Some(NodeTls::load(&tls).unwrap()), Recorder::new());
    let links = Links::start_with_tls(Arc::new(Tcp), tls, options(id), recorder.clone());
    let links = links.await.unwrap();
    Node { id: NodeId(id), links, recorder }
}

async fn reports(node: &Node, text: &str) {
    let problem = || node.links.states().remove(0).problem;
    eventually(text, || problem().is_some_and(|it| it.to_string().contains(text))).await;
}

#[tokio::test]
async fn neighbouring_modes_carry_messages() {
    use Mode::{Off, Optional, Required};
    let ca = tempfile::tempdir().unwrap();
    for (first, second) in [(Off, Optional), (Optional, Required), (Required, Required)] {
        let (one, two) = (start_tls(&ca, 1, 1, first).await, start_tls(&ca, 2, 2, second).await);
        link(&one, &two).await;
        let message = vec![7; 1 << 20];
        two.send(one.id, Class::Foreground, message.clone()).await;
        one.recorder.until("received", |record| record.of(Class::Foreground) == [&message]).await;
    }
}

#[tokio::test]
async fn a_stream_continues_after_its_socket_was_full() {
    const MESSAGES: usize = 48;
    let ca = tempfile::tempdir().unwrap();
    let one = start_tls(&ca, 1, 1, Mode::Required).await;
    let two = start_tls(&ca, 2, 2, Mode::Required).await;
    let slow = Proxy::throttled(two.addr(), Duration::from_micros(250)).await;
    one.links.set_peers(vec![peer(2, slow.addr)]);
    two.links.set_peers(vec![peer(1, one.addr())]);
    one.up(two.id).await;
    for _ in 0..MESSAGES {
        one.send(two.id, Class::Foreground, vec![7; 256 << 10]).await;
    }
    eventually("a backlog", || one.links.is_backlogged(two.id)).await;
    two.recorder
        .until("received", |it| it.messages.len() == MESSAGES || it.changes.len() > 1)
        .await;
    assert_eq!(two.recorder.look(|record| record.messages.len()), MESSAGES);
    eventually("no backlog", || !one.links.is_backlogged(two.id)).await;
}

#[tokio::test]
async fn the_certificate_of_another_node_is_refused_in_both_directions() {
    let ca = tempfile::tempdir().unwrap();
    let one = start_tls(&ca, 1, 1, Mode::Required).await;
    let two = start_tls(&ca, 2, 3, Mode::Required).await;
    one.links.set_peers(vec![peer(2, two.addr())]);
    two.links.set_peers(vec![peer(1, one.addr())]);
    reports(&one, "TLS handshake failed: the certificate belongs to node-3, not to node-2").await;
    reports(&two, "was lost: the certificate belongs to node-3, not to node-2").await;
    assert!(one.recorder.look(|record| record.changes.is_empty()));
}

#[tokio::test]
async fn required_tls_neither_dials_nor_accepts_plaintext() {
    let ca = tempfile::tempdir().unwrap();
    let (one, two) = (start_tls(&ca, 1, 1, Mode::Required).await, start(options(2)).await);
    one.links.set_peers(vec![peer(2, two.addr())]);
    two.links.set_peers(vec![peer(1, one.addr())]);
    reports(&one, "the other side does not use TLS").await;
    reports(&two, "the connection was lost").await;
    assert_eq!(two.links.states()[0].protocol, None, "no handshake was answered");
}

#[tokio::test]
async fn a_silent_connection_is_closed() {
    let mut options = options(1);
    options.dial_timeout /= 20;
    let node = start(options).await;
    node.links.set_peers(Vec::new());
    let mut silent = TcpStream::connect(node.addr()).await.unwrap();
    tokio::time::timeout(FAILSAFE, silent.read_to_end(&mut Vec::new())).await.unwrap().unwrap();
}
