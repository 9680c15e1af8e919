//! This node as a replica: access to the local store for coordinators, local or remote.
//!
//! Owns the epoch fence, the read eligibility checks and the WAL flusher. The data itself is in
//! the store.
//!
//! Calls `env`, `cluster`, `net` and `load`.

mod commit;
mod count;
mod evaluate;
mod fence;
mod read;
mod server;
mod session;
mod wal_flusher;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use meridian_coordinator::message::Refusal;
use meridian_store::{Store, StoreError};
use meridian_topology::Gate;
use meridian_types::{Epoch, RowKey};

use crate::cluster::ClusterView;
use crate::env::{Env, Health, Host, Spawner};
use wal_flusher::WalFlusher;

pub(crate) use evaluate::{Attempt, Evaluated, Evaluator, Hold, LocalRead, trial_of};
pub(crate) use read::Reading;
pub(crate) use server::ReplicaServer;

/// One in this many operations is timed. A prime, so that periodic request patterns are sampled
/// evenly.
const TIMED: u64 = 17;

/// Reads and writes the local store, subject to epoch fences and read eligibility.
pub(crate) struct Replica {
    env: Arc<Env>,
    store: Store,
    health: Arc<Health>,
    cluster: Arc<ClusterView>,
    wal_flusher: Arc<WalFlusher>,
    /// Counts store operations, so that only a sample of them is timed.
    operations: AtomicU64,
    /// Held while the members of a collection are indexed.
    arranging: Arc<tokio::sync::Mutex<()>>,
}

impl Replica {
    pub(crate) fn new(
        env: Arc<Env>,
        store: Store,
        health: Arc<Health>,
        cluster: Arc<ClusterView>,
    ) -> Self {
        Self {
            wal_flusher: Arc::default(),
            operations: AtomicU64::new(0),
            arranging: Arc::default(),
            env,
            store,
            health,
            cluster,
        }
    }

    /// Runs a store operation on a row, and times a sample of them.
    pub(crate) fn timed<T>(&self, row: &RowKey, operate: impl FnOnce(&Store) -> T) -> T {
        if !self.operations.fetch_add(1, Ordering::Relaxed).is_multiple_of(TIMED) {
            return operate(&self.store);
        }
        let begun = self.env.nanos();
        let done = operate(&self.store);
        let took = self.env.nanos().saturating_sub(begun);
        self.store.note_time(row.keyspace, row.vnode, took * TIMED);
        done
    }

    /// Converts a store error into a refusal. A disk error is also logged and shown in the node's
    /// health.
    pub(crate) fn refusal(&self, error: &StoreError) -> Refusal {
        match error {
            StoreError::UnknownTable(table) => Refusal::UnknownTable(*table),
            StoreError::Stamp(stamp) => Refusal::Stamp(*stamp),
            StoreError::TooManyReserved { .. } => Refusal::Overloaded,
            StoreError::BehindPull { .. } | StoreError::Fenced { .. } => Refusal::Rebuilding,
            StoreError::Void { .. } => Refusal::GivenUp,
            StoreError::Left { .. } => {
                Refusal::StaleEpoch { asked: Epoch(0), has: Gate::CLOSED.fence }
            }
            StoreError::StaleEpoch { asked, needs, .. } => {
                Refusal::StaleEpoch { asked: *asked, has: *needs }
            }
            StoreError::Key(_)
            | StoreError::NoRowName(_)
            | StoreError::UnknownKeyspace(_)
            | StoreError::WrongKeyspace { .. }
            | StoreError::WrongVnode { .. }
            | StoreError::NoSuchVnode { .. } => Refusal::Malformed(error.to_string()),
            // The coordinator retries if it has time.
            _ if error.would_wait() => Refusal::Overloaded,
            _ => {
                self.health.note_storage_error(error);
                Refusal::Storage(error.to_string())
            }
        }
    }
}

impl Spawner for Replica {
    fn host(&self) -> &dyn Host {
        self.env.host().as_ref()
    }
}
