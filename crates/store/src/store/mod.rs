//! The `Store` handle and the shared state behind it. The other folders implement its operations.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::{ArcSwap, Guard};
use bytes::Bytes;
use meridian_crdt::{Actor, VnodeClock};
use meridian_lsm::{Commit, Db, LogDriver, Tree, Workers};
use meridian_topology::VnodeCount;
use meridian_types::{
    Catalog, Hlc, Incarnation, KeyspaceId, Millis, Partitioner, RowKey, TableDef, TableId, VnodeId,
};
use meridian_vfs::Fs;
use parking_lot::Mutex;

use crate::collections::counter_history::CounterHistory;
use crate::error::StoreError;
use crate::format::key;
use crate::gc::stability;
use crate::meta::ack_mark::AckMark;
use crate::meta::identity::{Life, Record};
use crate::meta::metadata::Metadata;
use crate::rows::reservation_table::Reservations;
use crate::rows::write_ids::WriteIds;
use crate::tables::hlc::{Carried, Stamps};
use crate::tables::stats::Counters;
use crate::tables::view::{Place, View};
use crate::vnode::dead_ranges::DeadRangeCache;
use crate::vnode::heat::{Heat, TopKeys};
use crate::vnode::locks::Vnodes;
use crate::vnode::member_index::Orders;
use crate::vnode::recent_dots::Recent;
use crate::vnode::session_waiters::WaitingRoom;
use crate::watch::history::CollectedKeys;

mod open;
mod split;

pub use open::Opened;

/// A replica's own room. Cheap to clone; all clones are one store.
#[derive(Clone)]
pub struct Store {
    pub(crate) inner: Arc<Inner>,
}

impl std::fmt::Debug for Store {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Inner { dir, actor, .. } = &*self.inner;
        f.debug_struct("Store").field("dir", dir).field("actor", actor).finish_non_exhaustive()
    }
}

/// Lock order: catalog change, vnode, then stamps, a stripe of write ids or
/// the reservations or what others told or the orders of members, then those of the
/// storage engine.
pub(crate) struct Inner {
    pub(crate) db: Db,
    /// The tree of the store's own records.
    pub(crate) clocks: Tree,
    pub(crate) counter_history: CounterHistory,
    pub(crate) metadata: Arc<dyn Metadata>,
    pub(crate) fs: Arc<dyn Fs>,
    pub(crate) dir: PathBuf,
    pub(crate) partitioner: Partitioner,
    pub(crate) count: VnodeCount,
    pub(crate) record: Record,
    pub(crate) memtable_bytes: usize,
    pub(crate) actor: Actor,
    pub(crate) life: Life,
    ack_mark: Arc<AckMark>,
    /// No entry that was there when the store was opened has a higher stamp.
    pub(crate) floor: Hlc,
    pub(crate) stamps: Stamps,
    pub(crate) write_ids: WriteIds,
    pub(crate) counted_anew: u64,
    pub(crate) recent: Recent,
    /// The keys that were collected last, for watchers.
    pub(crate) collected_keys: CollectedKeys,
    /// Writes between two clocks of a vnode that are remembered.
    pub(crate) clocks_apart: u64,
    pub(crate) reservations: Reservations,
    pub(crate) told: Mutex<stability::Told>,
    /// Lives of this node that have ended and that others may have writes of.
    pub(crate) ended: Vec<Incarnation>,
    /// No life before this one promised a higher stamp.
    pub(crate) promised_before: Hlc,
    waiting: WaitingRoom,
    pub(crate) view: ArcSwap<View>,
    pub(crate) catalog_change: Mutex<()>,
    pub(crate) closed: AtomicBool,
    /// Whether the next start begins another life, however tidily this one ends.
    pub(crate) life_ends: AtomicBool,
    /// Whether every member of the cluster can decode the current formats.
    pub(crate) all_upgraded: AtomicBool,
    /// The first damage that was noted for the next start.
    pub(crate) damage: Mutex<Option<String>>,
    pub(crate) workers: Mutex<Option<Workers>>,
    /// Until somebody takes it.
    driver: Mutex<Option<LogDriver>>,
    pub(crate) counters: Counters,
    pub(crate) orders: Orders,
    pub(crate) dead_ranges: DeadRangeCache,
    pub(crate) row_observer: std::sync::OnceLock<Arc<dyn crate::RowObserver>>,
    top_keys: Mutex<TopKeys>,
}

impl Store {
    /// The actor that this store mints dots as.
    #[must_use]
    pub fn actor(&self) -> Actor {
        self.inner.actor
    }

    /// The catalog.
    #[must_use]
    pub fn catalog(&self) -> Arc<Catalog> {
        self.inner.view().catalog.clone()
    }

