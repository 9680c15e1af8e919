//! Link proxies: each listens where one datacenter's nodes dial one node of another, and forwards
//! both directions under the conditions of the way between the two datacenters.
//!
//! A way is directed: what travels from `us` to `eu` is under the conditions of the way us → eu,
//! whoever dialled. So a one-way cut also stops the answers on connections dialled the other way.

mod bandwidth;
mod connection;
#[cfg(test)]
mod tests;
mod way;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, OptionFuture};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

pub use bandwidth::Bandwidth;
pub use way::{Conditions, WayStatus};

use connection::Connection;
use way::Way;

/// Most connections through one proxy at a time: three classes of messages from each of a dozen
/// nodes, and what redials leave behind during a cut. A further one is closed at once.
const MAX_CONNECTIONS: usize = 256;

/// The same for a proxy with taps, which an application's connection pools use.
const MAX_TAPPED_CONNECTIONS: usize = 4_096;

/// A failed accept fails again until a file is closed, so retrying at once would flood the log.
const ACCEPT_PAUSE: Duration = Duration::from_millis(250);

/// One proxy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProxySpec {
    /// The datacenter that dials.
    pub from: String,
    /// The datacenter that is dialled.
    pub to: String,
    /// The node that is dialled.
    pub node: String,
    /// Where to listen; port 0 takes a free one.
    pub listen: SocketAddr,
    /// Where the node listens.
    pub target: SocketAddr,
}

/// Why a proxy does not run, or a command was refused. No link was changed.
#[derive(Debug, thiserror::Error)]
pub enum ProxyError {
    /// The proxy's address is taken.
    #[error("the link proxy {from} → {node} cannot listen on {listen}")]
    Listen {
        /// The datacenter that would dial.
        from: String,
        /// The node that would be dialled.
        node: String,
        /// The address.
        listen: SocketAddr,
        /// Why.
        source: io::Error,
    },
    /// There is no link between these two.
    #[error("there is no link from `{from}` to `{to}`; {known}")]
    UnknownLink {
        /// One end.
        from: String,
        /// The other.
        to: String,
        /// The links that there are.
        known: String,
    },
}

/// Sees one connection from its client's side. No bytes mean the end of a direction.
pub(crate) trait Tap: Send {
    fn sent(&mut self, bytes: &[u8]);
    fn received(&mut self, bytes: &[u8]);
    /// The target did not accept the connection.
    fn refused(&mut self);
}

/// Makes the tap of each new connection from the addresses of its client and of the proxy.
pub(crate) type Taps =
    Box<dyn Fn(SocketAddr, SocketAddr) -> BoxFuture<'static, Box<dyn Tap>> + Send + Sync>;

type Ways = BTreeMap<(String, String), Arc<Way>>;

/// Running proxies, and the controls of the links that they stand for. Dropping it closes all.
#[derive(Debug, Default)]
pub struct LinkProxies {
    ways: Ways,
    addresses: BTreeMap<(String, String), SocketAddr>,
    /// Each owns its connections; aborted when dropped.
    listeners: JoinSet<()>,
}

impl LinkProxies {
    /// Starts every proxy; all links begin under `conditions(from, to)`. `seed` decides jitter and
    /// loss.
    ///
    /// # Errors
    /// An address that cannot be listened at; none of the proxies runs then.
    pub async fn start(
        specs: Vec<ProxySpec>,
        conditions: impl Fn(&str, &str) -> Conditions,
        seed: u64,
    ) -> Result<Self, ProxyError> {
        let mut proxies = Self::default();
        for (number, spec) in (0u64..).zip(specs) {
            proxies.add(spec, &conditions, seed.wrapping_add(number << 32), None).await?;
        }
        Ok(proxies)
    }

    /// Starts one more proxy, and returns where it listens. `conditions` applies to new links.
    pub(crate) async fn add(
        &mut self,
        spec: ProxySpec,
        conditions: impl Fn(&str, &str) -> Conditions,
        seed: u64,
        taps: Option<Taps>,
    ) -> Result<SocketAddr, ProxyError> {
        let ProxySpec { from, to, node, listen, target } = spec;
        let (listener, address) = bind(listen).await.map_err(|source| {
            let (from, node) = (from.clone(), node.clone());
            ProxyError::Listen { from, node, listen, source }
        })?;
        let [forward, backward] = [(&from, &to), (&to, &from)].map(|(from, to)| {
            let way = self.ways.entry((from.clone(), to.clone()));
            Arc::clone(way.or_insert_with(|| Arc::new(Way::new(conditions(from, to)))))
        });
        self.listeners.spawn(serve(listener, target, forward, backward, seed, taps));
        self.addresses.insert((from, node), address);
        Ok(address)
    }

    /// Where nodes of datacenter `from` dial `node`; `None` where no proxy stands between.
    #[must_use]
    pub fn address(&self, from: &str, node: &str) -> Option<SocketAddr> {
        self.addresses.get(&(from.to_owned(), node.to_owned())).copied()
    }

