//! Rows of a typed key, without a step on each that was cleared.
//!
//! A `DEL` of a million elements is one small write; they leave later, and lie in everybody's way until
//! then. But whatever a clear has left has a dot beyond it, and which rows the last dots are in is known
//! ([`crate::vnode::recent_dots`]). So whoever has passed some cleared rows asks for these, and goes on there. Where
//! much was written since, he walks.

use std::ops::Bound;

use bytes::Bytes;
use meridian_crdt::typed::items::{Deleted, Position, SortRange};
use meridian_crdt::typed::{DeadRows, Hiding, Kind, Mask, Part, Subkey};
use meridian_crdt::{DecodeError, DotSet, Row, VnodeClock};
use meridian_lsm::{CachedScan, Scan, Snapshot};
use meridian_types::{RowName, TableId};

use super::table::{Table, proven};
use crate::error::StoreError;
use crate::format::key::{self, end_behind};
use crate::vnode::recent_dots::RecentDots;

/// Cleared rows on end after which it is asked what is left: to pass fewer costs less than that.
const PASSED_BEFORE_ASKING: usize = 64;

/// What a key's head row hides of the rows behind it, and a field's of those of the field.
pub(crate) struct Hidden {
    /// The stored key of the head row.
    head: Bytes,
    hiding: Hiding,
    /// Hidden rows on end.
    passed: usize,
    /// `None` until somebody asks, and where it is not known.
    left: Option<Left>,
}

/// Rows of a key or of a field that may show something, though others were cleared.
struct Left {
    /// The stored key of the head row that they lie behind.
    head: Bytes,
    rows: Vec<Bytes>,
}

impl Hidden {
    pub(crate) fn by(head: Bytes, mask: Mask) -> Self {
        Self { head, hiding: Hiding::by(mask), passed: 0, left: None }
    }

    /// Whether a row lies behind this head row.
    pub(crate) fn has(&self, stored: &[u8]) -> bool {
        stored.starts_with(&self.head)
    }

    /// Whether nothing of a row is left. A field's head row stays as long as it says what nobody else does.
    pub(crate) fn hides(&mut self, stored: &Bytes, row: &Row) -> Result<bool, DecodeError> {
        let mut is_head = false;
        if stored.get(self.head.len()) == Some(&(Kind::Map as u8)) {
            let subkey = Subkey::from_bytes(&stored.slice(self.head.len()..))?;
            self.hiding.go_to(&subkey, row)?;
            is_head = subkey.part == Part::Head;
        }
        let (entries, mask) = (row.entries(), self.hiding.mask());
        let all = !entries.is_empty()
            && if is_head {
                self.hiding.covers(row)?
            } else {
                entries.iter().all(|entry| mask.hides(entry.dot))
            };
        self.passed = if all { self.passed + 1 } else { 0 };
        Ok(all)
    }

    /// The stored key of the head row that hides most here, and what it hides.
    fn scope(&self) -> (Bytes, &Mask) {
        match self.hiding.of_field() {
            None => (self.head.clone(), self.hiding.mask()),
            Some((field, mask)) => {
                let field = Subkey::head(Some(field.clone())).to_bytes();
                ([&self.head[..], &field].concat().into(), mask)
            }
        }
    }

    /// Behind a hidden row: the first stored key that is worth a look. `None`: the next one.
    ///
    /// A caller that may hold the vnode's lock must pass the clock.
    fn next(
        &mut self,
        (recent, table): (&RecentDots, &Table),
        clock: Option<&VnodeClock>,
        stored: &Bytes,
    ) -> Option<Bytes> {
        if self.left.as_ref().is_some_and(|left| !stored.starts_with(&left.head)) {
            (self.left, self.passed) = (None, 1);
        }
        if self.passed == PASSED_BEFORE_ASKING && self.left.is_none() {
            let (head, mask) = self.scope();
            let rows = written_beyond(recent, table, clock, (&self.head, &head), mask);
            self.left = rows.map(|rows| Left { head, rows });
        }
        let left = self.left.as_ref()?;
        let next = left.rows.partition_point(|row| row <= stored);
        Some(left.rows.get(next).cloned().unwrap_or_else(|| end_behind(&left.head)))
    }
}

/// The head row of the field that a row behind this head row belongs to.
fn head_of_field(key: &Bytes, row: &Bytes) -> Option<Bytes> {
    if row.get(key.len()) != Some(&(Kind::Map as u8)) {
        return None;
    }
    let field = Subkey::from_bytes(&row.slice(key.len()..)).ok()?.field;
    Some([&key[..], &Subkey::head(field).to_bytes()].concat().into())
}

/// What a page passes over, from key to key.
#[derive(Default)]
pub(crate) struct Passing(Option<Hidden>);

