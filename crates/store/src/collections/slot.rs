//! Slot transactions: exclusive access to one vnode of a table, for the evaluator.
//!
//! The vnode stays locked from the first read to the commit, so all reads see one state and the
//! group's dots are consecutive. A transaction that ends without a commit has written nothing.

use std::cell::{Cell, OnceCell};
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use meridian_crdt::typed::Mask;
use meridian_crdt::{Delta, Dot, DotSet, LiveEntry, Row, VnodeClock};
use meridian_lsm::{Commit, Snapshot};
use meridian_types::{Epoch, Hlc, Limits, Millis, RowKey, TableId, Token, VnodeId, WriteId};
use parking_lot::MutexGuard;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::operations::end_behind;
use super::skip_cleared::Walk;
use super::skip_dead::SkipDead;
use super::slot_caches::OpenIndexes;
use crate::error::StoreError;
use crate::format::key::{self, StoredKey};
use crate::recovery::orphans::proven;
use crate::rows::group::StagedGroup;
use crate::rows::write_ids::{KnownWrite, SavedReply};
use crate::store::{Inner, Store};
use crate::tables::hlc::Carried;
use crate::tables::view::{Place, Table};
use crate::vnode::locks::Vnode;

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
        let mut stored = key::copy(&self.head);
        stored.extend_from_slice(subkey);
        stored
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

/// Reads and writes the rows of one vnode under its lock. See [`Store::with_slot`].
pub struct SlotTransaction<'a> {
    pub(super) store: &'a Inner,
    pub(super) table: &'a Arc<Table>,
    pub(super) vnode: MutexGuard<'a, Vnode>,
    pub(super) indexes: OpenIndexes,
    /// Only range scans need a snapshot.
    snapshot: OnceCell<Snapshot>,
    has_skipped: Cell<bool>,
    carried: Carried,
    pub(super) now: Millis,
}

impl Store {
    /// Locks a vnode of a table and runs `body` on it. `body` must not call the store in any other
    /// way. `epoch` is the layout that the caller planned with, as in [`crate::LocalWrite::epoch`].
    ///
    /// # Errors
    /// The table is unknown, the store is closed or the layout is outdated. `body` has not run.
    pub fn with_slot<T>(
        &self,
        (table, vnode): (TableId, VnodeId),
        epoch: Option<Epoch>,
        now: Millis,
        body: impl FnOnce(&mut SlotTransaction<'_>) -> T,
    ) -> Result<T, StoreError> {
        let store = &*self.inner;
        let table = store.view().tables.get(&table).cloned().ok_or(StoreError::UnknownTable(table));
        let table = table?;
        table.vnodes.check(vnode)?;
        let locked = table.vnodes.lock(vnode);
        store.check_open()?;
        table.vnodes.admit(vnode, epoch)?;
        table.vnodes.check_here(vnode)?;
        let mut slot = SlotTransaction {
            store,
            table: &table,
            vnode: locked,
            indexes: OpenIndexes::default(),
            snapshot: OnceCell::new(),
            has_skipped: Cell::new(false),
            carried: Carried::default(),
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
        let token = self.store.partitioner.token(key);
        let (given, actual) = (self.vnode.id().1, self.store.count.vnode_of(token));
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
        Ok(proven(self.table.row_now(&key.stored(subkey))?, self.vnode.clock()))
    }

    /// Iterates over the rows below a head row, with their subkeys. Rows that are masked entirely
    /// are left out, and so are long runs of tombstones that an earlier scan has passed.
    ///
    /// `head` is the subkey of that head row and `mask` what it hides. The scan starts at `start`
    /// and stops before the subkey `end`.
    pub fn scan<'s>(
        &'s self,
        key: &SlotKey,
        (head, mask): (&[u8], Mask),
        (start, end): (Bound<&[u8]>, Option<&[u8]>),
    ) -> Box<dyn Iterator<Item = Result<(Bytes, Row), StoreError>> + 's> {
        let stored = |subkey: &[u8]| Bytes::from([&key.head[..], subkey].concat());
        let head = stored(head);
        let start = match start {
            Bound::Unbounded => Bound::Excluded(head.clone()),
            start => start.map(stored),
        };
        let end = end.map_or_else(|| end_behind(&head), stored);
        let moment = (&**self.vnode.clock(), self.snapshot());
        let walk =
            Walk::new((self.store, self.table), moment, (head, mask), (start.clone(), end.clone()));
        let cache = (&self.store.dead_ranges, self.table.def.id, &*self.vnode);
        let walk = SkipDead::new(cache, walk, (start, end), &self.has_skipped);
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
        self.snapshot.get_or_init(|| self.store.db.snapshot())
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
        let (stored, now) = (key.stored(subkey), self.now.max(self.store.stamps.last().millis()));
        let cut = self.table.live_cut((&stored, row), now, || self.snapshot().clone())?;
        let position = self.table.position(&Bytes::copy_from_slice(&stored));
        let position = position.map_err(|it| self.table.corrupt(&stored, None, it.to_string()))?;
        live.extend(LiveEntry::of(&position.key, row, cut));
        Ok(())
    }