    /// Cuts both ways between two datacenters: silence, no refusals.
    ///
    /// # Errors
    /// There is no such link.
    pub fn cut(&self, a: &str, b: &str) -> Result<(), ProxyError> {
        let (there, back) = (self.way(a, b)?, self.way(b, a)?);
        there.change(|c| c.cut = true);
        back.change(|c| c.cut = true);
        Ok(())
    }

    /// Cuts what travels from one datacenter to the other; answers still arrive.
    ///
    /// # Errors
    /// There is no such link.
    pub fn cut_one_way(&self, from: &str, to: &str) -> Result<(), ProxyError> {
        self.way(from, to)?.change(|c| c.cut = true);
        Ok(())
    }

    /// Ends every cut.
    pub fn heal(&self) {
        for way in self.ways.values() {
            way.change(|c| c.cut = false);
        }
    }

    /// Ends the cuts between two datacenters.
    ///
    /// # Errors
    /// There is no such link.
    pub fn heal_between(&self, a: &str, b: &str) -> Result<(), ProxyError> {
        let (there, back) = (self.way(a, b)?, self.way(b, a)?);
        there.change(|c| c.cut = false);
        back.change(|c| c.cut = false);
        Ok(())
    }

    /// Sets the conditions of what travels from one datacenter to the other. What is under way
    /// already keeps the delay that it set out with.
    ///
    /// # Errors
    /// There is no such link.
    pub fn set(&self, from: &str, to: &str, conditions: Conditions) -> Result<(), ProxyError> {
        self.way(from, to)?.change(|c| *c = conditions);
        Ok(())
    }

    /// Limits the bytes per second from one end to the other, over all connections. 0 is no limit.
    ///
    /// # Errors
    /// There is no such link.
    pub fn limit(&self, from: &str, to: &str, bytes_per_second: u64) -> Result<(), ProxyError> {
        self.way(from, to)?.limit(bytes_per_second);
        Ok(())
    }

    /// Sends what travels from one end to the other over a line that other ways use too.
    ///
    /// # Errors
    /// There is no such link.
    pub fn share(
        &self,
        from: &str,
        to: &str,
        line: Option<Arc<Bandwidth>>,
    ) -> Result<(), ProxyError> {
        self.way(from, to)?.share(line);
        Ok(())
    }

    /// Closes the open connections between two ends and discards the bytes in flight.
    ///
    /// # Errors
    /// There is no such link.
    pub fn reset(&self, a: &str, b: &str) -> Result<(), ProxyError> {
        self.way(a, b)?.reset();
        self.way(b, a)?.reset();
        Ok(())
    }

    /// Every way, by its ends.
    #[must_use]
    pub fn status(&self) -> Vec<WayStatus> {
        self.ways.iter().map(|((from, to), way)| way.status(from, to)).collect()
    }

    fn way(&self, from: &str, to: &str) -> Result<&Way, ProxyError> {
        let way = self.ways.get(&(from.to_owned(), to.to_owned()));
        way.map(Arc::as_ref).ok_or_else(|| {
            let names: Vec<String> = self.ways.keys().map(|(a, b)| format!("{a} → {b}")).collect();
            let known = if names.is_empty() {
                "all nodes are in one datacenter".to_owned()
            } else {
                format!("the links are {}", names.join(", "))
            };
            ProxyError::UnknownLink { from: from.to_owned(), to: to.to_owned(), known }
        })
    }
}

async fn bind(listen: SocketAddr) -> io::Result<(TcpListener, SocketAddr)> {
    let listener = TcpListener::bind(listen).await?;
    let address = listener.local_addr()?;
    Ok((listener, address))
}

/// Accepts for as long as the proxy lives.
async fn serve(
    listener: TcpListener,
    target: SocketAddr,
    forward: Arc<Way>,
    backward: Arc<Way>,
    seed: u64,
    taps: Option<Taps>,
) {
    let limit = if taps.is_some() { MAX_TAPPED_CONNECTIONS } else { MAX_CONNECTIONS };
    let mut connections = JoinSet::new();
    for number in 0u64.. {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            Some(_ended) = connections.join_next() => continue,
        };
        let (client, peer) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                // Mostly a lack of file descriptors. The caller's redial comes back.
                tracing::warn!(%error, %target, "link proxy: cannot accept a connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        if connections.len() >= limit {
            tracing::warn!(%target, limit, "link proxy: too many connections");
            continue;
        }
        let connection = Connection::new(&forward, &backward, seed.wrapping_add(number));
        let tap = taps.as_ref().map(|taps| taps(peer, client.local_addr().unwrap_or(target)));
        connections.spawn(async move {
            // A socket that does not take the option is slower, not wrong.
            let _ = client.set_nodelay(true);
            let client = client.into_split();
            connection.tapped(OptionFuture::from(tap).await).run(client, dial(target)).await;
        });
    }
}

async fn dial(
    target: SocketAddr,
) -> io::Result<(tokio::net::tcp::OwnedReadHalf, tokio::net::tcp::OwnedWriteHalf)> {
    let stream = TcpStream::connect(target).await?;
    stream.set_nodelay(true)?;
    Ok(stream.into_split())
}
