//! Resolves a peer's address, with a timeout separate from that of dialing.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::time::timeout;

use crate::{LinkProblem, Sockets};

/// How many addresses of one name are tried.
const MAX_ADDRESSES: usize = 8;

type Lookup = Shared<BoxFuture<'static, Result<Vec<String>, LinkProblem>>>;

/// Runs the lookups for one peer. Its dialers share a running lookup, because each lookup occupies
/// a thread. Results are not cached: the name may point elsewhere at the next attempt.
pub(crate) struct Resolver {
    sockets: Arc<dyn Sockets>,
    limit: Duration,
    /// Not the background runtime, where slow lookups would take the few threads that repair has.
    runtime: Handle,
    latest: Mutex<Option<(Arc<str>, Lookup)>>,
}

impl Resolver {
    pub(crate) fn new(sockets: Arc<dyn Sockets>, limit: Duration, runtime: Handle) -> Self {
        Self { sockets, limit, runtime, latest: Mutex::default() }
    }

    pub(crate) fn resolve(&self, address: Arc<str>) -> Lookup {
        let mut latest = self.latest.lock();
        match &*latest {
            Some((name, lookup)) if *name == address && lookup.peek().is_none() => lookup.clone(),
            _ => latest.insert((Arc::clone(&address), self.start(address))).1.clone(),
        }
    }

    fn start(&self, address: Arc<str>) -> Lookup {
        let (sockets, limit) = (Arc::clone(&self.sockets), self.limit);
        let task = self.runtime.spawn(async move { look_up(&*sockets, &address, limit).await });
        let found = task.map(|joined| joined.unwrap_or_else(|error| Err(error.to_string())));
        found.map(|found| found.map_err(LinkProblem::NotReached)).boxed().shared()
    }
}

/// The socket addresses of a `host:port`. A peer whose address is not known yet has an empty one.
pub(crate) async fn look_up(
    sockets: &dyn Sockets,
    address: &str,
    limit: Duration,
) -> Result<Vec<String>, String> {
    if address.is_empty() {
        return Err("the peer has not advertised an address yet".to_owned());
    }
    match timeout(limit, sockets.resolve(address)).await {
        Ok(Ok(found)) => Ok(found.into_iter().take(MAX_ADDRESSES).collect()),
        Ok(Err(error)) => Err(format!("name resolution failed: {error}")),
        Err(_elapsed) => Err(format!("name resolution timed out after {limit:?}")),
    }
}