impl Passing {
    /// Goes to a row of a typed table, by its stored key and its name; whether nothing is left of it.
    pub(crate) fn hides(
        &mut self,
        (table, at): (&Table, &Snapshot),
        (stored, name): (&Bytes, &Bytes),
        row: &Row,
    ) -> Result<bool, StoreError> {
        let is_first = self.0.is_none();
        let corrupt = table.undecodable(stored);
        let hidden = match self.0.take().filter(|hidden| hidden.has(stored)) {
            Some(hidden) => hidden,
            None => {
                let (_, subkey) = RowName::split(name).unwrap_or_default();
                let head = stored.slice(..stored.len() - subkey.len());
                let mask = match is_first {
                    _ if subkey.is_empty() => table.mask(stored, row.entries())?,
                    true => table.mask(&head, table.row_at(&head, at)?.entries())?,
                    // It lies before the others of its key, so there is none.
                    false => Mask::default(),
                };
                let mut hidden = Hidden::by(head.clone(), mask);
                if let Some(field) = head_of_field(&head, stored).filter(|_| is_first) {
                    hidden.hides(&field, &table.row_at(&field, at)?).map_err(corrupt)?;
                    hidden.passed = 0;
                }
                hidden
            }
        };
        let hidden = self.0.insert(hidden);
        Ok(**stored != *hidden.head && hidden.hides(stored, row).map_err(corrupt)?)
    }

    /// As [`Hidden::next`].
    pub(crate) fn next(
        &mut self,
        recent: &RecentDots,
        table: &Table,
        stored: &Bytes,
    ) -> Option<Bytes> {
        self.0.as_mut()?.next((recent, table), None, stored)
    }
}

fn position_of(stored: &[u8]) -> Option<Position<'_>> {
    Position::of_encoded(&stored[key::head_len(stored)?..])
}

/// Whether this is the first row of a partition.
pub(crate) fn holds_range_tombstones(stored: &[u8]) -> bool {
    position_of(stored) == Some(Position::Deleted)
}

/// The lowest key of a range with this start.
pub(crate) fn first_key(start: &Bound<Bytes>) -> Bytes {
    match start {
        Bound::Included(first) => first.clone(),
        Bound::Excluded(before) => key::successor(before),
        Bound::Unbounded => Bytes::new(),
    }
}

enum EngineScan<'a> {
    Ascending(CachedScan<'a>),
    Descending(Scan),
}

/// Iterates over the rows of a key that a clear has not hidden entirely, as they are stored.
pub(crate) struct Walk<'a> {
    recent: &'a RecentDots,
    table: &'a Table,
    clock: &'a VnodeClock,
    snapshot: &'a Snapshot,
    hidden: Hidden,
    end: Bytes,
    /// Where the next engine scan starts.
    start: Bound<Bytes>,
    scan: Option<EngineScan<'a>>,
    /// The rows passed since [`Self::take_passed`]: those that the engine has deleted, and
    /// those that the mask hides.
    passed: (u64, u64),
    is_reversed: bool,
}

impl<'a> Walk<'a> {
    /// The rows from `start` on, up to `end`. `head` is the stored key of the head row.
    pub(crate) fn new(
        (recent, table): (&'a RecentDots, &'a Table),
        (clock, snapshot): (&'a VnodeClock, &'a Snapshot),
        (head, mask): (Bytes, Mask),
        (start, end): (Bound<Bytes>, Bytes),
    ) -> Self {
        let (hidden, passed, is_reversed) = (Hidden::by(head, mask), (0, 0), false);
        Self { recent, table, clock, snapshot, hidden, end, start, scan: None, passed, is_reversed }
    }

    /// The stored key of the head row.
    pub(crate) fn head(&self) -> &[u8] {
        &self.hidden.head
    }

    /// Whether this is the head row of a field, which masks other rows even as a tombstone.
    pub(crate) fn is_head(&self, stored: &[u8]) -> Result<bool, StoreError> {
        self.table.may_clear(stored)
    }

    /// Continues in a later range.
    pub(crate) fn seek(&mut self, start: Bound<Bytes>, end: Bytes) {
        (self.start, self.end, self.scan) = (start, end, None);
    }

    /// The numbers of deleted and of masked rows that the walk has left out since the last call.
    pub(crate) fn take_passed(&mut self) -> (u64, u64) {
        std::mem::take(&mut self.passed)
    }

    /// Whether `dead`, the stored head rows or the stored range tombstones hide all that the mask
    /// hides between two stored keys. They do not if the mask includes a pending delete.
    pub(crate) fn is_mask_stored(
        &self,
        (start, end): &(Bytes, Bytes),
        dead: &DeadRows,
    ) -> Result<bool, StoreError> {
        let (head, mut hiding) = (self.head(), self.hidden.hiding.clone());
        let corrupt = self.table.undecodable(head);
        hiding.go_to(&Subkey::head(None), &Row::default()).map_err(corrupt)?;
        let masked = hiding.mask().dots();
        if let Some(Position::Item(policy, first)) = position_of(start) {
            let end = match position_of(end) {
                Some(Position::Item(same, last)) if same == policy => Some(end.slice_ref(last)),
                _ => None,
            };
            let stored = key::concat([head, &Position::Deleted.encoded()]);
            let deleted =
                Deleted::of(&self.table.row_at(&stored, self.snapshot)?).map_err(corrupt)?;
            let parts = deleted.divide(&SortRange { start: start.slice_ref(first), end });
            return Ok(parts.iter().all(|part| masked.is_subset(&deleted.at(&part.start))));
        }
        let mut stored = match dead {
            DeadRows::ExpiredElements(expired) => expired.dots().clone(),
            _ => DotSet::default(),
        };
        for head in [head, &head[..key::head_len(head).unwrap_or(head.len())]] {
            let row = self.table.row_at(head, self.snapshot)?;
            stored.union_with(self.table.mask(head, row.entries())?.dots());
        }
        Ok(masked.is_subset(&stored))
    }

