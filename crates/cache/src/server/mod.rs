//! One cache server: its connection, its time limit and its health.

mod memcached;
mod redis;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use xxhash_rust::xxh3::xxh3_64;

use self::memcached::Memcached;
use self::redis::Redis;
use crate::{Backend, CacheOptions};

/// The pause between two checks of a server, and between two attempts to connect.
const CHECK_EVERY: Duration = Duration::from_secs(1);

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The commands that wait for one server at most.
const MAX_IN_FLIGHT: usize = 1_024;

/// How long a placeholder stays. A read that takes longer does not fill the slot.
const LEASE: Duration = Duration::from_secs(10);

/// The key that a check deletes. No entry has this name.
const PROBE: &str = "meridian:probe";

/// A cache server is down, slow or busy, or has refused a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the cache server is unavailable")]
pub struct Unavailable;

/// The state of a server, as one node sees it.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ServerStatus {
    /// Its kind.
    pub backend: Backend,
    /// Its `host:port`.
    pub address: String,
    /// Whether the node uses it now.
    pub is_up: bool,
    /// The memory that it uses for all of its clients; 0 while it is down.
    pub used_bytes: u64,
    /// The commands and connection attempts that failed.
    pub errors: u64,
    /// Why the last of them failed.
    pub last_error: String,
}

/// Identifies the contents of a key for a compare-and-set.
pub(crate) type Token = Bytes;

#[derive(Default)]
pub(crate) struct Fetched {
    /// `None` if the key is absent or holds a placeholder.
    pub(crate) value: Option<Bytes>,
    pub(crate) token: Option<Token>,
}

pub(crate) enum Stored {
    Yes,
    Conflict,
    /// The value is too large, or the server is out of memory.
    Refused,
}

/// Why a command failed.
enum Fault {
    /// The server answered with an error. The connection is still usable.
    Refused(String),
    Broken(String),
}

enum Connection {
    Redis(Redis),
    Memcached(Memcached),
}

impl Connection {
    /// A server that refuses this, as a read-only replica does, would keep serving stale entries.
    async fn remove(&self, name: &str) -> Result<(), Fault> {
        let removed = match self {
            Self::Redis(redis) => redis.remove(name).await,
            Self::Memcached(memcached) => memcached.remove(name).await,
        };
        removed.map_err(|(Fault::Refused(why) | Fault::Broken(why))| Fault::Broken(why))
    }
}

#[derive(Default)]
struct State {
    connection: Option<Arc<Connection>>,
    used_bytes: u64,
    errors: u64,
    last_error: String,
    /// Whether the log already says that the server is down.
    is_reported: bool,
}

pub(crate) struct Server {
    backend: Backend,
    host: String,
    port: u16,
    id: u64,
    options: CacheOptions,
    seed: u64,
    leases: AtomicU64,
    in_flight: Semaphore,
    state: Mutex<State>,
}

impl Server {
    pub(crate) fn new(
        backend: Backend,
        (host, port): &(String, u16),
        options: &CacheOptions,
        seed: u64,
    ) -> Self {
        Self {
            backend,
            host: host.clone(),
            port: *port,
            id: xxh3_64(format!("{host}:{port}").as_bytes()),
            options: options.clone(),
            seed,
            leases: AtomicU64::default(),
            in_flight: Semaphore::new(MAX_IN_FLIGHT),
            state: Mutex::default(),
        }
    }

    pub(crate) fn backend(&self) -> Backend {
        self.backend
    }

    /// A hash of the address.
    pub(crate) fn id(&self) -> u64 {
        self.id
    }

    fn address(&self) -> String {
        let Self { host, port, .. } = self;
        if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
    }

    pub(crate) fn status(&self) -> ServerStatus {
        let state = self.state.lock();
        let is_up = state.connection.is_some();
        ServerStatus {
            backend: self.backend,
            address: self.address(),
            is_up,
            used_bytes: if is_up { state.used_bytes } else { 0 },
            errors: state.errors,
            last_error: state.last_error.clone(),
        }
    }

    pub(crate) async fn fetch(&self, name: &str, lease: bool) -> Result<Fetched, Unavailable> {
        let connection = self.connection()?;
        let fetch = async {
            match &*connection {
                Connection::Redis(redis) => {
                    redis.fetch(name, lease.then(|| self.placeholder())).await
                }
                Connection::Memcached(memcached) => memcached.fetch(name, lease).await,
            }
        };
        self.run(&connection, fetch).await
    }

