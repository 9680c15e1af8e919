//! Brings the deadlines in the due index up to date with their rows. It needs no other replica.

use std::borrow::Cow;

use bytes::Bytes;
use meridian_crdt::Row;
use meridian_lsm::{Commit, Snapshot, WriteBatch};
use meridian_types::{Millis, VnodeId};

use crate::due::DueIndex;
use crate::due::needs::{Slots, deadlines};
use crate::engine::Engine;
use crate::error::StoreError;
use crate::format::due::{Due, Section, Slot};
use crate::tables::Tables;
use crate::tables::table::Table;
use crate::vnode::locks::{Vnode, Vnodes};
use crate::vnode::schedule::{Earliest, Schedule};
use crate::write::Writer;

/// The most entries that are settled under one lock and in one WAL batch.
pub(super) const BATCH_ENTRIES: usize = 256;

/// The rows that wait for that batch may be about this large.
pub(super) const BATCH_BYTES: usize = 4 << 20;

/// The most rows whose reads overlap.
const READ_TOGETHER: usize = 64;

/// A vnode at one moment. Rows are judged in it, so that no disk read holds the lock.
pub(super) struct Moment {
    pub(super) snapshot: Snapshot,
    version: Option<Version>,
}

/// While this stays the same, so do the rows of a vnode.
#[derive(PartialEq, Eq)]
struct Version {
    commit: Commit,
    interferences: u64,
}

impl Version {
    /// `None` during a stream, whose SSTables arrive without a write to the vnode.
    fn of(vnode: &Vnode) -> Option<Self> {
        let (commit, interferences) = (vnode.commit(), vnode.passing.interferences);
        vnode.passing.stream.is_none().then_some(Self { commit, interferences })
    }
}

impl Moment {
    pub(super) fn of(engine: &Engine, vnodes: &Vnodes, vnode: VnodeId) -> Self {
        let vnode = vnodes.lock(vnode);
        Self { snapshot: engine.snapshot(), version: Version::of(&vnode) }
    }

    /// The present version of a row that was `seen` at this moment.
    pub(super) fn latest<'r>(
        &self,
        (vnode, table): (&Vnode, &Table),
        stored: &[u8],
        seen: &'r Row,
    ) -> Result<Cow<'r, Row>, StoreError> {
        match self.version.is_some() && self.version == Version::of(vnode) {
            true => Ok(Cow::Borrowed(seen)),
            false => table.row_now(stored).map(Cow::Owned),
        }
    }
}

/// Reads the rows of entries in order, several at a time while they are small.
pub(super) struct RowsOf<'a> {
    table: &'a Table,
    snapshot: &'a Snapshot,
    unread: &'a [Due],
    read: std::vec::IntoIter<Option<Bytes>>,
    together: usize,
}

impl<'a> RowsOf<'a> {
    pub(super) fn new(table: &'a Table, entries: &'a [Due], snapshot: &'a Snapshot) -> Self {
        Self { table, snapshot, unread: entries, read: Vec::new().into_iter(), together: 4 }
    }

    /// The row of `due`, which must be the next entry; `None` if it is set aside.
    pub(super) fn take(&mut self, due: &Due) -> Result<Option<Row>, StoreError> {
        let (table, value) = (self.table, self.next_value(due));
        table.set_aside.or_skip(&due.stored, || table.decode(&due.stored, value?))
    }

    fn next_value(&mut self, due: &Due) -> Result<Option<Bytes>, StoreError> {
        if self.read.as_slice().is_empty() {
            let (next, rest) = self.unread.split_at(self.together.min(self.unread.len()));
            let keys = Vec::from_iter(next.iter().map(|due| &due.stored));
            let read = self.table.tree.get_many(&keys, self.snapshot);
            if read.is_err() && next.len() > 1 {
                // The error may be that of another row.
                self.together = 1;
                return self.next_value(due);
            }
            self.unread = rest;
            let read = read.map_err(|cause| self.table.failed(&due.stored, cause))?;
            let largest = read.iter().flatten().map(Bytes::len).max().unwrap_or_default();
            let fitting = BATCH_BYTES / largest.max(1);
            self.together = fitting.clamp(1, READ_TOGETHER.min(4 * self.together));
            self.read = read.into_iter();
        }
        Ok(self.read.next().flatten())
    }
}

