//! Point reads and pages of a table.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use meridian_crdt::summary::Summary;
use meridian_crdt::{Row, RowVersion, VnodeClock};
use meridian_lsm::Commit;
use meridian_types::{RingPosition, RowKey, TableDef, TableId, VnodeId};

use crate::engine::Engine;
use crate::error::StoreError;
use crate::format::key::{self, end_behind, last_bound};
use crate::replica_state::VnodeKind;
use crate::tables::Tables;
use crate::tables::hot_keys::HotKeys;
use crate::tables::outlines::{Outlines, Suffices};
use crate::tables::skip_cleared::Passing;
use crate::tables::table::{Table, proven};
use crate::vnode::recent_dots::RecentDots;

/// What a read found.
#[derive(Clone, Debug)]
pub struct Read {
    /// The row, and the clock that it was read under.
    pub version: RowVersion,
    /// The last write of the row's vnode, because the clock also reveals writes to other rows.
    pub commit: Commit,
}

/// Rows that one page looks at, at most: with a prefix that few keys have, a page ends before it is
/// full, so that a request never holds a thread for long.
pub const PAGE_ROWS_EXAMINED: usize = 10_000;

/// Bytes of keys and values in one page, beyond which it ends: it travels in one message.
pub const PAGE_BYTES: usize = 4 << 20;

/// A page of a table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StorePage {
    /// The rows, including tombstones and expired ones, in the order of the ring.
    pub rows: Vec<(RingPosition, Row)>,
    /// Whether there may be more behind [`Self::end`].
    pub more: bool,
    /// The last position that was looked at, where there may be more: where the next page starts.
    /// Behind the last row where the rows after it did not match; a page may have no row at all and
    /// still not be the last.
    pub end: Option<RingPosition>,
    /// The number of rows that were looked at, including [`Self::rows`].
    pub examined: usize,
}

/// Rows that one page of a key looks at, at most.
pub const KEY_ROWS_EXAMINED: usize = 10_000;

/// Rows of one key, of one moment, in their order.
#[derive(Clone, Debug, Default)]
pub struct KeyPage {
    /// The clock that they were read under.
    pub clock: Arc<VnodeClock>,
    /// The head row.
    pub head: Row,
    /// The other rows, by subkey, including masked ones.
    pub rows: Vec<(Bytes, Row)>,
    /// Where the next page starts; `None` after the last. Give it back as `after`.
    pub next: Option<Bytes>,
}

/// Reads rows from snapshots, outside the vnode lock.
pub(crate) struct RowReader<'a> {
    pub(crate) engine: &'a Engine,
    pub(crate) tables: &'a Tables,
    pub(crate) recent: &'a RecentDots,
    pub(crate) hot_keys: &'a HotKeys,
}

