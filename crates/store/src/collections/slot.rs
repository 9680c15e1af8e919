//! Slot transactions: exclusive access to one vnode of a table, for the evaluator.
//!
//! The vnode stays locked from the first read to the commit, so all reads see one state and the
//! group's dots are consecutive. A transaction that ends without a commit has written nothing.

use std::cell::{Cell, OnceCell};
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use meridian_crdt::summary::Summary;
use meridian_crdt::typed::{DeadRows, Kind, Mask};
use meridian_crdt::{Delta, Dot, DotSet, LiveEntry, Row, VnodeClock};
use meridian_lsm::{Commit, Snapshot};
use meridian_types::{
    BatchId, Epoch, Hlc, KeptAs, Limits, Millis, NodeId, RowKey, TableId, Token, VnodeId, WriteId,
};

use super::generation::younger_than_life;
use super::skip_dead::SkipDead;
use super::slot_caches::OpenIndexes;
use crate::cache::CollectionCaches;
use crate::engine::Engine;
use crate::error::StoreError;
use crate::format::key::{self, StoredKey, end_behind};
use crate::mint::Minter;
use crate::mint::hlc::HlcBounds;
use crate::mint::reservations::{Kept, MAX_RESERVED, Reservation};
use crate::mint::write_ids::{KnownWrite, SavedReply};
use crate::node::LocalNode;
use crate::tables::Tables;
use crate::tables::hot_keys::HotKeys;
use crate::tables::skip_cleared::Walk;
use crate::tables::table::{Place, Table, has_orphans, proven};
use crate::vnode::recent_dots::RecentDots;
use crate::write::Writer;
use crate::write::group::{StagedGroup, store_delta};
use crate::write::guard::VnodeGuard;

/// A key in the vnode of a [`SlotTransaction`].
#[derive(Debug)]
pub struct SlotKey {
    token: Token,
    /// The stored key of the head row, which is a prefix of the key's other rows.
    pub(super) head: StoredKey,
}

impl Clone for SlotKey {
    fn clone(&self) -> Self {
        Self { token: self.token, head: key::copy(&self.head) }
    }
}

impl SlotKey {
    pub(super) fn stored(&self, subkey: &[u8]) -> StoredKey {
        key::concat([&self.head, subkey])
    }
}

/// One delta for [`SlotTransaction::commit`].
#[derive(Clone, Debug)]
pub struct SlotWrite {
    /// The key.
    pub key: SlotKey,
    /// The row's [`meridian_types::RowName`].
    pub name: Bytes,
    /// The change.
    pub delta: Delta,
    /// What [`SlotTransaction::row`] returned for the row. It saves a second read.
    pub stored: Option<Row>,
}

/// Reads and writes the rows of one vnode under its lock. See [`crate::Store::with_slot`].
pub struct SlotTransaction<'a> {
    pub(super) store: &'a Slots<'a>,
    pub(super) table: &'a Arc<Table>,
    pub(super) vnode: VnodeGuard<'a>,
    pub(super) indexes: OpenIndexes,
    /// Only range scans need a snapshot.
    snapshot: OnceCell<Snapshot>,
    has_skipped: Cell<bool>,
    bounds: HlcBounds,
    pub(super) now: Millis,
}

/// Opens slot transactions.
pub(crate) struct Slots<'a> {
    pub(crate) engine: &'a Engine,
    pub(crate) node: &'a LocalNode,
    pub(crate) tables: &'a Tables,
    pub(crate) minter: &'a Minter,
    pub(crate) caches: &'a CollectionCaches,
    pub(crate) writer: &'a Writer,
    pub(crate) recent: &'a RecentDots,
    pub(crate) hot_keys: &'a HotKeys,
}