pub(super) fn value_bytes(row: &Row) -> usize {
    row.entries().iter().flat_map(|entry| &entry.value).map(Bytes::len).sum()
}

#[derive(Clone, Copy)]
pub(crate) struct Refiler<'a> {
    pub(crate) engine: &'a Engine,
    pub(crate) tables: &'a Tables,
    pub(crate) writer: &'a Writer,
    pub(crate) due: &'a DueIndex,
}

impl Refiler<'_> {
    /// Replaces each window with the seconds of its row's deadlines, and removes each second in
    /// which its row has none.
    pub(super) fn refile(
        &self,
        (table, vnode): (&Table, VnodeId),
        entries: &[Due],
        moment: &Moment,
    ) -> Result<(), StoreError> {
        let mut rows = RowsOf::new(table, entries, &moment.snapshot);
        let (mut read, mut bytes) = (Vec::new(), 0);
        for due in entries {
            let Some(row) = rows.take(due)? else { continue };
            bytes += value_bytes(&row);
            read.push((due, row));
            if bytes >= BATCH_BYTES {
                self.store((table, vnode), &std::mem::take(&mut read), moment)?;
                bytes = 0;
            }
        }
        self.store((table, vnode), &read, moment)
    }

    fn store(
        &self,
        (table, vnode): (&Table, VnodeId),
        rows: &[(&Due, Row)],
        moment: &Moment,
    ) -> Result<(), StoreError> {
        let (mut vnode, mut batch) = (self.writer.lock(&table.vnodes, vnode)?, WriteBatch::new());
        // The entries of a stream precede its rows, which arrive without a write to the vnode.
        if vnode.passing.stream.is_some() {
            return Ok(());
        }
        for (due, seen) in rows {
            let latest = || moment.latest((&vnode, table), &due.stored, seen);
            let all = || Ok(deadlines(table, &due.stored, &*latest()?));
            let Some(all) = table.set_aside.or_skip(&due.stored, all)? else { continue };
            let within = all.into_iter().filter(|deadline| due.slot.window().contains(deadline));
            let mut seconds: Slots = within.map(Slot::near).collect();
            seconds.dedup();
            if !seconds.contains(&due.slot) {
                self.due.delete(&mut batch, due);
                vnode.file_slots(&mut batch, (table, &due.stored), &seconds, None)?;
            }
        }
        if batch.is_empty() { Ok(()) } else { vnode.write_unseen(batch) }
    }

    /// Raises the bound of a vnode's windows or seconds to its first entry.
    pub(super) fn find_first(
        &self,
        (vnodes, vnode): (&Vnodes, VnodeId),
        section: Section,
        now: Millis,
    ) -> Result<(), StoreError> {
        let mut locked = vnodes.lock(vnode);
        let snapshot = self.engine.snapshot();
        let from =
            locked.change_schedule(|it| earliest(it, section).begin_search(snapshot.seqno()));
        drop(locked);
        let mut first: Option<Millis> = None;
        for table in self.tables.of_keyspace(vnodes.keyspace, None) {
            let place = (table.def.id, vnode);
            // The entries of other children of a split are skipped only up to now.
            let stops = |due: &Due, is_own| is_own || due.slot.time() > Some(now);
            let found = self.due.first_time(section, place, from, stops, &snapshot)?;
            first = first.into_iter().chain(found).min();
        }
        let mut locked = vnodes.lock(vnode);
        locked.change_schedule(|it| earliest(it, section).end_search(snapshot.seqno(), first));
        Ok(())
    }
}

fn earliest(schedule: &mut Schedule, section: Section) -> &mut Earliest {
    if section == Section::Far { &mut schedule.far } else { &mut schedule.near }
}
