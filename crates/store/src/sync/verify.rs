//! Verification: what is stored is read and compared with what others have stored.
//!
//! A vnode is looked at in parts, each of one moment. A part is named by where it ends, so that
//! every replica digests the same range, however many markers it has in it. Only what is live at the
//! cut counts: the rest leaves replicas at different times.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use meridian_crdt::{ConflictPolicy, DotSet, RangeDigest, Row, VnodeClock};
use meridian_lsm::{Snapshot, WriteBatch};
use meridian_types::{KeyspaceId, Millis, RowKey, TableId, VnodeId};

use super::full_sync::{PagePosition, Span};
use crate::collections::operations::Cleared;
use crate::error::StoreError;
use crate::recovery::orphans::put_stored;
use crate::store::{Inner, Store};
use crate::tables::hlc::Carried;
use crate::tables::view::{Place, Table};

/// Rows of a part where it is not said where it ends, at most: about a millisecond.
pub const VERIFIED_ROWS: usize = 1_000;

/// Bytes of a part, at most; one row may be more.
pub const VERIFIED_BYTES: usize = 1 << 20;

/// By how much a part may be longer here than where its end was chosen, before it ends earlier.
const LONGER: usize = 8;

/// A part of a vnode that is to be digested.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verifying {
    /// The vnode's keyspace.
    pub keyspace: KeyspaceId,
    /// The vnode.
    pub vnode: VnodeId,
    /// One table of it alone.
    pub table: Option<TableId>,
    /// What expires up to here does not count. Not before the wall clock of any replica.
    pub cut: Millis,
    /// Where the part before ended.
    pub after: Option<PagePosition>,
    /// Where this one ends; `None`: where it is long enough.
    pub until: Option<PagePosition>,
    /// Whether the rows are listed.
    pub listed: bool,
}

/// A part of a vnode, digested.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Digested {
    /// Over the live rows, in their order.
    pub digest: u128,
    /// Rows that were looked at.
    pub rows: usize,
    /// Their bytes, as they are stored.
    pub bytes: usize,
    /// Where it ends; `None`: with the vnode.
    pub until: Option<PagePosition>,
    /// The live rows with their digests, if they were asked for.
    pub list: Vec<(TableId, Bytes, u128)>,
}

/// A vnode's clock and some of its rows, of one moment.
pub type Inspected = (Arc<VnodeClock>, Vec<Row>);

impl Store {
    /// Digests a part of a vnode as it is stored; `None` of a vnode whose clock proves nothing
    /// (rule 10).
    ///
    /// # Errors
    /// There is no such keyspace or vnode; a row that cannot be read.
    pub fn digest_part(&self, part: &Verifying) -> Result<Option<Digested>, StoreError> {
        let inner = &*self.inner;
        let Some((clock, snapshot)) = inner.proven_moment(part.keyspace, part.vnode)? else {
            return Ok(None);
        };
        if part.after.is_none() {
            // They are read so seldom that nobody else would find them damaged.
            for (node, _) in clock.dots().closings() {
                inner.closing_of((part.keyspace, part.vnode), node)?;
            }
        }
        let mut done = Digesting { part, all: Digested::default(), digest: RangeDigest::default() };
        let view = inner.view.load_full();
        let of_part = |table: &&Arc<Table>| {
            table.def.keyspace == part.keyspace && part.table.is_none_or(|id| id == table.def.id)
        };
        for table in view.tables.values().filter(of_part) {
            if done.scan(inner, table, &snapshot)? {
                break;
            }
        }
        let Digesting { mut all, digest, .. } = done;
        all.digest = digest.get();
        all.until = all.until.or_else(|| part.until.clone());
        Ok(Some(all))
    }

    /// Rows of a vnode and its clock, all of one moment; `None` of a vnode whose clock proves
    /// nothing. The first of those that are asked for, until they have so many bytes; one at least.
    ///
    /// # Errors
    /// As [`Self::digest_part`]; a key that is not of the vnode.
    pub fn inspect(
        &self,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        rows: &[(TableId, Bytes)],
        max_bytes: usize,
    ) -> Result<Option<Inspected>, StoreError> {
        let inner = &*self.inner;
        let Some((clock, snapshot)) = inner.proven_moment(keyspace, vnode)? else {
            return Ok(None);
        };
        let (mut read, mut bytes) = (Vec::with_capacity(rows.len()), 0);
        let mut cleared = Cleared::new(|_| true);
        for (table, key) in rows {
            if bytes >= max_bytes {
                break;
            }
            let name = RowKey { keyspace, table: *table, vnode, key: key.clone() };
            let place = inner.locate(&name)?;
            cleared.go_to(&place.table, &Bytes::copy_from_slice(&place.key), &snapshot)?;
            let row = cleared.left_of(place.table.row_at(&place.key, &snapshot)?);
            let values = row.entries().iter().filter_map(|entry| entry.value.as_ref());
            bytes += values.map(Bytes::len).sum::<usize>();
            read.push(row);
        }
        Ok(Some((clock, read)))
    }