impl Slots<'_> {
    pub(crate) fn with_slot<T>(
        &self,
        (table, vnode): (TableId, VnodeId),
        epoch: Option<Epoch>,
        now: Millis,
        body: impl FnOnce(&mut SlotTransaction<'_>) -> T,
    ) -> Result<T, StoreError> {
        let table = self.tables.get(table)?;
        table.vnodes.check(vnode)?;
        let locked = self.writer.lock_in_epoch(&table.vnodes, vnode, epoch)?;
        table.vnodes.check_here(vnode)?;
        let mut slot = SlotTransaction {
            store: self,
            table: &table,
            vnode: locked,
            indexes: OpenIndexes::default(),
            snapshot: OnceCell::new(),
            has_skipped: Cell::new(false),
            bounds: HlcBounds::default(),
            now,
        };
        let result = body(&mut slot);
        slot.close_indexes();
        Ok(result)
    }
}

impl SlotTransaction<'_> {
    /// The vnode's clock.
    #[must_use]
    pub fn clock(&self) -> &Arc<VnodeClock> {
        self.vnode.clock()
    }

    /// Finds a key's place in the table.
    ///
    /// # Errors
    /// The key belongs to another vnode.
    pub fn locate(&self, key: &[u8]) -> Result<SlotKey, StoreError> {
        let token = self.store.tables.token(key);
        let (given, actual) = (self.vnode.id().1, self.store.tables.count().vnode_of(token));
        if given != actual {
            return Err(StoreError::WrongVnode { given, actual });
        }
        Ok(SlotKey { token, head: key::encode(token.high(), key) })
    }

    /// Reads one row of a key.
    ///
    /// # Errors
    /// The row cannot be read.
    pub fn row(&self, key: &SlotKey, subkey: &[u8]) -> Result<Row, StoreError> {
        let row = match subkey {
            [] => self.table.row_now(&key.head),
            _ => self.table.row_now(&key.stored(subkey)),
        };
        match row {
            Ok(row) if has_orphans(&row, self.clock()) => Ok(proven(row, self.clock())),
            row => row,
        }
    }

    /// The outline of a row if it has one that `suffices`, and otherwise the row.
    ///
    /// # Errors
    /// The row cannot be read.
    pub fn outline(
        &self,
        (key, subkey): (&SlotKey, &[u8]),
        suffices: impl Fn(&Summary, Millis) -> bool,
    ) -> Result<Row, StoreError> {
        let outline = match self.vnode.may_have_orphans() {
            true => None,
            false => self.table.summaries.outline_at(&key.stored(subkey), self.snapshot())?,
        };
        let serves = |it: &Row| it.summary().is_some_and(|summary| suffices(summary, self.now));
        outline.filter(serves).map_or_else(|| self.row(key, subkey), Ok)
    }

    /// The name of a row.
    ///
    /// # Errors
    /// The subkey is invalid.
    pub fn row_key(&self, key: &SlotKey, subkey: &[u8]) -> Result<RowKey, StoreError> {
        let ((keyspace, vnode), stored) = (self.vnode.id(), key.stored(subkey));
        let position = self.table.position(&Bytes::copy_from_slice(&stored));
        let key = position.map_err(self.table.undecodable(&stored))?.key;
        Ok(RowKey { keyspace, table: self.table.def.id, vnode, key })
    }

    /// Whether a key is known without a scan to have no elements, or none of a kind before `below`.
    #[must_use]
    pub fn is_known_empty(&self, key: &SlotKey, below: Option<Kind>) -> bool {
        self.table.tree.is_known_empty(&key.head, below.map(|kind| kind as u8))
    }

    /// As [`Self::scan_without`], in descending order and for rows outside map fields.
    pub fn scan_back<'s>(
        &'s self,
        key: &SlotKey,
        mask: Mask,
        subkeys: &std::ops::Range<Bytes>,
        dead: DeadRows,
    ) -> Box<dyn Iterator<Item = Result<(Bytes, Row), StoreError>> + 's> {
        let stored = |subkey: &[u8]| Bytes::from([&key.head[..], subkey].concat());
        let range = (Bound::Included(stored(&subkeys.start)), stored(&subkeys.end));
        let moment = (&**self.vnode.clock(), self.snapshot());
        let walk =
            Walk::new((self.store.recent, self.table), moment, (stored(b""), mask), range.clone());
        self.skip_dead(key, (walk.reversed(), dead), range)
    }

    /// Iterates over the rows below a head row, with their subkeys. Rows that are masked entirely
    /// are left out, and so are long runs of tombstones that an earlier scan has passed.
    ///
    /// `head` is the subkey of that head row and `mask` what it hides. The scan starts at `start`
    /// and stops before the subkey `end`.
    pub fn scan<'s>(
        &'s self,
        key: &SlotKey,
        head: (&[u8], Mask),
        range: (Bound<&[u8]>, Option<&[u8]>),
    ) -> Box<dyn Iterator<Item = Result<(Bytes, Row), StoreError>> + 's> {
        self.scan_without(key, head, range, DeadRows::Tombstones)
    }

    /// As [`Self::scan`], and leaves out long runs of any of these rows.
    pub fn scan_without<'s>(
        &'s self,
        key: &SlotKey,
        (head, mask): (&[u8], Mask),
        (start, end): (Bound<&[u8]>, Option<&[u8]>),
        dead: DeadRows,
    ) -> Box<dyn Iterator<Item = Result<(Bytes, Row), StoreError>> + 's> {
        let stored = |subkey: &[u8]| Bytes::from([&key.head[..], subkey].concat());
        let head = stored(head);
        let start = match start {
            Bound::Unbounded => Bound::Excluded(head.clone()),
            start => start.map(stored),
        };
        let end = end.map_or_else(|| end_behind(&head), stored);
        let moment = (&**self.vnode.clock(), self.snapshot());
        let walk = Walk::new(
            (self.store.recent, self.table),
            moment,
            (head, mask),
            (start.clone(), end.clone()),
        );
        self.skip_dead(key, (walk, dead), (start, end))
    }

    fn skip_dead<'s>(
        &'s self,
        key: &SlotKey,
        walk: (Walk<'s>, DeadRows),
        range: (Bound<Bytes>, Bytes),
    ) -> Box<dyn Iterator<Item = Result<(Bytes, Row), StoreError>> + 's> {
        let cache = (self.store.caches.dead_ranges(), self.table.def.id, &*self.vnode);
        let walk = SkipDead::new(cache, walk, range, &self.has_skipped);
        let prefix = key.head.len();
        Box::new(walk.map(move |row| row.map(|(stored, row)| (stored.slice(prefix..), row))))
    }

    /// Whether a scan has left out tombstones that another replica may lack. The rows that the
    /// transaction has read then do not explain its result; only the clock does.
    #[must_use]
    pub fn has_skipped_tombstones(&self) -> bool {
        self.has_skipped.get()
    }

    pub(super) fn snapshot(&self) -> &Snapshot {
        self.snapshot.get_or_init(|| self.store.engine.snapshot())
    }

    /// Adds the entries of a stored row that no replica may have collected, unless they are masked.
    ///
    /// # Errors
    /// The key's head row cannot be read.
    pub fn list_live(
        &self,
        (key, subkey, row): (&SlotKey, &[u8], &Row),
        live: &mut Vec<LiveEntry>,
    ) -> Result<(), StoreError> {
        let (stored, now) =
            (key.stored(subkey), self.now.max(self.store.minter.hlc().last().millis()));
        let liveness = self.table.liveness(&stored, [row], now, || self.snapshot().clone())?;
        live.extend(LiveEntry::of(&self.row_key(key, subkey)?.key, row, &liveness));
        Ok(())
    }

    /// The dots that other replicas wrote to an expired key after it had expired.
    ///
    /// # Errors
    /// A row cannot be read.
    pub fn written_after_expiry(&self, key: &SlotKey, head: &Row) -> Result<DotSet, StoreError> {
        let place = self.place(key, key.head.clone());
        let Slots { engine, recent, node, .. } = *self.store;
        let younger = younger_than_life((engine, recent), &place, head, node.actor(), self.now)?;
        Ok(younger.unwrap_or_default())
    }

    /// The dot of the first delta. The other deltas take the following counters.
    ///
    /// # Errors
    /// This replica has no counter left.
    pub fn first_dot(&self) -> Result<Dot, StoreError> {
        self.store.minter.dots(&self.vnode).peek()
    }

    /// The timestamp for the next delta.
    pub fn next_stamp(&mut self) -> Hlc {
        let (stamp, bounds) = self.store.minter.hlc().tick(self.now);
        self.bounds = self.bounds.max(bounds);
        stamp
    }

    /// Returns a number that stays the same until a row of the key changes on this replica. Other
    /// replicas, and this one after a restart, return different numbers.
    pub fn watch(&mut self, key: &SlotKey) -> u128 {
        self.store.minter.key_version(&mut self.vnode, &self.table.def, key.token, self.now)
    }

    /// Whether the key has a version from [`Self::watch`].
    #[must_use]
    pub fn is_watched(&self, key: &SlotKey) -> bool {
        let watches = &self.vnode.watches;
        !watches.is_empty() && watches.renewed(&self.table.def.name, key.token).is_some()
    }

    /// What an earlier attempt with this write ID wrote, if `key` was its first key.
    #[must_use]
    pub fn known_write(&self, id: WriteId, key: &SlotKey) -> Option<KnownWrite> {
        self.store.minter.earlier_attempt((id, self.table.def.id, key.token), self.now)
    }

    /// Stores the deltas in one WAL batch, and returns them with their rows.
    ///
    /// # Errors
    /// Nothing was changed, unless an error of the storage engine says otherwise.
    pub fn commit(&mut self, writes: Vec<SlotWrite>) -> Result<Vec<(RowKey, Delta)>, StoreError> {
        self.close_indexes();
        if writes.is_empty() {
            return Ok(Vec::new());
        }
        let ((keyspace, vnode), table) = (self.vnode.id(), self.table.def.id);
        self.mint(&writes)?;
        let mut staged = (writes.len() > 1).then(StagedGroup::default);
        let bounds = std::mem::take(&mut self.bounds);
        let mut group = Vec::with_capacity(writes.len());
        for SlotWrite { key, name, delta, stored } in writes {
            let place = self.place(&key, key::encode_name(key.token.high(), &name));
            // `row` omits orphaned entries, which must stay in the stored row.
            let stored = stored.filter(|_| !self.vnode.may_have_orphans());
            match &mut staged {
                Some(staged) => staged.add(place, delta.clone(), stored),
                None => _ = store_delta(&mut self.vnode, &place, &delta, stored, bounds)?,
            }
            group.push((RowKey { keyspace, table, vnode, key: name }, delta));
        }
        staged.map(|staged| staged.store(&mut self.vnode, bounds)).transpose()?;
        self.snapshot.take();
        Ok(group)
    }

    /// As [`Self::commit`], and stores the write's receipt with its encoded reply, which may be empty.
    ///
    /// # Errors
    /// As [`Self::commit`].
    #[doc(hidden)]
    pub fn commit_with_receipt(
        &mut self,
        writes: Vec<SlotWrite>,
        (id, key): (WriteId, &SlotKey),
        reply: &[u8],
    ) -> Result<Vec<(RowKey, Delta)>, StoreError> {
        let name = (id, self.table.def.id, key.token);
        self.vnode.receipt = self.store.minter.receipt(name, (None, reply), self.now);
        let group = self.commit(writes);
        self.vnode.receipt = None;
        group
    }

    /// Holds the dots of the deltas instead of storing them; see [`crate::Store::propose`].
    ///
    /// # Errors
    /// No dot is held.
    pub fn propose(&self, writes: Vec<SlotWrite>) -> Result<Vec<(Bytes, Delta)>, StoreError> {
        self.mint(&writes)?;
        // Holding the last dot keeps the earlier ones from being minted too.
        if let Some(last) = writes.last() {
            self.store.minter.hold(&self.vnode, last.delta.entry.dot)?;
        }
        Ok(writes.into_iter().map(|write| (write.name, write.delta)).collect())
    }

    /// Remembers a committed group and its reply for [`Self::known_write`].
    pub fn remember(
        &self,
        (id, key): (WriteId, &SlotKey),
        group: &[(RowKey, Delta)],
        reply: SavedReply,
    ) {
        let name = (id, self.table.def.id, key.token);
        self.store.minter.write_ids().note_group(name, group, Some(reply), self.now);
    }

    /// Counts a transaction that wrote nothing as a read of `key` in the load statistics.
    pub fn count_read(&mut self, key: &[u8]) {
        if self.vnode.load.read()
            && let Ok(key) = self.locate(key)
        {
            self.store.hot_keys.note(&self.place(&key, key.head.clone()));
        }
    }

    /// Settles when everything that the transaction has read or written is committed.
    #[must_use]
    pub fn last_commit(&self, has_written: bool) -> Commit {
        let commit = self.vnode.commit();
        if has_written { commit } else { self.store.engine.for_readers(commit) }
    }

    fn place(&self, key: &SlotKey, stored: StoredKey) -> Place {
        let (table, vnode) = (Arc::clone(self.table), self.vnode.id().1);
        Place { table, vnode, token: key.token, key: stored }
    }

    /// Checks the writes and mints their dots, before they are stored, proposed or reserved.
    fn mint(&self, writes: &[SlotWrite]) -> Result<(), StoreError> {
        let mut dots = self.store.minter.dots(&self.vnode);
        writes.iter().try_for_each(|SlotWrite { name, delta, .. }| {
            Limits::TYPED_ROW.check_key(name)?;
            dots.mint_for(delta)
        })
    }

    /// Reserves the dots of the deltas instead of storing them, and returns them with their rows.
    /// [`crate::Store::apply_group`] stores them later.
    ///
    /// # Errors
    /// [`StoreError::TooManyReserved`]. Nothing was reserved.
    pub fn reserve(
        &mut self,
        writes: Vec<SlotWrite>,
        staged: StagedFor<'_>,
        now: Millis,
    ) -> Result<Vec<(RowKey, Delta)>, StoreError> {
        let ((keyspace, vnode), table) = (self.vnode.id(), self.table.def.id);
        self.mint(&writes)?;
        let (reservations, kept_as) =
            (self.store.minter.reservations(), KeptAs::Batch(staged.batch));
        let place = |write: &SlotWrite| (keyspace, vnode, write.delta.entry.dot.counter);
        for (done, write) in writes.iter().enumerate() {
            // No later request asks for the same dot again, so the name needs no token.
            let kept = Kept { keeper: staged.coordinator, kept_as, table, token: Token(0) };
            let reservation = Reservation { kept, holders: staged.holders.to_vec(), since: now };
            if !reservations.insert(place(write), reservation) {
                writes[..done].iter().for_each(|write| reservations.remove(place(write)));
                return Err(StoreError::TooManyReserved { limit: MAX_RESERVED });
            }
        }
        let row = |key: Bytes| RowKey { keyspace, table, vnode, key };
        Ok(writes.into_iter().map(|write| (row(write.name), write.delta)).collect())
    }
}

/// The batch for which a group's dots are reserved.
#[derive(Clone, Copy, Debug)]
pub struct StagedFor<'a> {
    /// The batch.
    pub batch: BatchId,
    /// Its coordinator.
    pub coordinator: NodeId,
    /// The nodes that may log it.
    pub holders: &'a [NodeId],
}
