//! The store: what callers hold, and the state that its verbs share. Each verb is in the room that
//! its name says.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::{ArcSwap, Guard};
use bytes::Bytes;
use meridian_crdt::{Actor, ConflictPolicy, DecodeError, Row, RowVersion, VnodeClock};
use meridian_lsm::{Commit, Db, LogDriver, Snapshot, Tree, Workers};
use meridian_topology::VnodeCount;
use meridian_types::{
    Catalog, Epoch, Hlc, Incarnation, KeyspaceId, Limits, Millis, Partitioner, RingPosition,
    RowKey, RowName, TableDef, TableId, Token, VnodeId,
};
use meridian_vfs::Fs;
use parking_lot::Mutex;

use crate::ack_mark::AckMark;
use crate::error::{CorruptRow, StoreError};
use crate::heat::{Heat, TopKeys};
use crate::identity::Life;
use crate::key::{self, StoredKey};
use crate::merge::SharedPolicy;
use crate::metadata::Metadata;
use crate::orders::Orders;
use crate::recent::Recent;
use crate::reservations::Reservations;
use crate::stamps::{Carried, Stamps};
use crate::vnodes::Vnodes;
use crate::waiting::WaitingRoom;
use crate::write_ids::WriteIds;

pub(crate) mod catalog;
mod catalog_copy;
mod changed;
mod closing;
mod collect;
mod count;
mod damaged;
mod dropped;
mod evidence;
mod found;
mod held;
mod join;
mod joining;
mod kept_contexts;
mod kept_counts;
mod left;
mod look;
mod loose;
mod lost;
mod modules;
mod next_life;
mod open;
mod order;
mod page;
mod pull;
mod reserve;
mod states;
mod stats;
mod sweep;
mod tenure;
mod together;
mod typed;
mod verify;
mod write;

pub use collect::{Collected, Collecting};
pub use count::Counted;
pub use evidence::{Asked, MAX_EVIDENCE_VNODES};
pub use held::HeldSpan;
pub use look::{Field, Look};
pub use loose::REISSUED_ROWS;
pub use open::Opened;
pub use page::{PAGE_BYTES, PAGE_ROWS_EXAMINED, StorePage};
pub use pull::{PULL_ROWS_EXAMINED, VnodePage};
pub use reserve::{Reserved, ReservedDot, Reserving};
pub use states::{Before, Mark, Progress};
pub use stats::{StoreStats, TableStats};
pub use sweep::{FullPull, PagePosition, Swept};
pub use tenure::{DROPPED_ROWS, Promise};
pub use typed::{KEY_ROWS_EXAMINED, KeyPage, TypedError, TypedWrite};
pub use verify::{Digested, Inspected, VERIFIED_BYTES, VERIFIED_ROWS, Verifying};
pub use write::{Applied, LocalWrite, Minted, WriteContext};

use stats::Counters;

/// A replica's own room. Cheap to clone; all clones are one store.
#[derive(Clone)]
pub struct Store {
    inner: Arc<Inner>,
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
struct Inner {
    db: Db,
    /// The tree of the store's own records.
    clocks: Tree,
    metadata: Arc<dyn Metadata>,
    fs: Arc<dyn Fs>,
    dir: PathBuf,
    partitioner: Partitioner,
    count: VnodeCount,
    memtable_bytes: usize,
    actor: Actor,
    life: Life,
    ack_mark: Arc<AckMark>,
    /// No entry that was there when the store was opened has a higher stamp.
    floor: Hlc,
    stamps: Stamps,
    write_ids: WriteIds,
    counted_anew: u64,
    recent: Recent,
    /// Writes between two clocks of a vnode that are remembered.
    clocks_apart: u64,
    reservations: Reservations,
    told: Mutex<evidence::Told>,
    /// Lives of this node that have ended and that others may have writes of.
    ended: Vec<Incarnation>,
    /// No life before this one promised a higher stamp.
    promised_before: Hlc,
    waiting: WaitingRoom,
    view: ArcSwap<View>,
    catalog_change: Mutex<()>,
    closed: AtomicBool,
    /// Whether the next start begins another life, however tidily this one ends.
    life_ends: AtomicBool,
    /// The first damage that was noted for the next start.
    damage: Mutex<Option<String>>,
    workers: Mutex<Option<Workers>>,
    /// Until somebody takes it.
    driver: Mutex<Option<LogDriver>>,
    counters: Counters,
    orders: Orders,
    top_keys: Mutex<TopKeys>,
}

/// The catalog, and what the store holds for it. Never changed, only replaced.
struct View {
    catalog: Arc<Catalog>,
    tables: BTreeMap<TableId, Arc<Table>>,
    /// Tables that are gone.
    dropped: BTreeSet<TableId>,
    keyspaces: BTreeMap<KeyspaceId, Arc<Vnodes>>,
}

/// A table and its tree.
struct Table {
    def: Arc<TableDef>,
    tree: Tree,
    policy: SharedPolicy,
    vnodes: Arc<Vnodes>,
}

/// What a read found.
#[derive(Clone, Debug)]
pub struct Read {
    /// The row, and the clock that it was read under.
    pub version: RowVersion,
    /// Settled when everything that the version shows is: the last write of the row's vnode, for an
    /// answer says by its clock what it has seen of other rows, too. What a start found is durable.
    pub commit: Commit,
}

/// Where a row is.
struct Place {
    table: Arc<Table>,
    vnode: VnodeId,
    token: Token,
    key: StoredKey,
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

