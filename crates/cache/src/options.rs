//! A node's L2 configuration.

use std::fmt;
use std::time::Duration;

/// The cache servers of a node's datacenter. The default has none.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct CacheOptions {
    /// The host and port of each Redis server.
    pub redis: Vec<(String, u16)>,
    /// The password of the Redis servers.
    pub redis_password: Option<String>,
    /// The host and port of each Memcached server.
    pub memcached: Vec<(String, u16)>,
    /// How long a server may take to answer before it counts as down.
    pub timeout: Duration,
    /// The size of the largest entry, in bytes.
    pub entry_bytes: usize,
}

impl Default for CacheOptions {
    fn default() -> Self {
        Self {
            redis: Vec::new(),
            redis_password: None,
            memcached: Vec::new(),
            timeout: Duration::from_millis(100),
            entry_bytes: 1_000_000,
        }
    }
}

impl fmt::Debug for CacheOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CacheOptions")
            .field("redis", &self.redis)
            .field("memcached", &self.memcached)
            .field("timeout", &self.timeout)
            .field("entry_bytes", &self.entry_bytes)
            .finish_non_exhaustive()
    }
}
