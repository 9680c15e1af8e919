//! Applies the pages of a full sync, which also removes what the peer has seen deleted.

use std::ops::{Bound, RangeBounds};

use bytes::Bytes;
use meridian_crdt::{Row, VnodeClock};
use meridian_lsm::KeyRange;
use meridian_types::{KeyspaceId, RowKey, TableId, VnodeId};

use super::ingest::{Ingest, Vacant};
use crate::error::StoreError;
use crate::format::key::PagePosition;
use crate::rows::join_batch::JoinBatch;
use crate::rows::join_batch::loss::Source;
use crate::rows::repair::Joiner;
use crate::tables::table::Place;

/// What a page of a full pull did.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Swept {
    /// Rows that have other entries now, or whose dots were new here.
    pub changed: u64,
    /// Rows among them that have no entry left.
    pub gone: u64,
}

impl Swept {
    /// Counts what another row or page did.
    pub fn add(&mut self, other: Self) {
        self.changed += other.changed;
        self.gone += other.gone;
    }
}

/// Where a page of a vnode begins and ends: behind `after`, up to and with `until`.
pub(crate) struct Span<'a> {
    pub(crate) after: Option<&'a PagePosition>,
    pub(crate) until: Option<&'a PagePosition>,
}

impl Span<'_> {
    /// The stored keys of a table that lie in it.
    pub(crate) fn of(
        &self,
        table: TableId,
        tokens: (Bytes, Bound<Bytes>),
    ) -> Option<(Bound<Bytes>, Bound<Bytes>)> {
        let (first, end) = tokens;
        let start = match self.after {
            Some((last, _)) if *last > table => return None,
            // What a peer gave as a position may be anything; it never leads out of the vnode.
            Some((last, key)) if *last == table && *key >= first => Bound::Excluded(key.clone()),
            _ => Bound::Included(first),
        };
        let end = match self.until {
            Some((last, _)) if *last < table => return None,
            Some((last, key)) if *last == table && is_before(key, &end) => {
                Bound::Included(key.clone())
            }
            _ => end,
        };
        let is_empty = match (&start, &end) {
            (Bound::Excluded(start), Bound::Included(end)) => start >= end,
            (Bound::Included(start), Bound::Included(end)) => start > end,
            _ => false,
        };
        (!is_empty).then_some((start, end))
    }
}

fn is_before(key: &Bytes, end: &Bound<Bytes>) -> bool {
    match end {
        Bound::Excluded(end) => key < end,
        Bound::Included(end) => key <= end,
        Bound::Unbounded => true,
    }
}

/// A range without its vacant part, which may hold the blocks of a whole dropped copy.
fn around(range: KeyRange, vacant: Option<[Bytes; 2]>) -> Vec<KeyRange> {
    let Some([first, last]) = vacant.filter(|ends| ends.iter().all(|key| range.contains(key)))
    else {
        return vec![range];
    };
    let before =
        (range.0.as_ref() != Bound::Included(&first)).then_some((range.0, Bound::Excluded(first)));
    let after =
        (range.1.as_ref() != Bound::Included(&last)).then_some((Bound::Excluded(last), range.1));
    before.into_iter().chain(after).collect()
}

/// Joins a page, and an empty row for each local row that it lacks. `pull` is the sync that
/// guards the page's range.
pub(crate) fn sweep_page(
    joiner: &Joiner<'_>,
    (keyspace, vnode): (KeyspaceId, VnodeId),
    (after, until): (Option<&PagePosition>, Option<&PagePosition>),
    rows: &[(TableId, Bytes, Row)],
    peer: &VnodeClock,
    pull: Option<Ingest<'_>>,
) -> Result<Swept, StoreError> {
    let by = pull.as_ref().map(|pull| pull.number);
    let vnodes = joiner.tables.vnodes_with(keyspace, &[vnode])?;
    let mut swept = Swept::default();
    let mut page = Vec::with_capacity(rows.len());
    for (table, key, row) in rows {
        let name = RowKey { keyspace, table: *table, vnode, key: key.clone() };
        page.extend(joiner.tables.locate_unless_dropped(&name)?.map(|place| (place, row)));
    }
    let mut shown = Vec::from_iter(page.iter().map(|(it, _)| (it.table.def.id, &it.key[..])));
    shown.sort_unstable();
    let (pull, mut vacant) = (pull.filter(|pull| **pull.peer == *peer), Vacant::new());
    let left = pull.map(|mut pull| pull.take(&page, &mut vacant)).transpose()?;
    swept.changed += left.as_ref().map_or(0, |left| page.len() - left.len()) as u64;
    // The local rows come first, so that the scan does not read the page back.
    let (Bound::Included(first), end) = joiner.tables.stored_range(vnode) else { return Ok(swept) };
    let all = (first, end);
    let span = Span { after, until };
    for table in joiner.tables.of_keyspace(keyspace, None) {
        let Some(range) = span.of(table.def.id, all.clone()) else { continue };
        let snapshot = joiner.engine.snapshot().uncached();
        let ranges = around(range, vacant.remove(&table.def.id));
        for stored in ranges.into_iter().flat_map(|range| table.tree.scan(range, &snapshot)) {
            let (stored_key, _) = stored.map_err(|cause| table.failed(b"", cause))?;
            if shown.binary_search(&(table.def.id, &stored_key)).is_ok() {
                continue;
            }
            let position = table.position(&stored_key).map_err(table.undecodable(&stored_key))?;
            let name = RowKey { keyspace, table: table.def.id, vnode, key: position.key };
            let place = joiner.tables.locate(&name)?;
            let mut joining = JoinBatch::begin(joiner, &vnodes, vnode, by)?;
            swept.add(sweep_row(&mut joining, place, &Row::default(), peer)?);
            joining.store()?;
        }
    }
    let mut joining = JoinBatch::begin(joiner, &vnodes, vnode, by)?;
    for (place, row) in left.unwrap_or(page) {
        swept.add(sweep_row(&mut joining, place, row, peer)?);
    }
    joining.store()?;
    Ok(swept)
}

/// Joins a peer's row with its clock.
pub(super) fn sweep_row(
    joining: &mut JoinBatch<'_>,
    place: Place,
    theirs: &Row,
    peer: &VnodeClock,
) -> Result<Swept, StoreError> {
    let joined = joining.join(place, theirs, Source::FullPull(peer), |policy, row, clock| {
        row.sweep(policy, clock, theirs, peer)
    })?;
    let (before, after) = (joined.before.entries(), joined.after.entries());
    // What a row no longer remembers, because the clock has it, is no change to anybody.
    let changed = after != before || joined.has_dots;
    let gone = after.is_empty() && !before.is_empty();
    Ok(Swept { changed: u64::from(changed), gone: u64::from(gone) })
}
