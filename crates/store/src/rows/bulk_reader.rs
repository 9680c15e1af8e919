//! Reads the rows that a bulk write, such as a restore, is about to change.

use std::ops::Bound;

use bytes::Bytes;
use meridian_crdt::Row;
use meridian_lsm::{Looked, Snapshot};

use crate::engine::Engine;
use crate::error::StoreError;
use crate::tables::table::Place;

/// Fewer rows are cheaper to look up one by one, because a seek cannot use the bloom filters.
pub(super) const MIN_BULK_ROWS: usize = 32;

/// It bypasses the row cache, where a restore would displace the rows that clients read.
pub(super) struct BulkReader {
    /// `None` if none of the rows exists.
    snapshot: Option<Snapshot>,
}

impl BulkReader {
    /// The vnode of these rows must stay locked and unchanged while they are read.
    pub(super) fn new<'a>(
        engine: &Engine,
        places: impl ExactSizeIterator<Item = &'a Place>,
    ) -> Self {
        let snapshot = engine.snapshot().uncached();
        let are_new = places.len() >= MIN_BULK_ROWS && span_is_empty(places, &snapshot);
        Self { snapshot: (!are_new).then_some(snapshot) }
    }

    /// The row for [staging](crate::write::group::StagedGroup::add) a value. An addition to a history
    /// needs none.
    pub(super) fn row_to_stage(&self, place: &Place) -> Result<Option<Row>, StoreError> {
        place.table.def.options.merge.is_none().then(|| self.row(place)).transpose()
    }

    pub(super) fn row(&self, place: &Place) -> Result<Row, StoreError> {
        let read = |snapshot| place.table.row_at(&place.key, snapshot);
        self.snapshot.as_ref().map_or_else(|| Ok(Row::default()), read)
    }
}

/// Whether the rows belong to one table, which holds nothing from the first of them to the last.
fn span_is_empty<'a>(mut places: impl Iterator<Item = &'a Place>, snapshot: &Snapshot) -> bool {
    let Some(Place { table, key, .. }) = places.next() else { return true };
    let (mut first, mut last) = (&key[..], &key[..]);
    for place in places {
        if place.table.def.id != table.def.id {
            return false;
        }
        (first, last) = (first.min(&place.key[..]), last.max(&place.key[..]));
    }
    let bound = |key| Bound::Included(Bytes::copy_from_slice(key));
    // An error may concern a neighbouring row. If not, the lookups report it.
    let found = table.tree.changed((bound(first), bound(last)), 0, snapshot).look(&mut 1);
    matches!(found, Ok(Looked::End))
}