    /// Gives a row back what it has lost against its clock; whether it has it now. `whole` has the
    /// entries that are missing here, or stored differently, and covers those that must not be here;
    /// `clock` is that of a replica which has the row so. The row is left as it is where something
    /// has been written to it that this clock does not have: that may be what took the entries away.
    /// The own clock stays as it is: it has all of these dots.
    ///
    /// # Errors
    /// Nothing was changed, but for an error of the storage engine that says otherwise.
    pub fn put_back(
        &self,
        row: &RowKey,
        whole: &Row,
        clock: &VnodeClock,
    ) -> Result<bool, StoreError> {
        let inner = &*self.inner;
        let place = inner.locate(row)?;
        let mut vnode = place.table.vnodes.lock(place.vnode);
        inner.check_open()?;
        let before = place.table.row_at(&place.key, &inner.db.snapshot().uncached())?;
        let news = vnode.clock().beyond(clock);
        let knows_all = before.context().dots().is_subset(clock.dots())
            && inner.is_touched_by_none(vnode.id(), &place, &news);
        let has_seen = whole.entries().iter().all(|entry| vnode.clock().contains(entry.dot));
        if !inner.is_proven(&vnode) || !knows_all || !has_seen {
            return Ok(false);
        }
        let kept = before.entries().iter().filter(|entry| whole.entry(entry.dot).is_none());
        let mut after = Row::new(kept.cloned(), before.context().clone());
        after.copy_write_contexts(&before);
        after.absorb(place.table.policy(), whole.clone());
        after.strip(vnode.clock());
        if after != before {
            inner.replace_row(&place, &mut vnode, &after)?;
            whole.entries().iter().for_each(|entry| vnode.raise(entry.stamp));
            inner.counters.put_back.add();
        }
        Ok(true)
    }

    /// Replaces what is stored of a row and nothing else, as a bug or a disk that lies would: for
    /// simulators and tests. A node that is told so loses data.
    ///
    /// # Errors
    /// As [`Self::put_back`].
    pub fn forge(&self, row: &RowKey, forged: &Row) -> Result<(), StoreError> {
        let place = self.inner.locate(row)?;
        let mut vnode = place.table.vnodes.lock(place.vnode);
        self.inner.check_open()?;
        self.inner.replace_row(&place, &mut vnode, forged)
    }
}

impl Inner {
    /// The clock and the snapshot of a moment, where the clock can be believed. The snapshot bypasses
    /// the row cache, which could hide what the files have lost.
    pub(super) fn proven_moment(
        &self,
        keyspace: KeyspaceId,
        vnode: VnodeId,
    ) -> Result<Option<(Arc<VnodeClock>, Snapshot)>, StoreError> {
        let vnodes = self.vnodes(keyspace)?;
        vnodes.check(vnode)?;
        let locked = vnodes.lock(vnode);
        let is_proven = self.is_proven(&locked);
        Ok(is_proven.then(|| (locked.clock().clone(), self.db.snapshot().uncached())))
    }

    /// Whether it is known that none of these dots was written to a row. To be asked under the
    /// vnode's lock.
    fn is_touched_by_none(
        &self,
        vnode: (KeyspaceId, VnodeId),
        place: &Place,
        dots: &DotSet,
    ) -> bool {
        let row = (place.table.def.id, Bytes::copy_from_slice(&place.key));
        dots.is_empty() || self.recent.find(vnode, dots).is_some_and(|rows| !rows.contains(&row))
    }

    fn replace_row(
        &self,
        place: &Place,
        vnode: &mut crate::vnode::locks::Vnode,
        row: &Row,
    ) -> Result<(), StoreError> {
        self.count_anew(vnode);
        let mut batch = WriteBatch::new();
        put_stored(&mut batch, &place.table.tree, &place.key, row);
        vnode.forgetting.note(row);
        self.write_in(vnode, batch, Carried::default())?;
        if place.table.policy() == ConflictPolicy::Siblings {
            let has_context = !row.context().is_empty();
            self.recent.stored(vnode.id(), place.table.def.id, &place.key, has_context);
        }
        Ok(())
    }
}

struct Digesting<'a> {
    part: &'a Verifying,
    all: Digested,
    digest: RangeDigest,
}

impl Digesting<'_> {
    /// Digests the rows of a table that lie in the part; whether it is long enough.
    fn scan(
        &mut self,
        inner: &Inner,
        table: &Table,
        snapshot: &Snapshot,
    ) -> Result<bool, StoreError> {
        let part = self.part;
        let (Bound::Included(first), end) = inner.stored_range(part.vnode) else {
            return Ok(true);
        };
        let span = Span { after: part.after.as_ref(), until: part.until.as_ref() };
        let Some(range) = span.of(table.def.id, (first, end)) else { return Ok(false) };
        let factor = if part.until.is_some() { LONGER } else { 1 };
        let mut last = Bytes::new();
        let mut cleared = Cleared::new(|_| true);
        for stored in table.tree.scan(range, snapshot) {
            let (key, value) = stored.map_err(|cause| table.failed(&last, cause))?;
            let size = key.len() + value.len();
            cleared.go_to(table, &key, snapshot)?;
            let row = cleared.left_of(table.decode(&key, Some(value))?);
            let cut = table.live_cut((&key, &row), part.cut, || snapshot.clone())?;
            self.add(table, &key, row.live_digest(cut))?;
            self.all.rows += 1;
            self.all.bytes += size;
            let is_long = self.all.rows >= VERIFIED_ROWS * factor
                || self.all.bytes >= VERIFIED_BYTES * factor;
            if is_long {
                self.all.until = Some((table.def.id, key));
                return Ok(true);
            }
            last = key;
        }
        Ok(false)
    }

    fn add(
        &mut self,
        table: &Table,
        stored_key: &Bytes,
        live: Option<u128>,
    ) -> Result<(), StoreError> {
        let Some(digest) = live else { return Ok(()) };
        self.digest.add(table.def.id.0, stored_key, digest);
        if self.part.listed {
            let position = table
                .position(stored_key)
                .map_err(|cause| table.corrupt(stored_key, None, cause.to_string()))?;
            self.all.list.push((table.def.id, position.key, digest));
        }
        Ok(())
    }
}
