//! Writes the rows of a stream into SSTables, past the WAL and the memtable.
//!
//! An SSTable is a long page that arrives late: nobody sees its rows until it is installed, and
//! what happened to the vnode in the meantime is joined with them then.
//!
//! INVARIANT: the clock gets no dot of a waiting row unnoticed. The stream has passed the row, so a
//! write with that dot is refused, and every other way counts as an interference.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use meridian_crdt::typed::may_lose_boundary;
use meridian_crdt::{Row, VnodeClock};
use meridian_lsm::{Backfill, Backfilled, Db, Looked, Seqno, Snapshot, WriteBatch};
use meridian_types::{RowKey, TableId, VnodeId};

use super::full_sync::sweep_row;
use crate::engine::spill::Spill;
use crate::error::StoreError;
use crate::rows::join_batch::JoinBatch;
use crate::rows::repair::Joiner;
use crate::tables::indexes::{Index, IndexedRow};
use crate::tables::table::{Place, Table};
use crate::vnode::locks::{Vnode, Vnodes};

/// Fewer bytes of a table in one page do not start an SSTable, whose sync would cost more.
const MIN_BYTES: usize = 64 << 10;

/// How many finished SSTables of one stream may wait for their installation.
const MAX_WAITING: usize = 8;

/// A row of a page, and where it belongs.
pub(crate) type PageRow<'a> = (Place, &'a Row);

/// The first and last stored key of a page in each table that has no local row between them.
pub(crate) type Vacant = BTreeMap<TableId, [Bytes; 2]>;

/// The rows of one table in a page.
#[derive(Default)]
struct Split<'p, 'r> {
    /// Those that need no join.
    new: Vec<&'p PageRow<'r>>,
    others: Vec<&'p PageRow<'r>>,
    /// When the last of `new` was deleted here, as by the drop of an earlier copy; 0 if none was.
    deleted_at: Seqno,
    /// Whether this replica has only tombstones in their range.
    is_vacant: bool,
}

/// An SSTable with rows of one table and one vnode.
struct Streamed<File> {
    table: Arc<Table>,
    file: File,
    /// The vnode's count of them before the first row.
    interferences: u64,
    /// The indexes that have entries for its rows.
    indexes: Arc<Vec<Arc<Index>>>,
}

/// The SSTables that a stream has yet to install.
#[derive(Default)]
pub(crate) struct Files {
    open: Option<Streamed<Backfill>>,
    waiting: Vec<Streamed<Backfilled>>,
}

impl std::fmt::Debug for Files {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Files").field("waiting", &self.waiting.len()).finish_non_exhaustive()
    }
}

/// One full pull of one vnode.
pub(crate) struct Ingest<'a> {
    pub(crate) db: &'a Db,
    pub(crate) joiner: &'a Joiner<'a>,
    pub(crate) vnodes: &'a Vnodes,
    pub(crate) vnode: VnodeId,
    pub(crate) number: u64,
    /// The clock of the peer's snapshot.
    pub(crate) peer: &'a Arc<VnodeClock>,
    pub(crate) files: &'a mut Files,
}