    /// The dots that other replicas wrote to an expired key after it had expired.
    ///
    /// # Errors
    /// A row cannot be read.
    pub fn written_after_expiry(&self, key: &SlotKey, head: &Row) -> Result<DotSet, StoreError> {
        let place = self.place(key, key.head.clone());
        let younger = self.store.younger_than_life(&place, head, self.store.actor, self.now)?;
        Ok(younger.unwrap_or_default())
    }

    /// The dot of the first delta. The other deltas take the following counters.
    ///
    /// # Errors
    /// This replica has no counter left.
    pub fn first_dot(&self) -> Result<Dot, StoreError> {
        self.store.next_dot(&self.vnode, self.vnode.clock())
    }

    /// The timestamp for the next delta.
    pub fn next_stamp(&mut self) -> Hlc {
        let (stamp, carried) = self.store.stamps.tick(self.now);
        self.carried = self.carried.max(carried);
        stamp
    }

    /// Returns a number that stays the same until a row of the key changes on this replica. Other
    /// replicas, and this one after a restart, return different numbers.
    pub fn watch(&mut self, key: &SlotKey) -> u128 {
        let (fresh, _) = self.store.stamps.tick(self.now);
        let version = self.vnode.watches.watch(self.table.def.id, key.token, fresh);
        let actor = self.store.actor;
        let issuer = xxh3_64_with_seed(&actor.node.0.to_be_bytes(), actor.incarnation.0);
        u128::from(issuer) << 64 | u128::from(version.0)
    }

    /// What an earlier attempt with this write ID wrote, if `key` was its first key.
    #[must_use]
    pub fn known_write(&self, id: WriteId, key: &SlotKey) -> Option<KnownWrite> {
        let known = self.store.write_ids.find_any((id, self.table.def.id, key.token), self.now)?;
        self.store.counters.retries.add();
        Some(known)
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
        let mut staged = StagedGroup::new(self.store);
        let mut group = Vec::with_capacity(writes.len());
        for SlotWrite { key, name, delta, stored } in writes {
            Limits::TYPED_ROW.check_key(&name)?;
            Limits::TYPED_ROW.check_value(delta.entry.value.as_ref().map_or(0, Bytes::len))?;
            let dot = delta.entry.dot;
            if delta.context.contains(dot) || self.vnode.clock().contains(dot) {
                return Err(StoreError::ForgottenDot { keyspace, vnode, dot });
            }
            let place = self.place(&key, key::encode_name(key.token.high(), &name));
            // `row` omits orphaned entries, which must stay in the stored row.
            let stored = stored.filter(|_| !self.vnode.may_have_loose());
            staged.add(&self.vnode, place, delta.clone(), stored)?;
            group.push((RowKey { keyspace, table, vnode, key: name }, delta));
        }
        self.store.store_group(&mut self.vnode, staged, std::mem::take(&mut self.carried))?;
        self.snapshot.take();
        Ok(group)
    }

    /// Holds the dots of the deltas instead of storing them; see [`Store::propose`].
    ///
    /// # Errors
    /// No dot is held.
    pub fn propose(&self, writes: Vec<SlotWrite>) -> Result<Vec<(Bytes, Delta)>, StoreError> {
        for SlotWrite { name, .. } in &writes {
            Limits::TYPED_ROW.check_key(name)?;
        }
        self.store.hold_dots(&self.vnode, writes.iter().map(|write| &write.delta))?;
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
        self.store.write_ids.note_group(name, group, Some(reply), self.now);
    }

    /// Counts a transaction that wrote nothing as a read of `key` in the load statistics.
    pub fn count_read(&mut self, key: &[u8]) {
        if self.vnode.load.read()
            && let Ok(key) = self.locate(key)
        {
            self.store.note_key(&self.place(&key, key.head.clone()));
        }
    }

    /// Settles when everything that the transaction has read or written is committed.
    #[must_use]
    pub fn last_commit(&self, has_written: bool) -> Commit {
        let commit = self.vnode.commit();
        if has_written { commit } else { self.store.for_readers(commit) }
    }

    fn place(&self, key: &SlotKey, stored: StoredKey) -> Place {
        let (table, vnode) = (Arc::clone(self.table), self.vnode.id().1);
        Place { table, vnode, token: key.token, key: stored }
    }
}