    pub(crate) async fn store(
        &self,
        name: &str,
        token: &Token,
        value: &[u8],
        ttl: Duration,
    ) -> Result<Stored, Unavailable> {
        let connection = self.connection()?;
        let store = async {
            let stored = match &*connection {
                Connection::Redis(redis) => redis.store(name, token, value, ttl).await,
                Connection::Memcached(memcached) => memcached.store(name, token, value, ttl).await,
            };
            match stored {
                Ok(true) => Ok(Stored::Yes),
                Ok(false) => Ok(Stored::Conflict),
                Err(fault @ Fault::Refused(_)) => {
                    self.note(Some(&connection), fault);
                    Ok(Stored::Refused)
                }
                Err(fault) => Err(fault),
            }
        };
        self.run(&connection, store).await
    }

    pub(crate) async fn remove(&self, name: &str) -> Result<(), Unavailable> {
        let connection = self.connection()?;
        self.run(&connection, connection.remove(name)).await
    }

    /// Bytes that no other lease has.
    fn placeholder(&self) -> u128 {
        u128::from(self.seed) << 64 | u128::from(self.leases.fetch_add(1, Ordering::Relaxed))
    }

    fn connection(&self) -> Result<Arc<Connection>, Unavailable> {
        self.state.lock().connection.clone().ok_or(Unavailable)
    }

    async fn run<T>(
        &self,
        connection: &Arc<Connection>,
        command: impl Future<Output = Result<T, Fault>>,
    ) -> Result<T, Unavailable> {
        let _permit = self.in_flight.try_acquire().map_err(|_full| Unavailable)?;
        within(self.options.timeout, command).await.map_err(|fault| {
            self.note(Some(connection), fault);
            Unavailable
        })
    }

    /// Counts a failure, and gives up the connection if it is broken and still the current one.
    fn note(&self, connection: Option<&Arc<Connection>>, fault: Fault) {
        let mut state = self.state.lock();
        let (Fault::Refused(why) | Fault::Broken(why)) = &fault;
        state.errors += 1;
        state.last_error = why.escape_debug().take(200).collect();
        let is_current = connection.map(Arc::as_ptr) == state.connection.as_ref().map(Arc::as_ptr);
        if is_current && matches!(fault, Fault::Broken(_)) {
            state.connection = None;
            if !std::mem::replace(&mut state.is_reported, true) {
                let (server, error) = (self.address(), &state.last_error);
                tracing::warn!(server, error, "L2 cache server is down; its keys are cache misses");
            }
        }
    }

    pub(crate) async fn monitor(&self) {
        loop {
            let current = self.connection().ok();
            // A server that refuses the check, for example for want of a password, is of no use.
            if let Err(Fault::Refused(why) | Fault::Broken(why)) = self.check(&current).await {
                self.note(current.as_ref(), Fault::Broken(why));
            }
            drop(current);
            sleep(CHECK_EVERY).await;
        }
    }

    /// Tries an invalidation and asks for the size. A new connection is used only after it passes.
    async fn check(&self, current: &Option<Arc<Connection>>) -> Result<(), Fault> {
        let connection = match current {
            Some(connection) => Arc::clone(connection),
            None => Arc::new(within(CONNECT_TIMEOUT, self.connect()).await?),
        };
        within(self.options.timeout, connection.remove(PROBE)).await?;
        let used_bytes = async {
            match &*connection {
                Connection::Redis(redis) => redis.used_bytes().await,
                Connection::Memcached(memcached) => memcached.used_bytes().await,
            }
        };
        let used_bytes = within(self.options.timeout, used_bytes).await?;
        let mut state = self.state.lock();
        state.used_bytes = used_bytes;
        if current.is_none() {
            (state.connection, state.is_reported) = (Some(connection), false);
            tracing::info!(server = self.address(), "L2 cache server is up");
        }
        Ok(())
    }

    async fn connect(&self) -> Result<Connection, Fault> {
        let Self { host, port, options, .. } = self;
        Ok(match self.backend {
            Backend::Redis => Connection::Redis(Redis::connect(host, *port, options).await?),
            Backend::Memcached => {
                Connection::Memcached(Memcached::connect(host, *port, options.entry_bytes).await?)
            }
        })
    }
}

async fn within<T>(
    limit: Duration,
    command: impl Future<Output = Result<T, Fault>>,
) -> Result<T, Fault> {
    let late = |_elapsed| Err(Fault::Broken(format!("no reply within {limit:?}")));
    timeout(limit, command).await.unwrap_or_else(late)
}
