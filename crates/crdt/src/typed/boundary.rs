//! Preserves the point in a counter up to which a clear or an `EXPIRE` observed it.
//!
//! A writer that does not know of the head row merges old increments into one step, so the boundary
//! between observed and concurrent increments can disappear from its writes. The replica that wrote
//! the head row still has that boundary when such a write arrives. It keeps a copy of the replaced
//! increments under a new dot, which acts like a concurrent increment of zero.

use meridian_types::varint::DecodeError;
use meridian_types::{Hlc, Millis};

use super::{Cell, Element, Expiry, Mask, Subkey, cell, is_tombstone};
use crate::{Context, Delta, Dot, Entry, Row};

/// Whether an entry, taken as a cell, may have merged increments. Only such entries need
/// [`Boundary::lost`].
#[must_use]
pub fn may_lose_boundary(entry: &Entry) -> bool {
    cell::is_current(entry) && Cell::of([entry]).is_ok_and(|cell| cell.may_be_thinned())
}

/// The increments of a replaced cell, which must be written again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Boundary {
    cell: Cell,
    /// The deadline of the entry that replaced it.
    expires: Option<Millis>,
}

impl Boundary {
    /// The cells of `before` without which `after` shows another value, now or at a deadline of the
    /// key's `head`. `mask` hides what was cleared, and `unused` is a dot that nothing covers.
    ///
    /// # Errors
    /// A value that the rows cannot have.
    pub fn lost(
        (head, mask, now): (&[Entry], &Mask, Millis),
        subkey: &Subkey,
        (before, after): (&Row, &Row),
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
        let mut lost = Vec::new();
        let is_replaced = |old: &&Entry| after.entry(old.dot).is_none() && cell::is_current(old);
        for old in before.entries().iter().filter(is_replaced) {
            let cell = Cell::of([old])?.into_increments();
            let Some(successor) = successor_of(&cell, after)? else { continue };
            let copy = Self { cell, expires: successor.expires };
            let entries = after.entries().iter().cloned();
            let with_copy = entries.chain([copy.delta(unused, Hlc::ZERO).entry]);
            if shown(&Row::new(with_copy, Context::default()))? != shown(after)? {
                lost.push(copy);
            }
        }
        Ok(lost)
    }

    /// The write, which replaces nothing.
    #[must_use]
    pub fn delta(&self, dot: Dot, stamp: Hlc) -> Delta {
        let value = Some(self.cell.to_bytes((stamp, dot)));
        let entry = Entry { dot, stamp, expires: self.expires, value };
        Delta { entry, context: Context::default() }
    }
}

/// An entry with merged increments that includes all of `old`. Beside it, a copy of `old` cannot
/// bring anything back.
fn successor_of<'r>(old: &Cell, row: &'r Row) -> Result<Option<&'r Entry>, DecodeError> {
    for entry in row.entries().iter().filter(|it| !is_tombstone(it) && may_lose_boundary(it)) {
        let increments = Cell::of([entry])?.into_increments();
        let mut both = increments.clone();
        both.join(old.clone());
        if both == increments {
            return Ok(Some(entry));
        }
    }
    Ok(None)
}