    /// The name of a row; in a typed table its key is a [`RowName`].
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

    /// The row, and the clock that it was read under: both of one moment (rule 6). What the clock
    /// does not prove is left out (rule 10).
    ///
    /// # Errors
    /// A row that cannot be read is an error and never a missing row.
    pub fn read(&self, row: &RowKey) -> Result<RowVersion, StoreError> {
        Ok(self.read_with_commit(row)?.version)
    }

    /// As [`Self::read`], and what settles all that it shows. Whoever answers for more than this
    /// replica waits for that: a crash can undo an unsettled write, and a later quorum read would
    /// then return an older value.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn read_with_commit(&self, row: &RowKey) -> Result<Read, StoreError> {
        let place = self.inner.locate(row)?;
        let (clock, snapshot, commit, may_have_loose, is_sampled) = {
            let mut vnode = place.table.vnodes.lock(place.vnode);
            let (may_have_loose, is_sampled) = (vnode.may_have_loose(), vnode.load.read());
            let snapshot = self.inner.db.snapshot();
            (vnode.clock().clone(), snapshot, vnode.commit(), may_have_loose, is_sampled)
        };
        let mut row = place.table.row_at(&place.key, &snapshot)?;
        if is_sampled {
            place.table.vnodes.lock(place.vnode).load.sampled_read(&row);
            self.inner.note_key(&place);
        }
        if may_have_loose {
            row = loose::proven(row, &clock);
        }
        Ok(Read { version: RowVersion { row, clock }, commit: self.inner.for_readers(commit) })
    }

