//! Sees the user's application from outside: the links from clients to nodes, and the requests
//! that pass them. See `docs/adr/0130-applications-are-observed-from-outside.md`.
//!
//! Knows: the client protocols, as far as timing, errors and conditions go.
//! Must not know: the application. It never changes a byte.

mod grants;
mod journal;
mod log;
mod process;
mod tap;
#[cfg(test)]
mod testing;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use meridian_types::NodeId;
use parking_lot::Mutex;
use tokio::task::spawn_blocking;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

pub(crate) use self::journal::{Damage, Discarded, Journal, Key, Loss, Timeline, Unrecorded};
pub(crate) use self::log::{Log, TAPPED};
use self::tap::Reader;
use crate::fault::Edge;
use crate::history::escaped;
use crate::proxy::{Conditions, LinkProxies, ProxyError, ProxySpec, Tap, Taps};

/// The name of the clients' end of every link.
const CLIENTS: &str = "clients";

/// What to do about data that the run cannot judge. The expectation would stay inconclusive.
pub(crate) const ADVICE: &str = "check the data with --verify and expect only the kinds of \
    findings that the run can judge, in place of `no findings`";

/// The most characters of a key or value that a finding shows.
const SHOWN_CHARACTERS: usize = 300;

/// Who uses a link, and with which protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Traffic {
    /// The built-in clients, which record their own requests.
    BuiltIn,
    /// The application, with RESP.
    Resp,
    /// The application, with REST or gRPC.
    Http,
}

/// Proxies in front of the nodes' client listeners. Dropping it closes them.
#[derive(Debug, Default)]
pub struct ClientLinks {
    proxies: LinkProxies,
    /// The number of active faults that cut each node from its clients.
    cuts: Mutex<BTreeMap<NodeId, u32>>,
    pub(crate) log: Arc<Mutex<Log>>,
}

impl ClientLinks {
    /// Starts a proxy for one listener of a node, and returns its address.
    ///
    /// # Errors
    /// `listen` is taken.
    pub async fn open(
        &mut self,
        node: NodeId,
        traffic: Traffic,
        listen: SocketAddr,
        target: SocketAddr,
    ) -> Result<SocketAddr, ProxyError> {
        let log = Arc::clone(&self.log);
        let taps: Taps = Box::new(move |client, server| {
            let log = Arc::clone(&log);
            Box::pin(async move {
                // The connection waits, or a short one could end before its process is found.
                let is_wanted = log.lock().needs_processes;
                let find = move || process::of_connection(client, server);
                let process =
                    if is_wanted { spawn_blocking(find).await.ok().flatten() } else { None };
                Box::new(Reader::new(traffic, node, process, log)) as Box<dyn Tap>
            })
        });
        let (from, to) = (CLIENTS.to_owned(), node.to_string());
        let spec = ProxySpec { from, node: to.clone(), to, listen, target };
        let taps = (traffic != Traffic::BuiltIn).then_some(taps);
        self.proxies.add(spec, |_, _| Conditions::default(), 0, taps).await
    }

    /// Begins or ends a cut between a node and all clients. Cuts may overlap.
    ///
    /// # Errors
    /// The node has no proxy.
    pub fn cut(&self, node: NodeId, edge: Edge) -> Result<(), ProxyError> {
        let mut cuts = self.cuts.lock();
        let active = cuts.entry(node).or_default();
        *active = if edge == Edge::Begin { *active + 1 } else { active.saturating_sub(1) };
        match *active {
            0 => self.proxies.heal_between(CLIENTS, &node.to_string()),
            _ => self.proxies.cut(CLIENTS, &node.to_string()),
        }
    }
}

/// A user's bytes as short text that is safe on a terminal.
pub(crate) fn shown(bytes: &[u8]) -> String {
    let mut letters = bytes.utf8_chunks().flat_map(|chunk| {
        let valid = chunk.valid().chars().map(escaped);
        valid.chain(chunk.invalid().iter().map(|byte| format!("\\x{byte:02x}")))
    });
    let mut text: String = letters.by_ref().take(SHOWN_CHARACTERS).collect();
    text.extend(letters.next().map(|_| '…'));
    text
}

/// Writes a sort key as the CLI does.
pub type ShowSortKey = fn(&[u8]) -> String;

/// A key as findings name it.
pub(crate) fn shown_key(key: &[u8], sort_key: Option<&[u8]>, show: ShowSortKey) -> String {
    match sort_key {
        Some(sort_key) => format!("{} / {}", shown(key), shown(show(sort_key).as_bytes())),
        None => shown(key),
    }
}

/// Identifies a key, which [`shown_key`] may cut short.
pub(crate) fn key_hash(key: &[u8], sort_key: Option<&[u8]>) -> u64 {
    let hash = xxh3_64(key);
    sort_key.map_or(hash, |sort_key| xxh3_64_with_seed(sort_key, hash))
}
