//! Load control: which requests start, and how fast background work may run.
//!
//! Owns admission, the budgets for hedges and read repair, the concurrency limits for peer
//! requests, and the rate limits of hints, repair and migration.
//!
//! Calls `env`, `cluster` and `net`.

mod admission;
mod admit;
mod brake;
mod budget;
mod hint_credit;
pub(crate) mod interruption;
mod peer_limits;
mod rate_limit;
mod repair_budget;
mod sequenced;
mod shares;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use meridian_coordinator::HedgeBudget;
use meridian_store::TableStats;
use meridian_types::Millis;
use meridian_vfs::DiskRoom;
use parking_lot::{Mutex, MutexGuard};

use crate::cluster::ClusterView;
use crate::env::Env;
use admission::Admission;
use brake::Brake;
use hint_credit::HintCredit;
use peer_limits::PeerLimits;
use rate_limit::RateLimits;
use repair_budget::RepairBudget;
use shares::Shares;

pub(crate) use budget::{Budget, Forwarded};
pub(crate) use peer_limits::holder_of;
pub(crate) use rate_limit::Direction;
pub(crate) use sequenced::{note_published, sequences_write};

/// A sample of the storage engine's load, taken with the gauges.
#[derive(Debug, Default)]
pub(crate) struct StorageLoad {
    pub(crate) stall_permille: u64,
    pub(crate) disk: Option<DiskRoom>,
    pub(crate) tables: Vec<TableStats>,
}

/// Admits client requests and throttles background work.
pub(crate) struct Load {
    pub(crate) env: Arc<Env>,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) admission: Admission,
    pub(crate) brake: Brake,
    pub(crate) hedges: HedgeBudget,
    pub(crate) repair_budget: RepairBudget,
    pub(crate) peer_limits: PeerLimits,
    pub(crate) shares: Shares,
    pub(crate) rate_limits: RateLimits,
    pub(crate) hint_credit: HintCredit,
    /// Peers hold back hints until this monotonic time, while anti-entropy pulls the same rows.
    pub(crate) hints_paused_until: AtomicU64,
    /// Bytes of foreground messages received from peers.
    pub(crate) foreground_bytes: AtomicU64,
    pub(crate) storage: Mutex<StorageLoad>,
}

impl Load {
    /// Samples timer lag and throughput while the node has requests.
    pub(crate) async fn watch(self: Arc<Self>) {
        loop {
            match self.admission.tick(self.env.now()) {
                Some(next) => self.env.sleep(next).await,
                None => self.admission.asked().await,
            }
        }
    }

    /// Adjusts the hint credit and the shares of background work to a new sample of the load.
    pub(crate) fn observe(&self, in_flight_permille: u64, storage: StorageLoad, now: Millis) {
        let requests = in_flight_permille.max(self.admission.load_permille(now));
        let stall = storage.stall_permille;
        *self.storage.lock() = storage;
        self.hint_credit.follow(stall, requests);
        let bytes = self.foreground_bytes.load(Ordering::Relaxed) + self.admission.answered();
        self.shares.follow(stall.max(requests), bytes, now);
        self.env.host().clients_ask(self.shares.is_asked());
    }

    /// The last sample of the storage load.
    pub(crate) fn storage_load(&self) -> MutexGuard<'_, StorageLoad> {
        self.storage.lock()
    }

    /// Notes that a page of a full pull was read or stored.
    pub(crate) fn note_streaming(&self) {
        self.env.host().streams();
    }

    /// Counts the bytes of a foreground message from a peer.
    pub(crate) fn note_foreground(&self, bytes: u64) {
        self.foreground_bytes.fetch_add(bytes, Ordering::Relaxed);
    }
}