    /// A table of the catalog.
    #[must_use]
    pub fn table(&self, id: TableId) -> Option<Arc<TableDef>> {
        self.inner.view().tables.get(&id).map(|table| table.def.clone())
    }

    /// The vnode that a key lies in.
    #[must_use]
    pub fn vnode_of(&self, key: &[u8]) -> VnodeId {
        self.inner.count.vnode_of(self.inner.partitioner.token(key))
    }

    /// The name of a row; in a typed table its key is a [`meridian_types::RowName`].
    #[must_use]
    pub fn row_key(&self, table: &TableDef, key: Bytes) -> RowKey {
        let token = self.inner.token_of(table, &key).unwrap_or_default();
        let vnode = self.inner.count.vnode_of(token);
        RowKey { keyspace: table.keyspace, table: table.id, vnode, key }
    }

    /// A stamp of this node's clock, above all that it gave or followed: for writes that this node
    /// accepts and cannot mint (rule 14).
    ///
    /// # Errors
    /// The storage engine refuses writes; the stamp must not be used.
    pub fn tick(&self, now: Millis) -> Result<Hlc, StoreError> {
        let (stamp, carried) = self.inner.stamps.tick(now);
        if carried != Carried::default() {
            self.inner.check_open()?;
            self.inner.write(meridian_lsm::WriteBatch::new(), carried)?;
        }
        Ok(stamp)
    }

    /// The clock of a vnode; empty where nothing was ever applied.
    #[must_use]
    pub fn clock(&self, keyspace: KeyspaceId, vnode: VnodeId) -> Arc<VnodeClock> {
        let view = self.inner.view();
        view.keyspaces.get(&keyspace).map_or_else(Arc::default, |vnodes| vnodes.clock(vnode))
    }

    /// The clock of a vnode and the commit of its last change; `None` if the vnode is unknown.
    #[must_use]
    pub fn clock_with_commit(
        &self,
        keyspace: KeyspaceId,
        vnode: VnodeId,
    ) -> Option<(Arc<VnodeClock>, Commit)> {
        let vnodes = self.vnodes_of(keyspace, vnode)?;
        let state = vnodes.lock(vnode);
        Some((state.clock().clone(), state.commit()))
    }

    /// The vnodes of a keyspace, if this one is among them.
    pub(crate) fn vnodes_of(&self, keyspace: KeyspaceId, vnode: VnodeId) -> Option<Arc<Vnodes>> {
        let vnodes = self.inner.view().keyspaces.get(&keyspace).cloned()?;
        vnodes.check(vnode).is_ok().then_some(vnodes)
    }

    pub(crate) fn waiting_room(&self) -> &WaitingRoom {
        &self.inner.waiting
    }

    /// Digests of the clocks of some vnodes. Each is computed once until its clock changes.
    #[must_use]
    pub fn clock_digests(&self, keyspace: KeyspaceId, vnodes: &[VnodeId]) -> Vec<(VnodeId, u128)> {
        let view = self.inner.view();
        let known = view.keyspaces.get(&keyspace);
        let digest = |vnode: VnodeId| match known {
            Some(vnodes) => vnodes.digest(vnode),
            None => VnodeClock::default().digest(),
        };
        vnodes.iter().map(|vnode| (*vnode, digest(*vnode))).collect()
    }

    /// Blocks until the sync policy's promise holds for a commit.
    ///
    /// # Errors
    /// The log cannot be written: whether the commit is durable is unknown, and the node must stop.
    /// With [`crate::LogMode::Driven`], for a commit that needs a sync,
    /// [`meridian_lsm::Error::WouldWait`].
    pub fn wait(&self, commit: &Commit) -> Result<(), StoreError> {
        Ok(self.inner.db.wait(commit)?)
    }

    /// Settled when everything is that readers of any vnode see now.
    #[must_use]
    pub fn latest(&self) -> Commit {
        self.inner.for_readers(self.inner.db.latest())
    }

    /// Settles queued commits as soon as possible; see [`Db::expedite`].
    pub fn expedite(&self) {
        self.inner.db.expedite();
    }

    /// Whether [`Self::wait`] would return at once.
    #[must_use]
    pub fn is_settled(&self, commit: &Commit) -> bool {
        self.inner.db.is_settled(commit)
    }

    /// Calls `call` when [`Self::wait`] would return: at once on this thread if it holds already,
    /// otherwise on the thread that writes the log, or that of its driver. `call` must be quick and
    /// must not use the store.
    pub fn on_settled(
        &self,
        commit: &Commit,
        call: Box<dyn FnOnce(Result<(), meridian_lsm::Error>) + Send>,
    ) {
        self.inner.db.on_settled(commit, call);
    }

