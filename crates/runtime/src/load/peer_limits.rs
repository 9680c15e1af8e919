//! Limits on the peer requests that this node serves concurrently.

use std::sync::Arc;

use meridian_service::pool::Pool;
use tokio::sync::Semaphore;

use crate::net::MAX_FORWARDED;

/// The maximum number of concurrent requests about pending writes. Peers retry refused ones.
const MAX_PENDING_REQUESTS: usize = 1_024;

/// How many of those may search a log at once. Each takes a thread, and a transaction across slots
/// causes one for each part and replica.
const MAX_INQUIRIES: usize = 8;

/// The maximum number of concurrent page reads and Paxos votes. Peers retry refused ones.
const MAX_BLOCKING: usize = 64;

/// The maximum number of concurrent repair requests. They are slow when CPU is scarce, so they do
/// not share the limit of page reads.
const MAX_REPAIRS: usize = 64;

/// The maximum number of requests that wait for this replica to catch up, or for its disk.
const MAX_LAGGING: usize = 4_096;

/// The concurrency limit of each kind of peer request.
pub(crate) struct PeerLimits {
    /// Page reads, and Paxos requests other than votes on keys.
    pub(crate) blocking: Arc<Semaphore>,
    /// Comparisons, pulls and other repairs.
    pub(crate) repairs: Arc<Semaphore>,
    /// Forwarded client requests, shared by the peer that sent them.
    pub(crate) forwarded: Pool,
    /// Groups, probes and reads that depend on writes which this replica lacks, or on its disk.
    pub(crate) lagging: Arc<Semaphore>,
    /// Requests about pending writes.
    pub(crate) pending: Arc<Semaphore>,
    /// Those that search a log. They wait for their turn.
    pub(crate) inquiries: Arc<Semaphore>,
}

impl Default for PeerLimits {
    fn default() -> Self {
        let at_most = |number| Arc::new(Semaphore::new(number));
        Self {
            blocking: at_most(MAX_BLOCKING),
            repairs: at_most(MAX_REPAIRS),
            forwarded: Pool::new("requests handed on", MAX_FORWARDED),
            lagging: at_most(MAX_LAGGING),
            pending: at_most(MAX_PENDING_REQUESTS),
            inquiries: at_most(MAX_INQUIRIES),
        }
    }
}
