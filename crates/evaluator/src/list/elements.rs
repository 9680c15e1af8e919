//! The elements of one list, found through the member index so that no tombstone is read.

use std::ops::{Bound, ControlFlow, Range};

use bytes::Bytes;
use meridian_crdt::typed::list::{Positions, Side};
use meridian_crdt::typed::{Element, Kind, Operation, Selection, Span, Subkey};
use meridian_service::{Mistyped, Only};
use meridian_types::Millis;

use crate::change::Changing;
use crate::overlay::{self, KeyId, Overlay, encode, single_row};
use crate::stream::Stream;
use crate::{Snapshot, Stop};

/// After this many elements, a walk from the left scans the rows instead of looking up each one.
pub(super) const LONG_WALK: u64 = 4_096;

/// The number of positions that a walk selects first. Most searches end early.
const FIRST_SELECTION: u64 = 16;

/// A key that holds a list or nothing.
pub(super) struct List<'c, 'a, S: Snapshot> {
    overlay: &'c mut Overlay<'a, S>,
    key: KeyId,
    len: u64,
    changed: u64,
}

fn selection(side: Side, skip: u64, count: u64) -> Selection {
    Selection { span: Span::All, reversed: side == Side::Right, skip, count }
}

fn value_of(element: Element) -> Option<Bytes> {
    if let Element::Value(bytes) = element { Some(bytes) } else { None }
}

/// The length of a list, or `None` if the key has another type. If the list is too long for the
/// index, a new index keeps the end at `side`.
fn length<S: Snapshot>(
    overlay: &mut Overlay<'_, S>,
    key: KeyId,
    side: Side,
) -> Result<Option<u64>, Stop> {
    if overlay.keys[key].expiry.has_ended() {
        return Ok(Some(0));
    }
    for kind in [Kind::Value, Kind::MvRegister] {
        if overlay.visible(key, &single_row(None, kind))?.is_some() {
            return Ok(None);
        }
    }
    if (Stream { overlay, key }).exists()? || overlay.live_counter(key)?.exists() {
        return Ok(None);
    }
    overlay.open_index(key, Kind::LIST, &selection(side, 0, 0))?;
    Ok(match overlay.count(key, Kind::LIST)? {
        0 if overlay.first_kind_after(key, Kind::LIST)?.is_some() => None,
        len => Some(len),
    })
}

impl<'c, 'a, S: Snapshot> List<'c, 'a, S> {
    pub(super) fn open(
        overlay: &'c mut Overlay<'a, S>,
        name: &Bytes,
        side: Side,
    ) -> Result<Self, Stop> {
        let key = overlay.key(name)?;
        let len = length(overlay, key, side)?.ok_or(Mistyped::OtherKind)?;
        Ok(Self { overlay, key, len, changed: 0 })
    }

    pub(super) const fn len(&self) -> u64 {
        self.len
    }

    /// The number of elements that were written or removed.
    pub(super) const fn changed(&self) -> u64 {
        self.changed
    }

    pub(super) fn charge_reply(&mut self, bytes: usize) {
        self.overlay.budget.charge(0, bytes);
    }

    /// Visits the position and value of the elements at some distances from one end.
    pub(super) fn walk(
        &mut self,
        side: Side,
        distances: Range<u64>,
        mut visit: impl FnMut(Bytes, Bytes) -> ControlFlow<()>,
    ) -> Result<(), Stop> {
        let (mut next, end, mut most) =
            (distances.start, distances.end.min(self.len), FIRST_SELECTION);
        while next < end {
            self.overlay.budget.check()?;
            let count = most.min(end - next);
            let mut last = None;
            for position in self.positions(side, next, count)? {
                let row = Subkey::of_list(position.clone());
                let value = self.overlay.element(self.key, &row)?.and_then(value_of);
                if value.is_some_and(|value| visit(position, value).is_break()) {
                    return Ok(());
                }
                last = Some(row);
            }
            (next, most) = (next + count, Selection::MAX_COUNT.min(most * 4));
            let is_long = side == Side::Left && next - distances.start >= LONG_WALK;
            if let Some(last) = last.filter(|_| is_long && next < end) {
                return self.scan_after(&last, end - next, visit);
            }
        }
        Ok(())
    }