impl<'a> Ingest<'a> {
    /// Takes the rows of a page that need no join, and returns the others.
    pub(crate) fn take<'r>(
        &mut self,
        page: &[PageRow<'r>],
        vacant: &mut Vacant,
    ) -> Result<Vec<PageRow<'r>>, StoreError> {
        let (mut left, mut encoded) = (Vec::new(), Vec::new());
        for rows in page.chunk_by(|a, b| a.0.table.def.id == b.0.table.def.id) {
            let table = &rows[0].0.table;
            if let Some(open) = &self.files.open {
                if open.file.is_full() || self.files.waiting.len() >= MAX_WAITING {
                    self.install()?;
                } else if open.table.def.id != table.def.id {
                    self.finish_file()?;
                }
            }
            let vnode = self.vnodes.lock(self.vnode);
            if !self.is_streaming(&vnode) || !vnode.passing.is_single() {
                left.extend_from_slice(rows);
                continue;
            }
            let (clock, interferences) = (vnode.clock().clone(), vnode.passing.interferences);
            let snapshot = self.joiner.engine.snapshot().uncached();
            drop(vnode);
            let indexes = table.indexes.all();
            let Split { new, others, deleted_at, is_vacant } =
                self.split(rows, &clock, &snapshot, !indexes.is_empty())?;
            if is_vacant {
                let ends = [0, rows.len() - 1].map(|at| Bytes::copy_from_slice(&rows[at].0.key));
                vacant.insert(table.def.id, ends);
            }
            if self.files.open.is_none() && new.iter().map(|it| size(it)).sum::<usize>() < MIN_BYTES
            {
                left.extend_from_slice(rows);
                continue;
            }
            let open = self.files.open.get_or_insert_with(|| {
                let file = self.db.backfill(&table.tree, &snapshot);
                Streamed { table: table.clone(), file, interferences, indexes: indexes.clone() }
            });
            if !open.file.hide_tombstones(deleted_at)? {
                left.extend_from_slice(rows);
                continue;
            }
            left.extend(others.into_iter().cloned());
            index_rows(&indexes, &new, &clock, &|entries| {
                let vnode = self.joiner.writer.lock_owned(self.vnodes, self.vnode)?;
                // Otherwise an index may be gone, and the file will be joined row by row.
                let is_current = Arc::ptr_eq(&indexes, &table.indexes.all());
                if is_current { vnode.write_unseen(entries) } else { Ok(()) }
            })?;
            self.joiner.writer.lock_owned(self.vnodes, self.vnode)?.note_ingested(&new)?;
            for (place, row) in &new {
                encoded.clear();
                row.encode(&mut encoded);
                open.file.add(&place.key, &encoded)?;
            }
            self.joiner.counters.joined.add_many(new.len() as u64);
        }
        Ok(left)
    }

    /// Pulls are numbered anew after their vnode was dropped.
    fn is_streaming(&self, vnode: &Vnode) -> bool {
        vnode.passing.streamed_by(Some(self.number)).is_some_and(|it| Arc::ptr_eq(it, self.peer))
    }

    /// Splits rows of one table into those of which this replica knows nothing, and the others.
    fn split<'p, 'r>(
        &self,
        rows: &'p [PageRow<'r>],
        clock: &VnodeClock,
        snapshot: &Snapshot,
        is_indexed: bool,
    ) -> Result<Split<'p, 'r>, StoreError> {
        if !rows.is_sorted_by(|a, b| a.0.key[..] < b.0.key[..]) {
            return Ok(Split { others: rows.iter().collect(), ..Split::default() });
        }
        let table = &*rows[0].0.table;
        let bound = |at: usize| Bound::Included(Bytes::copy_from_slice(&rows[at].0.key));
        let mut stored = table.tree.changed((bound(0), bound(rows.len() - 1)), 0, snapshot);
        let mut is_vacant = true;
        let mut look = || match stored.look(&mut { usize::MAX }) {
            Ok(Looked::Changed(key)) => {
                is_vacant &= stored.deleted_at().is_some();
                Ok(Some((key, stored.deleted_at())))
            }
            Ok(Looked::Passed(_) | Looked::End) => Ok(None),
            Err(cause) => Err(table.failed(b"", cause)),
        };
        let (mut next, mut split) = (look()?, Split::default());
        let has_history = self.joiner.boundaries.counter_history.covers(table);
        for page_row @ (place, row) in rows {
            while matches!(&next, Some((key, _)) if key[..] < place.key[..]) {
                next = look()?;
            }
            let local = next.as_ref().filter(|(key, _)| key[..] == place.key[..]);
            let deleted_at = local.and_then(|(_, at)| *at);
            let needs_join = local.is_some() && deleted_at.is_none()
                || row.is_empty()
                || !row.context().is_empty()
                || row.entries().iter().any(|entry| clock.contains(entry.dot))
                // An index reads siblings back to merge them.
                || is_indexed && row.entries().len() > 1
                // Counter boundaries are derived when these rows arrive.
                || has_history && table.may_clear(&place.key)?
                || table.is_typed() && row.entries().iter().any(may_lose_boundary);
            if needs_join {
                split.others.push(page_row);
            } else {
                split.new.push(page_row);
                split.deleted_at = split.deleted_at.max(deleted_at.unwrap_or(0));
            }
        }
        Ok(Split { is_vacant, ..split })
    }

    /// Ends the open SSTable, and returns whether any is waiting.
    pub(crate) fn finish_file(&mut self) -> Result<bool, StoreError> {
        if let Some(Streamed { table, file, interferences, indexes }) = self.files.open.take()
            && let Some(mut file) = file.finish()?
        {
            // This leaves few lookups for the time under the lock.
            file.overwritten()?;
            self.files.waiting.push(Streamed { table, file, interferences, indexes });
        }
        Ok(!self.files.waiting.is_empty())
    }

    /// Stores the rows of all SSTables, unless the stream was cancelled.
    pub(crate) fn install(&mut self) -> Result<(), StoreError> {
        self.finish_file()?;
        install_whole(std::slice::from_mut(self))?;
        for Streamed { table, file, .. } in std::mem::take(&mut self.files.waiting) {
            let Some(mut joining) = self.lock_for(&table)? else { continue };
            tracing::debug!(table = %table.def.name, vnode = %self.vnode, "joining a streamed SSTable row by row");
            for entry in file.entries() {
                let (key, value) = entry?;
                self.join(&mut joining, &table, &key, value)?;
            }
            joining.store()?;
        }
        Ok(())
    }

    /// Returns `None` if the table was dropped or the stream cancelled.
    fn lock_for(&self, table: &Table) -> Result<Option<JoinBatch<'a>>, StoreError> {
        let mut joining =
            JoinBatch::begin(self.joiner, self.vnodes, self.vnode, Some(self.number))?;
        let is_dropped = self.joiner.tables.view().dropped.contains(&table.def.id);
        Ok((!is_dropped && self.is_streaming(joining.vnode())).then_some(joining))
    }

    /// Joins the overwritten rows of an SSTable. It may be installed while the result holds the lock.
    fn prepare(
        &self,
        streamed: &mut Streamed<Backfilled>,
    ) -> Result<Option<JoinBatch<'a>>, StoreError> {
        let Streamed { table, file, interferences, indexes } = streamed;
        let Some(mut joining) = self.lock_for(table)? else { return Ok(None) };
        if joining.vnode().passing.interferences != *interferences
            || !Arc::ptr_eq(indexes, &table.indexes.all())
        {
            return Ok(None);
        }
        let Some(overwritten) = file.overwritten()? else { return Ok(None) };
        joining.keeps_lock = true;
        for (key, value) in overwritten {
            self.join(&mut joining, table, key, value.clone())?;
        }
        joining.store()?;
        self.joiner.caches.invalidate_vnode(joining.vnode());
        Ok(Some(joining))
    }

    fn join(
        &self,
        joining: &mut JoinBatch<'_>,
        table: &Table,
        stored_key: &Bytes,
        value: Bytes,
    ) -> Result<(), StoreError> {
        let key = table.position(stored_key).map_err(table.undecodable(stored_key))?.key;
        let (keyspace, vnode) = (self.vnodes.keyspace, self.vnode);
        let place =
            self.joiner.tables.locate(&RowKey { keyspace, table: table.def.id, vnode, key })?;
        sweep_row(joining, place, &table.decode(stored_key, Some(value))?, self.peer).map(drop)
    }
}