    /// The clock of a vnode; empty where nothing was ever applied.
    #[must_use]
    pub fn clock(&self, keyspace: KeyspaceId, vnode: VnodeId) -> Arc<VnodeClock> {
        let view = self.inner.view();
        view.keyspaces.get(&keyspace).map_or_else(Arc::default, |vnodes| vnodes.clock(vnode))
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
    fn view(&self) -> Guard<Arc<View>> {
        self.view.load()
    }

    /// Returns the commit that a reader of `commit` must wait for.
    ///
    /// On a full disk the last writes stay queued. Reads go on regardless, unless the policy is
    /// `Always`. The raised mark makes the replica suspect if a crash then loses those writes.
    fn for_readers(&self, commit: Commit) -> Commit {
        if self.life.synced || !self.db.is_log_full() {
            return commit;
        }
        self.ack_mark.raise(commit.seqno());
        Commit::default()
    }

    fn locate(&self, row: &RowKey) -> Result<Place, StoreError> {
        let view = self.view();
        let table = view.tables.get(&row.table).ok_or(StoreError::UnknownTable(row.table))?.clone();
        drop(view);
        if table.def.keyspace != row.keyspace {
            let (given, actual) = (row.keyspace, table.def.keyspace);
            return Err(StoreError::WrongKeyspace { table: row.table, given, actual });
        }
        Limits::DEFAULT.check_key(&row.key)?;
        let token = self.token_of(&table.def, &row.key)?;
        let vnode = self.count.vnode_of(token);
        if vnode != row.vnode {
            return Err(StoreError::WrongVnode { given: row.vnode, actual: vnode });
        }
        let key = table.stored_key(token.high(), &row.key);
        Ok(Place { table, vnode, token, key })
    }

    /// Where a key lies on the ring. In a typed table all rows of a key lie together.
    fn token_of(&self, table: &TableDef, key: &Bytes) -> Result<Token, StoreError> {
        if table.options.policy == ConflictPolicy::Typed {
            let (key, _) = RowName::split(key).ok_or(StoreError::NoRowName(table.id))?;
            return Ok(self.partitioner.token(&key));
        }
        Ok(self.partitioner.token(key))
    }

    /// The stored keys of a vnode; it must be one of the ring's.
    fn stored_range(&self, vnode: VnodeId) -> (Bound<Bytes>, Bound<Bytes>) {
        stored_range(self.count, vnode)
    }

    /// Counts a key of the sample. Where others count at this moment, it is left out.
    fn note_key(&self, place: &Place) {
        if let Some(mut top) = self.top_keys.try_lock() {
            top.note(place.table.def.id, &place.key);
        }
    }

    /// To be called under the lock of a vnode: see [`Store::close`].
    fn check_open(&self) -> Result<(), StoreError> {
        if self.closed.load(Ordering::SeqCst) { Err(StoreError::Closed) } else { Ok(()) }
    }
}

/// The stored keys of a vnode: none, of one that the ring does not have.
fn stored_range(count: VnodeCount, vnode: VnodeId) -> (Bound<Bytes>, Bound<Bytes>) {
    let Some(tokens) = count.token_range(vnode) else {
        return (Bound::Excluded(Bytes::new()), Bound::Excluded(Bytes::new()));
    };
    let first = key::first_of(tokens.start().high());
    (Bound::Included(first), page::last_bound(tokens.end().high()))
}

impl Table {
    /// How versions of a row are joined: never [`ConflictPolicy::Typed`].
    fn policy(&self) -> ConflictPolicy {
        self.def.options.policy.of_rows()
    }

    fn is_typed(&self) -> bool {
        self.def.options.policy == ConflictPolicy::Typed
    }

    /// The place that a stored key stands for. In a typed table its key is a [`RowName`].
    fn position(&self, stored: &Bytes) -> Result<RingPosition, DecodeError> {
        if self.is_typed() { key::decode_name(stored) } else { key::decode(stored) }
    }

    /// The stored form of a place.
    fn stored_key(&self, token: u64, key: &[u8]) -> StoredKey {
        if self.is_typed() { key::encode_name(token, key) } else { key::encode(token, key) }
    }

    fn row_at(&self, key: &[u8], at: &Snapshot) -> Result<Row, StoreError> {
        let stored = self.tree.get(key, at).map_err(|cause| self.failed(key, cause))?;
        self.decode(key, stored)
    }

    /// To be called under the vnode's lock, where nobody else writes.
    fn row_now(&self, key: &[u8]) -> Result<Row, StoreError> {
        let stored = self.tree.get_latest(key).map_err(|cause| self.failed(key, cause))?;
        self.decode(key, stored)
    }

    fn decode(&self, key: &[u8], stored: Option<Bytes>) -> Result<Row, StoreError> {
        let Some(stored) = stored else { return Ok(Row::default()) };
        let mut row =
            Row::from_bytes(&stored).map_err(|cause| self.corrupt(key, None, cause.to_string()))?;
        if self.policy() == ConflictPolicy::Lww && row.entries().len() > 1 {
            // Written while the table kept siblings.
            let mut winner = Row::default();
            winner.absorb(ConflictPolicy::Lww, row);
            row = winner;
        }
        Ok(row)
    }

    /// What a failed read of a stored key means.
    fn failed(&self, key: &[u8], cause: meridian_lsm::Error) -> StoreError {
        match cause {
            meridian_lsm::Error::Corruption { file, offset, what } => {
                self.corrupt(key, Some(file), format!("{what}, at offset {offset}"))
            }
            meridian_lsm::Error::Merge { reason, .. } => self.corrupt(key, None, reason),
            cause => cause.into(),
        }
    }

    fn corrupt(&self, stored_key: &[u8], file: Option<PathBuf>, cause: String) -> StoreError {
        let stored = Bytes::copy_from_slice(stored_key);
        let key = self.position(&stored).map_or(stored, |position| position.key);
        let table = self.def.name.clone();
        StoreError::Corrupt(Box::new(CorruptRow { table, key, file, cause }))
    }
}