    fn scan_after(
        &mut self,
        last: &Subkey,
        mut count: u64,
        mut visit: impl FnMut(Bytes, Bytes) -> ControlFlow<()>,
    ) -> Result<(), Stop> {
        let start = Bound::Excluded(encode(last));
        let range = overlay::Range { start, ..overlay::Range::of_kind(Kind::LIST) };
        let scanned = self.overlay.scan(self.key, &range, |row| {
            let value = row.visible.and_then(|visible| value_of(visible.element));
            if let Some((position, value)) = row.subkey.list_position().zip(value) {
                visit(position.clone(), value)?;
                count -= 1;
            }
            if count == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        scanned.map(drop)
    }

    fn positions(&mut self, side: Side, skip: u64, count: u64) -> Result<Vec<Bytes>, Stop> {
        let selected = self.overlay.select(self.key, Kind::LIST, &selection(side, skip, count))?;
        Ok(selected.members.into_iter().filter_map(value_of).collect())
    }

    fn new_positions(&mut self) -> Result<Positions, Stop> {
        let node = self.overlay.snapshot.first_dot().map_err(Stop::Aborted)?.actor.node;
        Ok(Positions::new(self.overlay.snapshot.next_stamp(), node))
    }

    /// Whether an element is known to lie further out than `position`. Only a clock that is too far
    /// ahead to be followed, or an import, causes that.
    fn has_element_beyond(&mut self, side: Side, position: Bytes) -> bool {
        // The rank of a missing member counts the elements to its left.
        let rank =
            Selection { span: Span::Member(position.clone()), ..selection(Side::Left, 0, 0) };
        let (key, named) = (&self.overlay.keys[self.key].located, Element::Value(position));
        let selected = self.overlay.snapshot.select(key, (Kind::LIST, &rank), Some(&named));
        selected.is_some_and(|it| it.count != if side == Side::Left { 0 } else { self.len })
    }

    pub(super) fn push(&mut self, side: Side, values: &[Bytes]) -> Result<(), Stop> {
        for values in values.chunks(u16::MAX.into()) {
            let mut positions = self.new_positions()?;
            if self.len > 0 && self.has_element_beyond(side, positions.pushed(side, 0)) {
                let end = self.positions(side, 0, 1)?;
                positions = end.iter().fold(positions, |it, end| it.later_than(end));
            }
            let deadline = self.deadline()?;
            for (value, n) in values.iter().zip(0..u16::MAX) {
                self.write(positions.pushed(side, n), value, deadline)?;
            }
        }
        Ok(())
    }

    /// Pushes to a list in the same slot, which may be this one.
    pub(super) fn push_to(
        &mut self,
        name: &Bytes,
        side: Side,
        values: &[Bytes],
    ) -> Result<(), Stop> {
        if *name == self.overlay.keys[self.key].name {
            self.push(side, values)?;
            // A rotation counts as one change.
            self.changed -= values.len() as u64;
            return Ok(());
        }
        List::open(&mut *self.overlay, name, side.opposite())?.push(side, values)
    }

    /// Adds an element, which gets this index.
    pub(super) fn insert(&mut self, index: u64, value: &Bytes) -> Result<(), Stop> {
        let left = match index.checked_sub(1) {
            Some(before) => self.positions(Side::Left, before, 1)?.pop(),
            None => None,
        };
        let right = self.positions(Side::Left, index, 1)?.pop();
        let position = self.new_positions()?.between(left.as_deref(), right.as_deref());
        let why = "no position is left between these elements; copy the list to renumber it";
        self.put(position.ok_or_else(|| Stop::invalid("pivot", why))?, value)
    }

    /// Adds or replaces the element at a position.
    pub(super) fn put(&mut self, position: Bytes, value: &Bytes) -> Result<(), Stop> {
        let deadline = self.deadline()?;
        self.write(position, value, deadline)
    }

    /// Prepares the head row for a write, and returns the deadline that the write inherits.
    fn deadline(&mut self) -> Result<Option<Millis>, Stop> {
        self.overlay.prepare_head(self.key, self.len > 0)?;
        if self.len == 0 { Ok(None) } else { self.overlay.deadline(self.key, Kind::LIST) }
    }

    fn write(&mut self, position: Bytes, value: &Bytes, until: Option<Millis>) -> Result<(), Stop> {
        let row = Subkey::of_list(position);
        let is_new = self.overlay.visible(self.key, &row)?.is_none();
        self.overlay.write_row(self.key, &row, &Operation::Assign(value.clone()), until)?;
        (self.len, self.changed) = (self.len + u64::from(is_new), self.changed + 1);
        Ok(())
    }

    /// Removes an element that a walk has visited.
    pub(super) fn remove(&mut self, position: Bytes) -> Result<(), Stop> {
        let row = Subkey::of_list(position.clone());
        self.overlay.write_row(self.key, &row, &Operation::Remove(position), None)?;
        (self.len, self.changed) = (self.len.saturating_sub(1), self.changed + 1);
        Ok(())
    }

    /// Removes the elements outside a range of indexes.
    pub(super) fn trim(&mut self, kept: Range<u64>) -> Result<(), Stop> {
        if kept.is_empty() {
            return self.delete();
        }
        let count = kept.start + (self.len - kept.end);
        if count == 0 {
            return self.overlay.abort_watches(self.key);
        }
        if count > self.overlay.most_tombstones(self.key) as u64 {
            let mut indexes = 0..;
            self.overlay
                .mask_rows(self.key, |_, _| indexes.next().is_some_and(|it| !kept.contains(&it)))?;
            (self.len, self.changed) = (self.len - count, self.changed + count);
            return Ok(());
        }
        let mut removed = Vec::new();
        for (side, count) in [(Side::Left, kept.start), (Side::Right, self.len - kept.end)] {
            self.walk(side, 0..count, |position, _| {
                removed.push(position);
                ControlFlow::Continue(())
            })?;
        }
        removed.into_iter().try_for_each(|position| self.remove(position))
    }

    fn changing(&mut self) -> Changing<'_, 'a, S> {
        Changing::new(&mut *self.overlay, self.key, (self.len > 0).then_some(Kind::LIST))
    }

    pub(super) fn delete(&mut self) -> Result<(), Stop> {
        self.changing().delete()?;
        self.changed += std::mem::take(&mut self.len);
        Ok(())
    }

    pub(super) fn expire(&mut self, at: Option<Millis>, only: &Only) -> Result<(), Stop> {
        let mut changing = self.changing();
        changing.expire(at, only)?;
        if changing.kind.is_none() {
            self.len = 0;
        }
        Ok(())
    }
}
