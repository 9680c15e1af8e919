//! Writes the rows of a stream into SSTables, past the WAL and the memtable.
//!
//! An SSTable is a long page that arrives late: nobody sees its rows until it is installed, and
//! what happened to the vnode in the meantime is joined with them then.
//!
//! INVARIANT: the clock gets no dot of a waiting row unnoticed. The stream has passed the row, so a
//! write with that dot is refused, and every other way counts as an interference.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use meridian_crdt::typed::may_lose_boundary;
use meridian_crdt::{Row, VnodeClock};
use meridian_lsm::{Backfill, Backfilled, Db, Looked, Snapshot};
use meridian_types::{RowKey, VnodeId};

use super::full_sync::sweep_row;
use crate::error::StoreError;
use crate::rows::join_batch::JoinBatch;
use crate::rows::repair::Joiner;
use crate::tables::table::{Place, Table};
use crate::vnode::locks::{Vnode, Vnodes};

/// Fewer bytes of a table in one page do not start an SSTable, whose syncs would cost more.
const MIN_BYTES: usize = 128 << 10;

/// A row of a page, and where it belongs.
pub(crate) type PageRow<'a> = (Place, &'a Row);

/// The SSTable that a stream is writing. It holds rows of one table and one vnode.
pub(crate) struct OpenFile {
    table: Arc<Table>,
    file: Backfill,
    /// The vnode's count of them before the first row.
    interferences: u64,
}

impl std::fmt::Debug for OpenFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.file.fmt(f)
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
    pub(crate) open: &'a mut Option<OpenFile>,
}

impl Ingest<'_> {
    /// Takes the rows of a page that need no join, and returns the others.
    pub(crate) fn take<'r>(
        &mut self,
        page: &[PageRow<'r>],
    ) -> Result<Vec<PageRow<'r>>, StoreError> {
        let mut left = Vec::new();
        for rows in page.chunk_by(|a, b| a.0.table.def.id == b.0.table.def.id) {
            let table = &rows[0].0.table;
            let has_ended = |it: &OpenFile| it.table.def.id != table.def.id || it.file.is_full();
            if self.open.as_ref().is_some_and(has_ended) {
                self.install()?;
            }
            let vnode = self.vnodes.lock(self.vnode);
            // Index entries must share a WAL batch with their rows.
            if !self.is_streaming(&vnode) || !vnode.passing.is_single() || table.indexes.has_any() {
                left.extend_from_slice(rows);
                continue;
            }
            let (clock, interferences) = (vnode.clock().clone(), vnode.passing.interferences);
            let snapshot = self.joiner.engine.snapshot().uncached();
            drop(vnode);
            let [new, others] = self.split(rows, &clock, &snapshot)?;
            if self.open.is_none() && new.iter().map(|it| size(it)).sum::<usize>() < MIN_BYTES {
                left.extend_from_slice(rows);
                continue;
            }
            left.extend(others.into_iter().cloned());
            self.joiner.writer.lock_owned(self.vnodes, self.vnode)?.note_ingested(&new)?;
            let open = self.open.get_or_insert_with(|| {
                let file = self.db.backfill(&table.tree, &snapshot);
                OpenFile { table: table.clone(), file, interferences }
            });
            new.iter().try_for_each(|(place, row)| open.file.add(&place.key, &row.to_bytes()))?;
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
    ) -> Result<[Vec<&'p PageRow<'r>>; 2], StoreError> {
        if !rows.is_sorted_by(|a, b| a.0.key[..] < b.0.key[..]) {
            return Ok([Vec::new(), rows.iter().collect()]);
        }
        let table = &*rows[0].0.table;
        let bound = |at: usize| Bound::Included(Bytes::copy_from_slice(&rows[at].0.key));
        let mut stored = table.tree.changed((bound(0), bound(rows.len() - 1)), 0, snapshot);
        let mut look = || stored.look(&mut { usize::MAX }).map_err(|it| table.failed(b"", it));
        let (mut next, mut parts) = (look()?, [Vec::with_capacity(rows.len()), Vec::new()]);
        let has_history = self.joiner.boundaries.counter_history.covers(table);
        for page_row @ (place, row) in rows {
            while matches!(&next, Looked::Changed(key) if key[..] < place.key[..]) {
                next = look()?;
            }
            let needs_join = matches!(&next, Looked::Changed(key) if key[..] == place.key[..])
                || row.is_empty()
                || !row.context().is_empty()
                || row.entries().iter().any(|entry| clock.contains(entry.dot))
                // Counter boundaries are derived when these rows arrive.
                || has_history && table.may_clear(&place.key)?
                || table.is_typed() && row.entries().iter().any(may_lose_boundary);
            parts[usize::from(needs_join)].push(page_row);
        }
        Ok(parts)
    }

    /// Ends the open SSTable and stores its rows, unless the stream was cancelled.
    pub(crate) fn install(&mut self) -> Result<(), StoreError> {
        let Some(OpenFile { table, file, interferences }) = self.open.take() else { return Ok(()) };
        let Some(mut file) = file.finish()? else { return Ok(()) };
        // This leaves few lookups for the time under the lock.
        file.overwritten()?;
        let mut joining =
            JoinBatch::begin(self.joiner, self.vnodes, self.vnode, Some(self.number))?;
        let is_dropped = self.joiner.tables.view().dropped.contains(&table.def.id);
        if is_dropped || !self.is_streaming(joining.vnode()) {
            return Ok(());
        }
        let is_whole = joining.vnode().passing.interferences == interferences
            && !table.indexes.has_any()
            && self.install_whole(&mut joining, &table, &mut file)?;
        tracing::debug!(table = %table.def.name, vnode = %self.vnode, is_whole, "storing a streamed SSTable");
        if is_whole {
            return Ok(());
        }
        joining.keeps_lock = false;
        for entry in file.entries() {
            let (key, value) = entry?;
            self.join(&mut joining, &table, &key, value)?;
        }
        joining.store().map(drop)
    }

    /// Returns false if the storage engine cannot take the file.
    fn install_whole(
        &self,
        joining: &mut JoinBatch<'_>,
        table: &Table,
        file: &mut Backfilled,
    ) -> Result<bool, StoreError> {
        let Some(overwritten) = file.overwritten()? else { return Ok(false) };
        joining.keeps_lock = true;
        for (key, value) in overwritten {
            self.join(joining, table, key, value.clone())?;
        }
        joining.store()?;
        self.joiner.caches.invalidate_vnode(joining.vnode());
        Ok(file.install()?)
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

/// The approximate stored size of a row.
fn size((place, row): &PageRow<'_>) -> usize {
    const ENTRY_BYTES: usize = 24;
    let values = row.entries().iter().map(|entry| entry.value.as_ref().map_or(0, Bytes::len));
    place.key.len() + values.map(|bytes| ENTRY_BYTES + bytes).sum::<usize>()
}
