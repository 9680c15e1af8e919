//! Links between datacenters whose connections stall or die without notice, at the default
//! settings and in virtual time.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, pending};
use meridian_transport::{Class, LinkOptions, Links, Listener, Peer, Socket, Sockets};
use meridian_types::{DcId, NodeId};
use parking_lot::Mutex;
use tokio::io::{DuplexStream, copy_bidirectional, duplex};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, interval};

use crate::support::*;

const BUFFER_BYTES: usize = 64 << 10;

/// Connections in memory. A node's name is its port, and its address is `name/moves`.
#[derive(Default)]
struct Network {
    hosts: Mutex<BTreeMap<String, Host>>,
    connections: Mutex<Vec<Connection>>,
}

struct Host {
    moves: u32,
    incoming: mpsc::Sender<DuplexStream>,
}

struct Connection {
    to: String,
    flows: watch::Sender<bool>,
}

struct Incoming(SocketAddr, tokio::sync::Mutex<mpsc::Receiver<DuplexStream>>);

impl Listener for Incoming {
    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.0)
    }

    fn accept(&self) -> BoxFuture<'_, io::Result<Box<dyn Socket>>> {
        Box::pin(async {
            let socket: Box<dyn Socket> = Box::new(self.1.lock().await.recv().await.unwrap());
            Ok(socket)
        })
    }
}

impl Sockets for Network {
    fn resolve<'a>(&'a self, name: &'a str) -> BoxFuture<'a, io::Result<Vec<String>>> {
        Box::pin(async move { Ok(vec![format!("{name}/{}", self.hosts.lock()[name].moves)]) })
    }

    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Socket>>> {
        let ((name, moves), hosts) = (address.split_once('/').unwrap(), self.hosts.lock());
        if hosts[name].moves.to_string() != moves {
            return Box::pin(pending());
        }
        let ((dialed, near), (far, accepted)) = (duplex(BUFFER_BYTES), duplex(BUFFER_BYTES));
        let (flows, gate) = watch::channel(true);
        tokio::spawn(carry(near, far, gate));
        self.connections.lock().push(Connection { to: name.to_owned(), flows });
        hosts[name].incoming.try_send(accepted).unwrap();
        let socket: Box<dyn Socket> = Box::new(dialed);
        Box::pin(async { Ok(socket) })
    }

    fn listen(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
        let (incoming, sockets) = mpsc::channel(16);
        self.hosts.lock().insert(address.port().to_string(), Host { moves: 0, incoming });
        let listener: Box<dyn Listener> = Box::new(Incoming(address, sockets.into()));
        Box::pin(async { Ok(listener) })
    }
}

async fn carry(mut near: DuplexStream, mut far: DuplexStream, mut gate: watch::Receiver<bool>) {
    while gate.wait_for(|flows| *flows).await.is_ok() {
        tokio::select! {
            biased;
            Ok(()) = gate.changed() => {}
            _ = copy_bidirectional(&mut near, &mut far) => return,
        }
    }
}

impl Network {
    /// Gives a node a new address. The old one and all connections fall silent.
    fn move_node(&self, node: NodeId) {
        self.hosts.lock().get_mut(&node.0.to_string()).unwrap().moves += 1;
        for connection in self.connections.lock().iter() {
            connection.flows.send_replace(false);
        }
    }

    /// Stalls or resumes the foreground connection to a node, which is dialed last.
    fn set_foreground(&self, to: NodeId, flows: bool) {
        let connections = self.connections.lock();
        connections.iter().rfind(|it| it.to == to.0.to_string()).unwrap().flows.send_replace(flows);
    }

    /// Nodes 1 and 2, each in a datacenter of its own, with a link that has gone idle.
    async fn two_datacenters() -> (Arc<Self>, [Node; 2]) {
        let network = Arc::new(Self::default());
        let nodes = [network.start(1).await, network.start(2).await];
        for (node, other) in nodes.iter().zip([2_u8, 1]) {
            let (id, dc) = (NodeId(other.into()), DcId(other.into()));
            node.links.set_peers(vec![Peer { id, address: other.to_string(), dc }]);
        }
        nodes[0].up(nodes[1].id).await;
        nodes[1].up(nodes[0].id).await;
        pass(Duration::from_secs(5), || {}).await;
        (network, nodes)
    }

    async fn start(self: &Arc<Self>, id: u8) -> Node {
        let listen = ([127, 0, 0, 1], u16::from(id)).into();
        let mut options = LinkOptions::new(listen, options(id.into()).handshake);
        options.shards = Some((1, DcId(id.into())));
        let recorder = Recorder::new();
        let links = Links::start_on(self.clone(), options, recorder.clone()).await.unwrap();
        Node { id: NodeId(id.into()), links, recorder }
    }
}

const STEP: Duration = Duration::from_millis(100);

/// Lets virtual time pass, with a call at each step.
async fn pass(time: Duration, each_step: impl Fn()) {
    let (end, mut steps) = (Instant::now() + time, interval(STEP));
    while steps.tick().await < end {
        each_step();
    }
}

fn ups(node: &Node) -> u64 {
    node.links.stats()[0].ups
}

#[tokio::test(start_paused = true)]
async fn a_node_that_moves_is_reached_again_in_every_class() {
    // The node with the lower ID pings more often, so both take each part.
    for (moved, sender) in
        [0, 1].into_iter().flat_map(|it| [(it, None), (it, Some(0)), (it, Some(1))])
    {
        let (network, nodes) = Network::two_datacenters().await;
        network.move_node(nodes[moved].id);
        pass(Duration::from_secs(7), || {
            if let Some(from) = sender {
                let _refused =
                    nodes[from].links.send(nodes[1 - from].id, Class::Foreground, "data".into());
            }
        })
        .await;
        for (from, to) in [(&nodes[0], &nodes[1]), (&nodes[1], &nodes[0])] {
            assert!(from.links.is_up(to.id), "moved {moved}, sender {sender:?}");
            for class in Class::EVERY {
                from.send(to.id, class, "after").await;
                to.recorder
                    .until("a message", |it| it.of(class).iter().any(|it| it == "after"))
                    .await;
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_connection_that_stalls_while_another_delivers_loses_nothing() {
    let (network, [one, two]) = Network::two_datacenters().await;
    network.set_foreground(two.id, false);
    one.send(two.id, Class::Foreground, "late").await;
    pass(Duration::from_secs(10), || {}).await;
    assert!(two.recorder.look(|it| it.messages.is_empty()));
    network.set_foreground(two.id, true);
    two.recorder.until("the message", |it| it.of(Class::Foreground) == ["late"]).await;
    assert_eq!((ups(&one), ups(&two)), (1, 1));
}
