//! This node as a replica: access to the local store for coordinators, local or remote.
//!
//! Owns the epoch fence, the read eligibility checks and the WAL flusher. The data itself is in
//! the store.
//!
//! Calls `env`, `cluster`, `net` and `load`.

mod commit;
mod disk;
mod edit;
mod evaluate;
mod fence;
mod index;
mod index_upkeep;
mod key_fences;
mod lattices;
mod long_items;
mod outlines;
mod read;
mod server;
mod session;
mod summary_queue;
mod sync_group;
mod votes;
mod witness;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use meridian_coordinator::message::Refusal;
use meridian_crdt::Delta;
use meridian_service::pool::Pool;
use meridian_service::{Effect, RequestError};
use meridian_store::{LocalWrite, Minted, Store, StoreError};
use meridian_topology::Gate;
use meridian_types::{ConsistencyLevel, Epoch, RowKey, WriteId};

use crate::cluster::ClusterView;
use crate::env::{Env, Health, failure, invalid, spawner};
use crate::net::Rounds;
use votes::UnappliedParts;

pub(crate) use disk::{DiskReads, Prefetch};
pub(crate) use edit::PREPARE_AGAIN;
pub(crate) use edit::row_write;
pub(crate) use evaluate::{
    Attempt, Evaluated, Evaluator, Footprint, Hold, LocalRead, Observed, ShareRequest,
    earlier_reply, has_settled_datacenters, held_unit, is_final_and_empty, is_ordered,
    is_repeatable, keys_of, merged_items, needs_receipt, open_item_context, reply_lost, trial_of,
    wanted_by, wanted_by_read,
};
pub(crate) use index_upkeep::QueuedMerge;
pub(crate) use key_fences::{AwaitedPuts, Fences, OpenPut};
pub(crate) use lattices::{is_lattice, is_lattice_function};
pub(crate) use meridian_evaluator::edit::{Edit, Update, last_deadline};
pub(crate) use meridian_evaluator::siblings::Siblings;
pub(crate) use outlines::{LISTED, LISTED_MS, has_long_history, is_summary_due};
pub(crate) use read::{Reading, digest_for};
pub(crate) use server::ReplicaServer;
pub(crate) use sync_group::SyncGroup;
pub(crate) use votes::{EarlierParts, Place, Voter, Votes};
pub(crate) use witness::{Witness, WriteClaim};

/// One in this many operations is timed. A prime, so that periodic request patterns are sampled
/// evenly.
const TIMED: u64 = 17;

/// Reads and writes the local store, subject to epoch fences and read eligibility.
pub(crate) struct Replica {
    env: Arc<Env>,
    store: Store,
    health: Arc<Health>,
    cluster: Arc<ClusterView>,
    rounds: Arc<Rounds>,
    /// Counts store operations, so that only a sample of them is timed.
    operations: AtomicU64,
    /// Held while the members of a collection are indexed.
    arranging: Arc<tokio::sync::Mutex<()>>,
    session_waits: Pool,
    pub(crate) unapplied: UnappliedParts,
    pub(crate) disk: Arc<DiskReads>,
    pub(crate) summaries: summary_queue::SummaryQueue,
    long_items: long_items::LongItems,
}

impl Replica {
    pub(crate) fn new(
        env: Arc<Env>,
        store: Store,
        health: Arc<Health>,
        cluster: Arc<ClusterView>,
        rounds: Arc<Rounds>,
    ) -> Self {
        Self {
            rounds,
            operations: AtomicU64::new(0),
            arranging: Arc::default(),
            summaries: summary_queue::SummaryQueue::default(),
            long_items: long_items::LongItems::default(),
            session_waits: session::session_waits(),
            unapplied: UnappliedParts::new(Arc::clone(&env), cluster.topology().partitioner()),
            disk: Arc::new(DiskReads::new(Arc::clone(&env), store.clone())),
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

    /// Stores a client's write to a row under a new dot.
    pub(crate) fn mint(
        &self,
        row: &RowKey,
        write: LocalWrite,
        level: ConsistencyLevel,
    ) -> Result<Minted, RequestError> {
        let minted = self.timed(row, |store| store.mint(row, write, self.env.wall()));
        minted.map_err(|error| self.request_error(&error, level))
    }

    /// Stores the receipt of a decided command, whose outcome a failure here cannot change.
    pub(crate) fn store_receipt(
        &self,
        write: (&RowKey, WriteId),
        content: (Option<&Delta>, &[u8]),
    ) {
        self.health.check(self.store.store_receipt(write, content, self.env.wall()));
    }

    /// Leaves a command to the other replicas while the disk is full, before this one starts a term
    /// or a ballot that it cannot use.
    pub(crate) fn check_writable(&self) -> Result<(), RequestError> {
        if !self.store.is_log_full() || self.cluster.others().next().is_none() {
            return Ok(());
        }
        let node = self.cluster.own_name();
        let why = format!("{node}: the disk is full; writes are refused until space is freed");
        Err(RequestError::Storage { why, effect: Effect::NotApplied })
    }

    /// The client's error for a store operation that failed before the command had written anything.
    pub(crate) fn request_error(
        &self,
        error: &StoreError,
        level: ConsistencyLevel,
    ) -> RequestError {
        if matches!(error, StoreError::StampTooLate) {
            return PREPARE_AGAIN;
        }
        match (error, self.refusal(error)) {
            (StoreError::Key(refused), _) => RequestError::Key(*refused),
            (StoreError::WrongVnode { .. }, _) => {
                invalid("keys", "the keys of a transaction must share one hash slot")
            }
            (_, Refusal::StaleEpoch { .. }) => RequestError::OwnersChanged { level, write: false },
            // The write that broke the WAL may still be in it.
            (StoreError::Storage(meridian_lsm::Error::Poisoned { .. }), _) => {
                RequestError::Storage { why: error.to_string(), effect: Effect::Unknown }
            }
            (_, Refusal::Storage(why)) => RequestError::Storage { why, effect: Effect::NotApplied },
            (_, refusal) => {
                let node = self.cluster.own_name();
                failure(level, format!("{node}: {refusal}; nothing was written"), false)
            }
        }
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

spawner!(Replica);
