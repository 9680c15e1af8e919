//! Name resolution, against a mock resolver.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures::future::{BoxFuture, pending};
use meridian_transport::{Links, Listener, Socket, Sockets, Tcp};
use meridian_types::NodeId;

use crate::support::*;

/// The mock never answers a connection to this address.
const BLACK_HOLE: &str = "black hole";

const DIAL_TIMEOUT: Duration = Duration::from_millis(300);

struct MockResolver {
    delay: Duration,
    addresses: Vec<String>,
    lookups: AtomicU32,
}

impl Sockets for MockResolver {
    fn resolve<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<Vec<String>>> {
        self.lookups.fetch_add(1, Ordering::Relaxed);
        Box::pin(async {
            // The name server hangs for the whole delay.
            let _elapsed = tokio::time::timeout(self.delay, pending::<()>()).await;
            Ok(self.addresses.clone())
        })
    }

    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Socket>>> {
        match address.parse::<SocketAddr>() {
            Ok(_) => Tcp.connect(address),
            Err(_) => Box::pin(pending()),
        }
    }

    fn listen(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
        Tcp.listen(address)
    }
}

/// Node 1, which finds node 2 by a name that resolves to `first` and then to the real address.
async fn by_name(delay: Duration, first: Option<&str>) -> (Node, Node, Arc<MockResolver>) {
    let two = start(options(2)).await;
    let addresses = first.map(str::to_owned).into_iter().chain([two.addr().to_string()]).collect();
    let resolver = Arc::new(MockResolver { delay, addresses, lookups: AtomicU32::new(0) });
    let (mut options, recorder) = (options(1), Recorder::new());
    options.dial_timeout = DIAL_TIMEOUT;
    let links = Links::start_on(resolver.clone(), options, recorder.clone()).await.unwrap();
    links.set_peers(vec![peer(2, "two.invalid:7000")]);
    two.links.set_peers(vec![peer(1, links.local_addr())]);
    (Node { id: NodeId(1), links, recorder }, two, resolver)
}

#[tokio::test]
async fn a_lookup_may_take_longer_than_the_dial_timeout() {
    let (one, two, _) = by_name(DIAL_TIMEOUT * 2, None).await;
    one.up(two.id).await;
    assert_eq!(one.links.states()[0].address, "two.invalid:7000");
}

#[tokio::test]
async fn an_address_that_does_not_answer_does_not_hide_the_next_one() {
    let (one, two, _) = by_name(Duration::ZERO, Some(BLACK_HOLE)).await;
    one.up(two.id).await;
}

#[tokio::test]
async fn a_lookup_that_hangs_is_shared_reported_and_retried() {
    let (one, _two, resolver) = by_name(FAILSAFE * 2, None).await;
    let lookups = || resolver.lookups.load(Ordering::Relaxed);
    eventually("a second lookup", || lookups() > 1).await;
    assert_eq!(lookups(), 2, "the three classes share one lookup");
    let problem = one.links.states()[0].problem.clone().unwrap().to_string();
    assert!(problem.contains("name resolution timed out"), "{problem}");
}