impl RowReader<'_> {
    pub(crate) fn read_with_commit(&self, row: &RowKey) -> Result<Read, StoreError> {
        self.read_or_outline(row, None)
    }

    /// Reads the row's outline if there is one that `suffices`, and otherwise the row.
    pub(crate) fn read_or_outline(
        &self,
        row: &RowKey,
        suffices: Option<&dyn Fn(&Summary) -> bool>,
    ) -> Result<Read, StoreError> {
        let place = self.tables.locate(row)?;
        let (clock, snapshot, commit, may_have_orphans, is_sampled) = {
            let mut vnode = place.table.vnodes.lock(place.vnode);
            let (may_have_orphans, is_sampled) = (vnode.may_have_orphans(), vnode.load.read());
            let snapshot = self.engine.snapshot();
            (vnode.clock().clone(), snapshot, vnode.commit(), may_have_orphans, is_sampled)
        };
        let suffices = suffices.filter(|_| !may_have_orphans);
        let serves = suffices.map(|it| move |_: &[u8], row: &Row| row.summary().is_some_and(it));
        let suffices = serves.as_ref().map(|it| it as _);
        let mut row = Outlines { table: &place.table, at: &snapshot, suffices }.row(&place.key)?;
        if is_sampled {
            place.table.vnodes.lock(place.vnode).load.sampled_read(&row);
            self.hot_keys.note(&place);
        }
        if may_have_orphans {
            row = proven(row, &clock);
        }
        Ok(Read { version: RowVersion { row, clock }, commit: self.engine.for_readers(commit) })
    }

    pub(crate) fn page(
        &self,
        table: TableId,
        after: Option<&RingPosition>,
        until: u64,
        (limit, prefix): (usize, &[u8]),
        suffices: Suffices<'_>,
    ) -> Result<StorePage, StoreError> {
        let table = self.tables.get(table)?;
        let start = match after {
            None => Bound::Unbounded,
            Some(at) => {
                Bound::Excluded(Bytes::copy_from_slice(&table.stored_key(at.token, &at.key)))
            }
        };
        let mut page = StorePage::default();
        let (mut bytes, mut passing) = (0, Passing::default());
        let snapshot = self.engine.snapshot();
        let rows = Outlines { table: &table, at: &snapshot, suffices };
        let mut scan = rows.scan((start, last_bound(until)));
        while let Some(stored) = scan.next() {
            if page.examined == PAGE_ROWS_EXAMINED
                || page.rows.len() == limit
                || bytes >= PAGE_BYTES
            {
                page.more = true;
                return Ok(page);
            }
            page.examined += 1;
            let (key, found) = stored?;
            let position = table.position(&key).map_err(table.undecodable(&key))?;
            let fits = position.key.starts_with(prefix);
            if !fits && position.token == until && position.key[..] > *prefix {
                break;
            }
            if fits {
                let size = key.len() + found.size();
                let row = match self.tables.count().vnode_of(key::token_from_high(position.token)) {
                    vnode if table.vnodes.standing(vnode).kind() == VnodeKind::Rebuilding => {
                        self.proven_row(&table, vnode, &key)?
                    }
                    _ => found.decode(&table, &key)?,
                };
                let is_outline = row.summary().is_some();
                if table.is_typed()
                    && !is_outline
                    && passing.hides((&*table, &snapshot), (&key, &position.key), &row)?
                {
                    if let Some(next) = passing.next(self.recent, &table, &key) {
                        scan = rows.scan((Bound::Included(next), last_bound(until)));
                    }
                } else if is_outline || !row.entries().is_empty() {
                    bytes += size;
                    page.rows.push((position.clone(), row));
                }
            }
            page.end = Some(position);
        }
        page.end = None;
        Ok(page)
    }

    pub(crate) fn key_page(
        &self,
        table: &TableDef,
        key: &[u8],
        after: Option<&Bytes>,
        limit: usize,
    ) -> Result<KeyPage, StoreError> {
        let place = self.tables.locate_head(table, key)?;
        let table = &place.table;
        let (clock, snapshot) = {
            let vnode = table.vnodes.lock(place.vnode);
            (vnode.clock().clone(), self.engine.snapshot())
        };
        let head = proven(table.row_at(&place.key, &snapshot)?, &clock);
        let behind = [&place.key[..], after.map_or(&b""[..], Bytes::as_ref)].concat();
        let range = (Bound::Excluded(Bytes::from(behind)), Bound::Excluded(end_behind(&place.key)));
        let mut page = KeyPage { clock, head, ..KeyPage::default() };
        let (mut last, mut bytes) = (Bytes::new(), 0);
        for (examined, stored) in table.tree.scan(range, &snapshot).enumerate() {
            let is_full = page.rows.len() >= limit || bytes >= PAGE_BYTES;
            if examined > 0 && (is_full || examined == KEY_ROWS_EXAMINED) {
                page.next = Some(last);
                return Ok(page);
            }
            let (stored_key, value) = stored.map_err(|cause| table.failed(&place.key, cause))?;
            last = stored_key.slice(place.key.len()..);
            let size = stored_key.len() + value.len();
            let row = proven(table.decode(&stored_key, Some(value))?, &page.clock);
            if !row.entries().is_empty() {
                bytes += size;
                page.rows.push((last.clone(), row));
            }
        }
        Ok(page)
    }

    /// Rereads a row without its orphaned entries. A clock of another instant could hide an
    /// acknowledged write or show a deleted one.
    fn proven_row(&self, table: &Table, vnode: VnodeId, key: &[u8]) -> Result<Row, StoreError> {
        let (clock, snapshot) = {
            let locked = table.vnodes.lock(vnode);
            (locked.clock().clone(), self.engine.snapshot())
        };
        Ok(proven(table.row_at(key, &snapshot)?, &clock))
    }
}
