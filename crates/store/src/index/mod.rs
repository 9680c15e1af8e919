//! Reads, builds and cleans secondary indexes (`docs/internals/indexes.md`).

mod merged;
mod upkeep;

use std::ops::{Bound, Range};
use std::sync::atomic::Ordering;

use bytes::Bytes;
use meridian_crdt::Row;
use meridian_lsm::Snapshot;
use meridian_types::VnodeId;

use crate::engine::Engine;
use crate::error::StoreError;
use crate::format::index::{self, IndexRange};
use crate::format::key::{self, StoredKey};
use crate::tables::Tables;
use crate::tables::indexes::Index;
use crate::tables::table::Table;
use crate::write::Writer;

pub use merged::IndexMerge;

/// A page ends after this many stale entries, and at most as many wait for their removal.
const MAX_STALE: usize = 4_096;
/// A page also ends after this many bytes of entries, or of the values that it has checked.
const PAGE_ENTRY_BYTES: usize = 1 << 20;
const PAGE_VALUE_BYTES: usize = 32 << 20;

/// Entries of an index whose values this replica stores, in order.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct IndexPage {
    /// The entries. Their values may have expired.
    pub entries: Vec<Bytes>,
    /// The last entry that was examined, if more follow.
    pub last: Option<Bytes>,
}

/// The state of an index on this node.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct IndexState {
    /// The progress of the build; 100 only when it has finished.
    pub percent: u32,
    /// About how many values were skipped because they are not JSON.
    pub not_json: u64,
}

pub(crate) struct Indexer<'a> {
    pub(crate) engine: &'a Engine,
    pub(crate) tables: &'a Tables,
    pub(crate) writer: &'a Writer,
    pub(crate) table: &'a Table,
    pub(crate) index: &'a Index,
}

impl Indexer<'_> {
    pub(crate) fn state(&self) -> IndexState {
        let progress = self.index.progress.lock();
        // The build follows the ring.
        let passed = progress.after.first().map_or(0, |top| u32::from(*top) * 100 / 256);
        let not_json = self.index.not_json.load(Ordering::Relaxed);
        IndexState { percent: if progress.is_built { 100 } else { passed }, not_json }
    }

    pub(crate) fn page(
        &self,
        range: Range<Bytes>,
        limit: usize,
    ) -> Result<Option<IndexPage>, StoreError> {
        let is_built = self.index.progress.lock().is_built;
        is_built.then(|| self.page_at(range, limit, &self.engine.snapshot())).transpose()
    }

    fn page_at(
        &self,
        range: Range<Bytes>,
        limit: usize,
        snapshot: &Snapshot,
    ) -> Result<IndexPage, StoreError> {
        let mut page = IndexPage::default();
        if range.is_empty() {
            return Ok(page);
        }
        let (mut stale, mut entry_bytes, mut value_bytes) = (0, 0, 0);
        let range = (Bound::Included(range.start), Bound::Excluded(range.end));
        for found in self.index.tree.scan(range, snapshot) {
            if page.entries.len() >= limit.max(1)
                || stale >= MAX_STALE
                || entry_bytes >= PAGE_ENTRY_BYTES
                || value_bytes >= PAGE_VALUE_BYTES
            {
                return Ok(page);
            }
            let (entry, digest) = found?;
            // A view would keep its whole block in memory.
            let entry = Bytes::copy_from_slice(&entry);
            page.last = Some(entry.clone());
            if self.is_current((&entry, &digest), snapshot, &mut value_bytes)? {
                entry_bytes += entry.len();
                page.entries.push(entry);
            } else {
                stale += 1;
                let mut waiting = self.index.stale.lock();
                if waiting.len() < MAX_STALE {
                    waiting.insert(entry);
                }
            }
        }
        Ok(IndexPage { last: None, ..page })
    }

    /// Whether an entry's row has its value. Adds the size of the row's values to `bytes`.
    fn is_current(
        &self,
        (entry, digest): (&Bytes, &[u8]),
        at: &Snapshot,
        bytes: &mut usize,
    ) -> Result<bool, StoreError> {
        let Some(key) = IndexRange::key_of(entry) else { return Ok(false) };
        let row = self.table.row_at(&self.locate(&key).1, at)?;
        *bytes += row.entries().iter().flat_map(|it| &it.value).map(Bytes::len).sum::<usize>();
        Ok(self.yields(&key, &row, (entry, digest)))
    }

    /// The entry of a merged value holds the digest of the row that it was computed from.
    fn yields(&self, key: &[u8], row: &Row, (entry, digest): (&[u8], &[u8])) -> bool {
        if !digest.is_empty() && digest == row.digest().to_be_bytes() {
            return true;
        }
        let mut terms = row.entries().iter().filter_map(|value| self.index.term(value).ok()?);
        terms.any(|term| index::entry(&term, key)[..] == *entry)
    }

    fn locate(&self, key: &[u8]) -> (VnodeId, StoredKey) {
        let token = self.tables.token(key);
        (self.tables.count().vnode_of(token), key::encode(token.high(), key))
    }
}