    /// The log of a store that was opened with [`crate::LogMode::Driven`], for the first who asks.
    /// It keeps the data directory open, also when the store is dropped.
    #[must_use]
    pub fn log_driver(&self) -> Option<LogDriver> {
        self.inner.driver.lock().take()
    }

    /// Adds to how long reads and writes of a vnode took, for [`Self::take_heat`]: the store has no clock.
    pub fn note_time(&self, keyspace: KeyspaceId, vnode: VnodeId, nanos: u64) {
        if let Some(vnodes) = self.vnodes_of(keyspace, vnode) {
            vnodes.lock(vnode).load.nanos += nanos;
        }
    }

    /// What was asked for most since this was last asked: for one who asks at a steady pace.
    #[must_use]
    pub fn take_heat(&self) -> Heat {
        let view = self.inner.view.load_full();
        let of = |(keyspace, vnodes): (&KeyspaceId, &Arc<Vnodes>)| {
            let keyspace = *keyspace;
            let loads = vnodes.take_loads().map(move |(vnode, load)| (keyspace, vnode, load));
            loads.collect::<Vec<_>>()
        };
        let vnodes = view.keyspaces.iter().flat_map(of).collect();
        let mut by_key = BTreeMap::<_, u64>::new();
        for (table, stored, operations) in self.inner.top_keys.lock().take() {
            // What does not decode was never stored by this program.
            if let Ok(key) = key::key_of(&stored.into()) {
                *by_key.entry((table, key.to_vec())).or_default() += operations;
            }
        }
        let keys = by_key.into_iter().map(|((table, key), operations)| (table, key, operations));
        let mut keys = Vec::from_iter(keys);
        keys.sort_by_key(|(.., operations)| Reverse(*operations));
        Heat { vnodes, keys }
    }

    /// Tells the storage engine the time, for the removal of expired rows. Stores with workers
    /// look at the clock themselves; the others know the time that they were opened at.
    pub fn set_time(&self, now: Millis) {
        self.inner.db.set_time(now.0);
    }

    /// Makes everything written so far durable, whatever the sync policy.
    ///
    /// # Errors
    /// The disk refuses; the node must stop.
    pub fn sync(&self) -> Result<(), StoreError> {
        Ok(self.inner.db.sync()?)
    }

    /// Writes every memtable to a file, and waits for that.
    ///
    /// # Errors
    /// What a flush says: the data stays in memory and in the log.
    pub fn flush(&self) -> Result<(), StoreError> {
        Ok(self.inner.db.flush()?)
    }

    /// Flushes, and merges a table's files into one run.
    ///
    /// # Errors
    /// What a flush or compaction says: the files stay as they were.
    pub fn compact(&self, table: TableId) -> Result<(), StoreError> {
        let tree = match self.inner.view().tables.get(&table) {
            Some(table) => table.tree.clone(),
            None => return Err(StoreError::UnknownTable(table)),
        };
        Ok(self.inner.db.compact(tree.name())?)
    }

    /// Runs one pending flush or compaction on this thread, if there is one; whether there was. For
    /// stores without workers.
    ///
    /// # Errors
    /// What the job says; nothing is lost, and it is pending still.
    pub fn poll_job(&self) -> Result<bool, StoreError> {
        Ok(self.inner.db.poll_job()?)
    }

    /// Reads every file and compares it with its checksums.
    ///
    /// # Errors
    /// The first damaged file and place.
    pub fn verify(&self) -> Result<(), StoreError> {
        Ok(self.inner.db.verify()?)
    }

    /// The error that made the storage engine refuse writes, if one did: the node must stop.
    #[must_use]
    pub fn poisoned(&self) -> Option<meridian_lsm::Error> {
        self.inner.db.poisoned()
    }
}

impl Inner {
    pub(crate) fn view(&self) -> Guard<Arc<View>> {
        self.view.load()
    }

    /// Returns the commit that a reader of `commit` must wait for.
    ///
    /// On a full disk the last writes stay queued. Reads go on regardless, unless the policy is
    /// `Always`. The raised mark makes the replica suspect if a crash then loses those writes.
    pub(crate) fn for_readers(&self, commit: Commit) -> Commit {
        if self.life.synced || !self.db.is_log_full() {
            return commit;
        }
        self.ack_mark.raise(commit.seqno());
        Commit::default()
    }

    /// Counts a key of the sample. Where others count at this moment, it is left out.
    pub(crate) fn note_key(&self, place: &Place) {
        if let Some(mut top) = self.top_keys.try_lock() {
            top.note(place.table.def.id, &place.key);
        }
    }

    /// To be called under the lock of a vnode: see [`Store::close`].
    pub(crate) fn check_open(&self) -> Result<(), StoreError> {
        if self.closed.load(Ordering::SeqCst) { Err(StoreError::Closed) } else { Ok(()) }
    }
}
