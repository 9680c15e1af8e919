//! Limits on the peer requests that this node serves concurrently.

use std::sync::Arc;

use tokio::sync::Semaphore;

use crate::net::MAX_FORWARDED;

/// Most requests about kept writes that are served at once. More are refused, and asked again.
const MAX_PENDING_REQUESTS: usize = 1_024;

/// Most page reads and votes at once. More are refused, and asked again.
const MAX_BLOCKING: usize = 64;

/// Most reads and writes of rows that wait for the disk at once. Those who ask for more have all that comes over their link wait.
const MAX_FROM_DISK: usize = 64;

/// Most comparisons, pulls and other repairs that are served at once. They take their time where processors are short,
/// and no page read's place.
const MAX_REPAIRS: usize = 64;

/// What is done for other nodes at once, of each kind.
pub(crate) struct PeerLimits {
    /// Page reads and votes.
    pub(crate) blocking: Arc<Semaphore>,
    /// Reads and writes of rows that are not in memory.
    pub(crate) from_disk: Arc<Semaphore>,
    /// Comparisons, pulls and other repairs.
    pub(crate) repairs: Arc<Semaphore>,
    /// Requests that they handed on.
    pub(crate) forwarded: Arc<Semaphore>,
    /// Questions about what is kept.
    pub(crate) pending: Arc<Semaphore>,
}

impl Default for PeerLimits {
    fn default() -> Self {
        let at_most = |number| Arc::new(Semaphore::new(number));
        Self {
            blocking: at_most(MAX_BLOCKING),
            from_disk: at_most(MAX_FROM_DISK),
            repairs: at_most(MAX_REPAIRS),
            forwarded: at_most(MAX_FORWARDED),
            pending: at_most(MAX_PENDING_REQUESTS),
        }
    }
}
