//! The cache servers of a datacenter, and which of them holds a key.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::future::join_all;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::entry::Sealer;
use crate::server::{Server, ServerStatus};
use crate::{Backend, CacheOptions, Policy, Slot};

/// What happened to entries on this node since it started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Counts {
    /// Entries written.
    pub stored: u64,
    /// Invalidations that a server confirmed.
    pub invalidated: u64,
    /// Lookups that found something other than a valid entry.
    pub damaged: u64,
    /// Rows that were too large, or that a server refused to store.
    pub rejected: u64,
}

/// What all slots need.
pub(crate) struct Shared {
    pub(crate) sealer: Sealer,
    pub(crate) entry_bytes: usize,
    pub(crate) stored: AtomicU64,
    pub(crate) invalidated: AtomicU64,
    pub(crate) damaged: AtomicU64,
    pub(crate) rejected: AtomicU64,
}

/// A node's access to the cache servers of its datacenter.
pub struct Cache {
    servers: Vec<Arc<Server>>,
    shared: Arc<Shared>,
}

impl Cache {
    /// Connects to nothing yet. Nodes share entries if they have the same `secret` and `scope`.
    /// `seed` must be random.
    #[must_use]
    pub fn new(options: &CacheOptions, secret: &[u8], scope: &str, seed: u64) -> Self {
        let redis = options.redis.iter().map(|address| (Backend::Redis, address));
        let memcached = options.memcached.iter().map(|address| (Backend::Memcached, address));
        let server = |(backend, address)| Arc::new(Server::new(backend, address, options, seed));
        let shared = Shared {
            sealer: Sealer::new(secret, scope),
            entry_bytes: options.entry_bytes,
            stored: AtomicU64::default(),
            invalidated: AtomicU64::default(),
            damaged: AtomicU64::default(),
            rejected: AtomicU64::default(),
        };
        Self { servers: redis.chain(memcached).map(server).collect(), shared: Arc::new(shared) }
    }

    /// Whether any server is configured.
    #[must_use]
    pub fn has_servers(&self) -> bool {
        !self.servers.is_empty()
    }

    /// Whether a server of this kind is configured.
    #[must_use]
    pub fn supports(&self, backend: Backend) -> bool {
        self.servers.iter().any(|server| server.backend() == backend)
    }

    /// The place of a key; `None` if the node has no server of the table's kind.
    ///
    /// Rendezvous hashing picks the server. A key never moves to another server while its own is
    /// down, because nodes would then disagree about where to invalidate it.
    #[must_use]
    pub fn slot(&self, policy: &Policy, key: &[u8]) -> Option<Slot> {
        if !self.supports(policy.backend) {
            return None;
        }
        let name = self.shared.sealer.name(policy.namespace, key);
        let servers = self.servers.iter().filter(|server| server.backend() == policy.backend);
        let server = servers.max_by_key(|it| xxh3_64_with_seed(name.as_bytes(), it.id()))?;
        Some(Slot::new(Arc::clone(server), Arc::clone(&self.shared), name, *policy))
    }

    /// Connects to the servers, checks them and reconnects, until the future is dropped. It needs a
    /// Tokio runtime.
    pub async fn monitor(&self) {
        join_all(self.servers.iter().map(|server| server.monitor())).await;
    }

    /// The state of each server.
    #[must_use]
    pub fn servers(&self) -> Vec<ServerStatus> {
        self.servers.iter().map(|server| server.status()).collect()
    }

    /// What happened to entries.
    #[must_use]
    pub fn counts(&self) -> Counts {
        let Shared { stored, invalidated, damaged, rejected, .. } = &*self.shared;
        let [stored, invalidated, damaged, rejected] =
            [stored, invalidated, damaged, rejected].map(|count| count.load(Ordering::Relaxed));
        Counts { stored, invalidated, damaged, rejected }
    }
}