/// Installs waiting SSTables with one manifest edit for each table. Those that must be joined row by
/// row keep waiting. The vnodes must ascend, because they are locked together.
pub(crate) fn install_whole(streams: &mut [Ingest<'_>]) -> Result<(), StoreError> {
    let waiting = streams.iter().flat_map(|stream| &stream.files.waiting);
    let tables = BTreeSet::from_iter(waiting.map(|it| it.table.def.id));
    if !tables.is_empty() {
        // Writers would otherwise wait for this sync too.
        streams[0].joiner.engine.sync()?;
    }
    for table in tables {
        let mut ready = Vec::new();
        for stream in streams.iter_mut() {
            let is_of_table = |it: &mut Streamed<Backfilled>| it.table.def.id == table;
            let Some(mut streamed) = stream.files.waiting.extract_if(.., is_of_table).next() else {
                continue;
            };
            match stream.prepare(&mut streamed) {
                Ok(Some(lock)) => ready.push((stream, streamed, lock)),
                // A lasting error recurs row by row, and then fails only its own stream.
                Ok(None) | Err(_) => stream.files.waiting.push(streamed),
            }
        }
        let mut files = Vec::from_iter(ready.iter_mut().map(|(_, it, _)| &mut it.file));
        let installed = Backfilled::install_all(&mut files)?;
        for ((stream, streamed, _lock), is_installed) in ready.into_iter().zip(installed) {
            // Queries took the entries of these rows for stale.
            streamed.indexes.iter().for_each(|index| index.dead.clear());
            stream.files.waiting.extend((!is_installed).then_some(streamed));
        }
    }
    Ok(())
}

/// These go through the WAL ahead of their rows. Queries skip them until the rows are installed.
fn index_rows(
    indexes: &[Arc<Index>],
    rows: &[&PageRow<'_>],
    clock: &VnodeClock,
    write: &dyn Fn(WriteBatch) -> Result<(), StoreError>,
) -> Result<(), StoreError> {
    let mut batch = WriteBatch::new();
    let spill = &mut Spill { batch: &mut batch, write_ahead: write };
    for index in indexes {
        // They become stale if the stream fails.
        index.writes.fetch_add(1, Ordering::Relaxed);
        for (place, row) in rows {
            index.add(spill, IndexedRow::new(&place.key, row.entries()), clock)?;
        }
    }
    if batch.is_empty() { Ok(()) } else { write(batch) }
}

/// The approximate stored size of a row.
fn size((place, row): &PageRow<'_>) -> usize {
    const ENTRY_BYTES: usize = 24;
    let values = row.entries().iter().map(|entry| entry.value.as_ref().map_or(0, Bytes::len));
    place.key.len() + values.map(|bytes| ENTRY_BYTES + bytes).sum::<usize>()
}
