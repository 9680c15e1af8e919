//! Keeps clients from taking the file descriptors that storage and peers need.
//!
//! The engine keeps every SSTable open, so the node's own need changes, and is measured. The
//! listeners share what is left, less some headroom. If the node grows into that headroom, the newest
//! connections are closed.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use meridian_service::pool::Pool;
use meridian_telemetry::SystemSample;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

/// The headroom is one part in so many of what the node does not use itself, up to a maximum.
const HEADROOM_SHARE: usize = 4;
const MAX_HEADROOM: usize = 1_024;
/// The pool's reserve is one part in so many of the clients' descriptors.
const RESERVE_SHARE: usize = 8;

/// The pause between measurements, and the one while clients use over half of their descriptors.
const INTERVAL: Duration = Duration::from_secs(5);
const BUSY_INTERVAL: Duration = Duration::from_secs(1);

/// The descriptors of the client connections of all listeners.
pub(crate) struct Descriptors {
    pub(crate) pool: Pool,
    connections: Mutex<Connections>,
}

#[derive(Default)]
struct Connections {
    /// The tokens that close them, oldest first.
    open: BTreeMap<u64, CancellationToken>,
    last_id: u64,
}

/// A connection that may be closed for its descriptor, until this is dropped.
pub(crate) struct Tracked(Arc<Descriptors>, u64);

impl Drop for Tracked {
    fn drop(&mut self) {
        self.0.connections.lock().open.remove(&self.1);
    }
}

impl Descriptors {
    /// There is no limit until the first measurement.
    pub(crate) fn new() -> Arc<Self> {
        let pool = Pool::new("file descriptors for clients", usize::MAX);
        Arc::new(Self { pool, connections: Mutex::default() })
    }

    pub(crate) fn track(self: &Arc<Self>, closing: CancellationToken) -> Tracked {
        let mut connections = self.connections.lock();
        connections.last_id += 1;
        let id = connections.last_id;
        connections.open.insert(id, closing);
        Tracked(Arc::clone(self), id)
    }

    /// Measures the process, and returns how many connections one user may have, if that is known.
    pub(crate) async fn measure(&self, sample: &mut SystemSample) -> Option<usize> {
        let (before, previous) = (self.pool.used(), *sample);
        let read = move || SystemSample::read(Path::new("/"), &previous);
        *sample = tokio::task::spawn_blocking(read).await.ok()?;
        let size = |count: Option<u64>| usize::try_from(count?).ok();
        // A connection that came or went meanwhile counts as the node's own, which is the safe side.
        let clients = before.min(self.pool.used());
        let own = size(sample.open_files)?.saturating_sub(clients);
        Some(self.resize(size(sample.open_files_limit)?.saturating_sub(own), clients))
    }

    /// Fits the clients into the `available` descriptors, and returns the limit of one user.
    fn resize(&self, available: usize, clients: usize) -> usize {
        let headroom = (available / HEADROOM_SHARE).min(MAX_HEADROOM);
        let reserve = (available - headroom) / RESERVE_SHARE;
        let limit = available - headroom - reserve;
        self.pool.resize(limit, reserve);
        let mut connections = self.connections.lock();
        let excess = clients.min(connections.open.len()).saturating_sub(available - headroom / 2);
        if excess > 0 {
            tracing::warn!(
                connections = excess,
                "closing client connections, because the node needs their file descriptors; raise \
                 the limit on open files (`ulimit -n`, LimitNOFILE)"
            );
        }
        let newest = std::iter::from_fn(|| connections.open.pop_last());
        newest.take(excess).for_each(|(_, closing)| closing.cancel());
        limit
    }

    /// Measures for ever, and passes each limit to `report`.
    pub(crate) async fn follow(self: Arc<Self>, mut sample: SystemSample, report: impl Fn(usize)) {
        loop {
            let limit = self.measure(&mut sample).await.inspect(|limit| report(*limit));
            let is_busy = limit.is_some_and(|limit| self.pool.used() > limit / 2);
            tokio::time::sleep(if is_busy { BUSY_INTERVAL } else { INTERVAL }).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_connections_close_when_the_node_has_used_half_of_its_headroom() {
        let descriptors = Descriptors::new();
        let tokens = Vec::from_iter((0..75).map(|_| CancellationToken::new()));
        let _tracked = Vec::from_iter(tokens.iter().map(|it| descriptors.track(it.clone())));
        let first_closed = || tokens.iter().position(CancellationToken::is_cancelled);
        assert_eq!((descriptors.resize(100, 75), first_closed()), (66, None));
        descriptors.resize(86, 75);
        assert_eq!(first_closed(), None);
        // The second measurement still counts the connections that are closing.
        for _ in 0..2 {
            descriptors.resize(80, 75);
            assert_eq!(first_closed(), Some(70));
        }
    }
}
