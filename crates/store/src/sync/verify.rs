//! Verification: what is stored is read and compared with what others have stored.
//!
//! A vnode is looked at in parts, each of one moment. A part is named by where it ends, so that
//! every replica digests the same range, however many markers it has in it. Only what is live at the
//! cut counts: the rest leaves replicas at different times.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use meridian_crdt::{Context, Coverage, Entry, LiveEntry, Liveness, RangeDigest, Row, VnodeClock};
use meridian_lsm::Snapshot;
use meridian_types::{KeyspaceId, Millis, RowKey, TableId, VnodeId};

use super::full_sync::Span;
use crate::cache::CollectionCaches;
use crate::engine::Engine;
use crate::engine::counters::Counters;
use crate::error::StoreError;
use crate::format::key::PagePosition;
use crate::tables::Tables;
use crate::tables::masks::Cleared;
use crate::tables::table::{Place, Table};
use crate::vnode::retired::RetiredActors;
use crate::write::Writer;
use crate::write::guard::VnodeGuard;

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

/// Digests, inspects and restores stored rows.
pub(crate) struct Verifier<'a> {
    pub(crate) engine: &'a Engine,
    pub(crate) tables: &'a Tables,
    pub(crate) caches: &'a CollectionCaches,
    pub(crate) writer: &'a Writer,
    pub(crate) retired: &'a RetiredActors,
    pub(crate) counters: &'a Counters,
}

