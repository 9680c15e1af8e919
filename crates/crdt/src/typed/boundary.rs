//! Preserves the point in a counter up to which a clear or an `EXPIRE` observed it.
//!
//! A writer that does not know of the head row merges old increments into one step, so the boundary
//! between observed and concurrent increments can disappear from its writes. A replica that still
//! has it stores a copy of the runs as a tombstone. The copy counts nothing and expires nothing: a
//! reader only uses it to split a merged step at a mask.

use meridian_types::varint::DecodeError;
use meridian_types::{Hlc, Millis, NodeId};

use super::{Cell, Element, Expiry, Mask, Seen, Subkey, TOMBSTONE_EXPIRY, cell, is_tombstone};
use crate::{Context, Delta, Dot, Entry, Row};

/// Whether an entry, taken as a cell, may have merged increments. Only such entries need
/// [`Boundary::lost`].
#[must_use]
pub fn may_lose_boundary(entry: &Entry) -> bool {
    cell::is_current(entry) && Cell::of([entry]).is_ok_and(|cell| cell.may_be_thinned())
}

/// A copy of runs that concurrent writes continue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Boundary(pub(super) Cell);

impl Boundary {
    /// The runs of a row that other nodes than `own` can continue, if there are any.
    ///
    /// # Errors
    /// A value that the row cannot have.
    pub fn of_others(subkey: &Subkey, row: &Row, own: NodeId) -> Result<Option<Self>, DecodeError> {
        if !subkey.is_cell() || !row.entries().iter().any(cell::is_current) {
            return Ok(None);
        }
        let runs = Cell::of(row.entries())?.into_runs(|actor| actor.node != own);
        Ok((!runs.is_empty()).then_some(Self(runs)))
    }

    /// The cells of `before` that `after` has replaced and [needs](Self::needed).
    ///
    /// # Errors
    /// A value that the rows cannot have.
    pub fn lost(
        key: (&[Entry], &Mask, Millis),
        subkey: &Subkey,
        (before, after): (&Row, &Row),
        unused: Dot,
    ) -> Result<Vec<Self>, DecodeError> {
        let is_replaced = |old: &&Entry| after.entry(old.dot).is_none() && cell::is_current(old);
        let replaced = before.entries().iter().filter(is_replaced).filter(|old| !is_tombstone(old));
        let copies = replaced.map(|old| Ok(Self(Cell::of([old])?.into_runs(|_| true))));
        Self::needed(key, (subkey, after), copies.collect::<Result<_, DecodeError>>()?, unused)
    }

    /// The `copies` without which `row` shows another value, now or at a deadline of the key's
    /// `head`. `mask` hides what was cleared, and `unused` is a dot that nothing covers.
    ///
    /// # Errors
    /// A value that the rows cannot have.
    pub fn needed(
        (head, mask, now): (&[Entry], &Mask, Millis),
        (subkey, row): (&Subkey, &Row),
        copies: Vec<Self>,
        unused: Dot,
    ) -> Result<Vec<Self>, DecodeError> {
        let current = Expiry::at(head, now)?;
        let later = current.pending_deadlines().map(|deadline| Expiry::at(head, deadline));
        let mut expiries = later.collect::<Result<Vec<_>, _>>()?;
        expiries.push(current);
        let shown = |row: &Row| -> Result<Vec<_>, DecodeError> {
            let at = |expiry: &Expiry| Element::of(subkey, &expiry.shown(mask, subkey, row)?);
            expiries.iter().map(at).collect()
        };
        let (mut needed, without_copy) = (Vec::new(), shown(row)?);
        for copy in copies {
            let entries = row.entries().iter().cloned().chain([copy.entry(unused, Hlc::ZERO)]);
            if shown(&Row::new(entries, Context::default()))? != without_copy {
                needed.push(copy);
            }
        }
        Ok(needed)
    }

    /// The write, which replaces nothing.
    #[must_use]
    pub fn delta(&self, dot: Dot, stamp: Hlc) -> Delta {
        Delta { entry: self.entry(dot, stamp), context: Context::default() }
    }

    /// The write, which replaces only equal copies, so that repeating it does not grow the row.
    #[must_use]
    pub fn delta_after(&self, seen: &Seen<'_>) -> Delta {
        let entry = self.entry(seen.dot, seen.stamp);
        let is_equal = |old: &&Entry| is_tombstone(old) && old.value == entry.value;
        let context = seen.row.entries().iter().filter(is_equal).map(|old| old.dot).collect();
        Delta { entry, context }
    }

    fn entry(&self, dot: Dot, stamp: Hlc) -> Entry {
        let value = Some(self.0.to_bytes((stamp, dot)));
        Entry { dot, stamp, expires: Some(TOMBSTONE_EXPIRY), value }
    }
}
