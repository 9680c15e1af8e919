//! The public facade. It owns the store's state, and passes each call to an owner or a handler.

mod catalog;
mod collections;
mod conflicts;
pub(crate) mod due;
mod engine;
mod gc;
mod indexes;
mod loading;
mod node;
mod open;
mod reads;
mod recovery;
mod retries;
mod split;
pub(crate) mod stats;
pub(crate) mod sync;
mod views;
mod votes;
mod wiring;
mod writes;

use std::sync::{Arc, Weak};

use meridian_lsm::Db;
use parking_lot::Mutex;

use crate::cache::CollectionCaches;
use crate::due::DueIndex;
use crate::engine::Engine;
use crate::engine::counters::Counters;
use crate::gc::peer_reports::PeerReports;
use crate::gc::tending::Tending;
use crate::mint::Minter;
use crate::node::LocalNode;
use crate::tables::Tables;
use crate::tables::hot_keys::HotKeys;
use crate::vnode::recent_dots::RecentDots;
use crate::vnode::retired::RetiredActors;
use crate::vnode::session_waiters::WaitingRoom;
use crate::watch::trim_schedule::TrimSchedule;
use crate::write::Writer;
use crate::write::counter_history::CounterHistory;

/// One replica's data. Clones share it.
///
/// Unless a method says otherwise, an error changes nothing; see [`crate::StoreError`]. A row that
/// cannot be read is an error, never a missing row.
#[derive(Clone)]
pub struct Store {
    owners: Arc<Owners>,
}

impl std::fmt::Debug for Store {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (dir, actor) = (&self.owners.tables.config().dir, &self.actor());
        f.debug_struct("Store").field("dir", dir).field("actor", actor).finish_non_exhaustive()
    }
}

/// Lock order: the upkeep of the due index, the catalog, a vnode, any one lock of another owner, the storage engine.
struct Owners {
    db: Db,
    engine: Arc<Engine>,
    node: Arc<LocalNode>,
    tables: Arc<Tables>,
    minter: Arc<Minter>,
    writer: Writer,
    caches: Arc<CollectionCaches>,
    due: Arc<DueIndex>,
    tending: Mutex<Tending>,
    recent: Arc<RecentDots>,
    counter_history: Arc<CounterHistory>,
    hot_keys: Arc<HotKeys>,
    counters: Arc<Counters>,
    retired: RetiredActors,
    reports: PeerReports,
    waiting: WaitingRoom,
    trims: TrimSchedule,
}

/// A handle that does not keep the data directory open.
#[derive(Debug, Default)]
pub(crate) struct WeakStore(Weak<Owners>);

impl WeakStore {
    pub(crate) fn of(store: &Store) -> Self {
        Self(Arc::downgrade(&store.owners))
    }

    pub(crate) fn upgrade(&self) -> Option<Store> {
        Some(Store { owners: self.0.upgrade()? })
    }
}
