//! Reads, builds and cleans secondary indexes (`docs/internals/indexes.md`).

mod merged;
mod page;
mod parsed;
mod unlisted;
mod upkeep;

use std::cell::RefCell;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use meridian_crdt::{Entry, Renewal, Renewals, Row};
use meridian_lsm::Snapshot;
use meridian_types::{Millis, VnodeId, VnodeKind};

use crate::engine::Engine;
use crate::error::StoreError;
use crate::format::index::EARLY_RENEWALS;
use crate::format::index_range::IndexRange;
use crate::format::key::StoredKey;
use crate::tables::Tables;
use crate::tables::indexes::{Index, absent_versions};
use crate::tables::outlines::Outlines;
use crate::tables::table::Table;
use crate::write::Writer;

pub use merged::IndexMerge;
pub use page::IndexScan;

const NEVER: Millis = Millis(u64::MAX);

/// Entries of an index whose values this replica stores, in order.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct IndexPage {
    /// The entries.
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
    pub(crate) parsed: RefCell<parsed::ParsedArrays>,
}

impl Indexer<'_> {
    pub(crate) fn state(&self) -> IndexState {
        let progress = self.index.progress.lock();
        // The build follows the ring.
        let passed = progress.after.first().map_or(0, |top| u32::from(*top) * 100 / 256);
        let not_json = self.index.not_json.load(Ordering::Relaxed);
        IndexState { percent: if progress.is_built { 100 } else { passed }, not_json }
    }

    /// As [`Self::deadline`], from a snapshot. Adds the size of the row's values to `bytes`.
    fn deadline_at(
        &self,
        (entry, digest): (&Bytes, &[u8]),
        at: &Snapshot,
        bytes: &mut usize,
    ) -> Result<Option<Millis>, StoreError> {
        let Some(key) = IndexRange::key_of(entry) else { return Ok(None) };
        let (vnode, stored_key) = self.locate(&key);
        let has_entry = |outline: &Row| {
            is_digest_of(outline, digest) || self.deadline(&key, outline, (entry, digest)).is_some()
        };
        let decides = |_: &[u8], outline: &Row| {
            has_entry(outline) || !self.index.lists_stored(outline) && *entry >= EARLY_RENEWALS.end
        };
        let row = Outlines { table: self.table, at, suffices: Some(&decides) }.row(&stored_key)?;
        if row.summary().is_some() {
            return Ok(has_entry(&row).then_some(NEVER));
        }
        *bytes += row.entries().iter().flat_map(|it| &it.value).map(Bytes::len).sum::<usize>();
        *bytes += self.parsed.borrow_mut().take_cost_bytes();
        // The renewal that ends a value may be an orphan, which a rebuild discards.
        let is_rebuilding = self.table.vnodes.standing(vnode).kind() == VnodeKind::Rebuilding;
        Ok(self
            .deadline(&key, &row, (entry, digest))
            .map(|at| if is_rebuilding { NEVER } else { at }))
    }

    /// When the last value with this entry expires; `None` if the entry is stale.
    fn deadline(&self, key: &[u8], row: &Row, (entry, digest): (&[u8], &[u8])) -> Option<Millis> {
        if *entry < EARLY_RENEWALS.end[..] {
            let mut absent = row.entries().iter().flat_map(|it| absent_versions(it, row.entries()));
            return absent.next().map(|_| NEVER);
        }
        let is_merged = is_digest_of(row, digest);
        if !is_merged && !self.index.lists_stored(row) {
            return None;
        }
        let has_entry = |value: &&Entry| match is_merged {
            true => value.value.is_some() && value.expires != Some(Renewal::EXPIRES),
            false => self.parsed.borrow_mut().has_entry(self.index, (key, value), entry),
        };
        // A superseded fold has no deadline to rely on: a write that does not index it can reveal it.
        let renewals = Renewals::of(row);
        let deadline =
            |value| renewals.expiry_of(value).filter(|at| *at != Renewal::EXPIRES).unwrap_or(NEVER);
        row.entries().iter().filter(has_entry).map(deadline).max()
    }

    fn locate(&self, key: &Bytes) -> (VnodeId, StoredKey) {
        let token = self.tables.token_of(&self.table.def, key).unwrap_or_default();
        (self.tables.count().vnode_of(token), self.table.stored_key(token.high(), key))
    }
}

/// The entry of a merged value holds the set digest of the row that it was computed from. Up to 0.1.2
/// it held the row's digest.
fn is_digest_of(row: &Row, digest: &[u8]) -> bool {
    let Ok(digest) = digest.try_into().map(u128::from_be_bytes) else { return false };
    digest == row.set_digest() || row.summary().is_none() && digest == row.digest()
}