    /// Yields what `show` makes of each row under its masks.
    pub(crate) fn shown(
        mut self,
        show: impl Fn(&Mask, &Subkey, &Row) -> Result<Row, DecodeError>,
    ) -> impl Iterator<Item = Result<(Bytes, Row), StoreError>> {
        std::iter::from_fn(move || {
            Some(self.next()?.and_then(|(stored, row)| {
                let subkey = self.table.subkey(&stored)?.unwrap_or(Subkey::head(None));
                let shown = show(self.hidden.hiding.mask(), &subkey, &row);
                let row = shown.map_err(self.table.undecodable(&stored))?;
                Ok((stored, row))
            }))
        })
    }

    /// Yields the rows in descending order. They must lie outside map fields.
    pub(crate) fn reversed(self) -> Self {
        Self { is_reversed: true, ..self }
    }

    pub(crate) const fn is_reversed(&self) -> bool {
        self.is_reversed
    }

    fn left_of(&mut self, stored: &Bytes, value: Bytes) -> Result<Option<Row>, StoreError> {
        let row = proven(self.table.decode(stored, Some(value))?, self.clock);
        let corrupt = self.table.undecodable(stored);
        if !self.hidden.hides(stored, &row).map_err(corrupt)? {
            return Ok(Some(row));
        }
        self.passed.1 += 1;
        let next = self.hidden.next((self.recent, self.table), Some(self.clock), stored);
        if let Some(Left { rows, .. }) = self.hidden.left.as_ref().filter(|_| self.is_reversed) {
            let earlier = rows[..rows.partition_point(|row| row < stored)].last();
            let end = earlier.map(|row| key::successor(row)).unwrap_or_default();
            self.seek(self.start.clone(), end.max(first_key(&self.start)));
        } else if let Some(next) = next {
            self.seek(Bound::Included(next.min(self.end.clone())), self.end.clone());
        }
        Ok(None)
    }
}

impl Iterator for Walk<'_> {
    type Item = Result<(Bytes, Row), StoreError>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let scan = self.scan.get_or_insert_with(|| {
                let (tree, end) = (&self.table.tree, Bound::Excluded(self.end.clone()));
                if self.is_reversed {
                    EngineScan::Descending(tree.scan_rev((self.start.clone(), end), self.snapshot))
                } else {
                    let start = std::mem::replace(&mut self.start, Bound::Unbounded);
                    EngineScan::Ascending(tree.scan_cached((start, end), self.snapshot))
                }
            });
            let (found, deleted) = match scan {
                EngineScan::Ascending(scan) => (scan.next(), scan.take_deleted()),
                EngineScan::Descending(scan) => (scan.next(), scan.take_deleted()),
            };
            self.passed.0 += deleted;
            let (stored, value) = match found? {
                Ok(found) => found,
                Err(cause) => return Some(Err(self.table.failed(&self.hidden.head, cause))),
            };
            match self.left_of(&stored, value) {
                Ok(None) => {}
                Ok(Some(row)) => return Some(Ok((stored, row))),
                Err(error) => return Some(Err(error)),
            }
        }
    }
}
/// The rows of a key behind this head row with a dot that was not cleared, in their order; `None` where
/// that is not known any more.
fn written_beyond(
    recent: &RecentDots,
    table: &Table,
    clock: Option<&VnodeClock>,
    (key, head): (&Bytes, &Bytes),
    mask: &Mask,
) -> Option<Vec<Bytes>> {
    let vnode = table.vnodes.count().vnode_of(key::token_of(head)?);
    let beyond = match clock {
        Some(clock) => clock.dots().difference(mask.dots()),
        // The current clock may be newer than the scan, which only yields extra rows.
        None => table.vnodes.clock(vnode).dots().difference(mask.dots()),
    };
    let rows = recent.rows_of((table.vnodes.keyspace, vnode), &beyond)?;
    let is_behind = |(of, row): &(TableId, Bytes)| *of == table.def.id && row.starts_with(head);
    let mut rows: Vec<_> = rows.into_iter().filter(is_behind).map(|(_, row)| row).collect();
    // What hides some of a field is told before its rows.
    let heads: Vec<_> = rows.iter().filter_map(|row| head_of_field(key, row)).collect();
    rows.extend(heads.into_iter().filter(|field| field != head));
    rows.sort_unstable();
    rows.dedup();
    Some(rows)
}