impl Verifier<'_> {
    pub(crate) fn digest_part(&self, part: &Verifying) -> Result<Option<Digested>, StoreError> {
        let Some((clock, snapshot)) = self.proven_moment(part.keyspace, part.vnode)? else {
            return Ok(None);
        };
        if part.after.is_none() {
            // They are read so seldom that nobody else would find them damaged.
            for (node, _) in clock.dots().closings() {
                self.retired.closing_of((part.keyspace, part.vnode), node)?;
            }
        }
        let mut done = Digesting { part, all: Digested::default(), digest: RangeDigest::default() };
        let tables = self.tables.of_keyspace(part.keyspace, None);
        for table in tables.iter().filter(|it| part.table.is_none_or(|id| id == it.def.id)) {
            if done.scan(self.tables, table, &snapshot)? {
                break;
            }
        }
        let Digesting { mut all, digest, .. } = done;
        all.digest = digest.get();
        all.until = all.until.or_else(|| part.until.clone());
        Ok(Some(all))
    }

    pub(crate) fn inspect(
        &self,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        rows: &[(TableId, Bytes)],
        max_bytes: usize,
    ) -> Result<Option<Inspected>, StoreError> {
        let Some((clock, snapshot)) = self.proven_moment(keyspace, vnode)? else {
            return Ok(None);
        };
        let (mut read, mut bytes) = (Vec::with_capacity(rows.len()), 0);
        let mut cleared = Cleared::new(|_| true);
        for (table, key) in rows {
            if bytes >= max_bytes {
                break;
            }
            let name = RowKey { keyspace, table: *table, vnode, key: key.clone() };
            let place = self.tables.locate(&name)?;
            let row = place.table.set_aside.contain(&place.key, || {
                cleared.go_to(&place.table, &Bytes::copy_from_slice(&place.key), &snapshot)?;
                Ok(cleared.left_of(place.table.row_at(&place.key, &snapshot)?))
            })?;
            let values = row.entries().iter().filter_map(|entry| entry.value.as_ref());
            bytes += values.map(Bytes::len).sum::<usize>();
            read.push(row);
        }
        Ok(Some((clock, read)))
    }

    pub(crate) fn put_back(
        &self,
        row: &RowKey,
        whole: &Row,
        clock: &VnodeClock,
    ) -> Result<bool, StoreError> {
        let place = self.tables.locate(row)?;
        let mut vnode = self.writer.lock(&place.table.vnodes, place.vnode)?;
        let before = place.table.row_at(&place.key, &self.engine.snapshot().uncached())?;
        // A write that the donor lacks may have replaced an entry. The row shows such a write until
        // it is collected, which takes a report from this replica.
        let donor = Coverage { clock: Some(clock), context: &Context::default() };
        let unseen = before.unseen_by(&donor);
        let is_current = |entry: &Entry| {
            vnode.clock().contains(entry.dot)
                && !unseen.may_have_replaced(place.table.policy(), entry, &donor)
        };
        if !vnode.is_proven()
            || vnode.gc.may_have_collected_beyond(clock)
            || !whole.entries().iter().all(is_current)
        {
            return Ok(false);
        }
        let kept = before.entries().iter().filter(|entry| whole.entry(entry.dot).is_none());
        let mut after = Row::new(kept.cloned(), before.context().clone());
        after.copy_write_contexts(&before);
        after.absorb(place.table.policy(), whole.clone());
        after.strip(vnode.clock());
        if after != before {
            self.replace_row(&place, &mut vnode, &after)?;
            whole.entries().iter().for_each(|entry| vnode.raise(entry.stamp));
            self.counters.put_back.add();
        }
        Ok(true)
    }

    pub(crate) fn forge(&self, row: &RowKey, forged: &Row) -> Result<(), StoreError> {
        let place = self.tables.locate(row)?;
        let mut vnode = self.writer.lock(&place.table.vnodes, place.vnode)?;
        self.replace_row(&place, &mut vnode, forged)
    }

    /// The clock and the snapshot of a moment, where the clock can be believed. The snapshot bypasses
    /// the row cache, which could hide what the files have lost.
    fn proven_moment(
        &self,
        keyspace: KeyspaceId,
        vnode: VnodeId,
    ) -> Result<Option<(Arc<VnodeClock>, Snapshot)>, StoreError> {
        Ok(self.cached_moment(keyspace, vnode)?.map(|(clock, at)| (clock, at.uncached())))
    }

    /// As [`Self::proven_moment`], with the rows as a command sees them.
    fn cached_moment(
        &self,
        keyspace: KeyspaceId,
        vnode: VnodeId,
    ) -> Result<Option<(Arc<VnodeClock>, Snapshot)>, StoreError> {
        let vnodes = self.tables.vnodes_with(keyspace, &[vnode])?;
        let locked = vnodes.lock(vnode);
        let is_proven = locked.is_proven();
        Ok(is_proven.then(|| (locked.clock().clone(), self.engine.snapshot())))
    }

    fn replace_row(
        &self,
        place: &Place,
        vnode: &mut VnodeGuard<'_>,
        row: &Row,
    ) -> Result<(), StoreError> {
        self.caches.invalidate_vnode(vnode);
        vnode.replace_row((&place.table, &place.key), row)
    }

    pub(crate) fn liveness(
        &self,
        name: &RowKey,
        versions: &[&Row],
        cut: Millis,
    ) -> Result<Liveness, StoreError> {
        let Place { table, key, .. } = self.tables.locate(name)?;
        table.liveness(&key, versions.iter().copied(), cut, || self.engine.snapshot())
    }

    pub(crate) fn lost_rows(
        &self,
        (keyspace, table, vnode): (KeyspaceId, TableId, VnodeId),
        entries: &[LiveEntry],
        holder: &VnodeClock,
    ) -> Result<Vec<RowKey>, StoreError> {
        let mut lost = Vec::new();
        let Some((clock, at)) = self.cached_moment(keyspace, vnode)? else { return Ok(lost) };
        let applied = Coverage { clock: Some(holder), context: &Context::default() };
        let mut cleared = Cleared::new(|_| true);
        let is_expected = |LiveEntry { dot, .. }: &&LiveEntry| {
            // The holder may not know yet that its entry is void.
            let may_be_void =
                clock.dots().is_closed(dot.actor) && !holder.dots().is_closed(dot.actor);
            clock.contains(*dot) && !may_be_void
        };
        for siblings in entries.chunk_by(|one, other| one.row == other.row) {
            let mut expected = siblings.iter().filter(is_expected).peekable();
            let Some(first) = expected.peek() else { continue };
            let name = RowKey { keyspace, table, vnode, key: first.row.clone() };
            let place = self.tables.locate(&name)?;
            if let Some(outline) = place.table.summaries.outline_at(&place.key, &at)?
                && let Some(summary) = outline.summary()
                && (expected.clone().filter(|it| outline.entry(it.dot).is_none()))
                    .all(|it| summary.writes().contains(it.dot))
            {
                continue;
            }
            let own = place.table.row_at(&place.key, &at)?;
            for &LiveEntry { dot, stamp, .. } in expected.filter(|it| own.entry(it.dot).is_none()) {
                let entry = Entry { dot, stamp, expires: None, value: None };
                if own.may_have_replaced(place.table.policy(), &entry, &applied) {
                    continue;
                }
                cleared.go_to(&place.table, &Bytes::copy_from_slice(&place.key), &at)?;
                if !cleared.hides(&entry) {
                    lost.push(name);
                    break;
                }
            }
        }
        Ok(lost)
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
        tables: &Tables,
        table: &Table,
        snapshot: &Snapshot,
    ) -> Result<bool, StoreError> {
        let part = self.part;
        let (Bound::Included(first), end) = tables.stored_range(part.vnode) else {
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
            let digest = table.set_aside.or_skip(&key, || {
                cleared.go_to(table, &key, snapshot)?;
                let row = cleared.left_of(table.decode(&key, Some(value))?);
                Ok(table.liveness(&key, [&row], part.cut, || snapshot.clone())?.digest(&row))
            })?;
            self.add(table, &key, digest.flatten())?;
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
            let position = table.position(stored_key).map_err(table.undecodable(stored_key))?;
            self.all.list.push((table.def.id, position.key, digest));
        }
        Ok(())
    }
}
