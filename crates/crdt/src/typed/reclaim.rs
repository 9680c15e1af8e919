//! When the rows that a deletion leaves behind may go.
//!
//! A deleted number and a head row are tombstones with a payload: they neutralise the old contents
//! that concurrent writes repeat. They may go only when no such write can arrive any more, which
//! [`Horizon`] establishes. A live entry is never just dropped, because verification would take that
//! for a loss; one replica first replaces it with a tombstone, in an ordinary write.

use bytes::Bytes;
use meridian_types::varint::DecodeError;
use meridian_types::{Hlc, Millis};

use super::bounded::{self, Counter};
use super::cell;
use crate::typed::{Cell, Expiry, Head, Kind, Mask, Part, Subkey, TOMBSTONE_EXPIRY};
use crate::{Actor, Context, Delta, Dot, DotSet, Entry, Row, VnodeClock};

/// What a replica knows about the other replicas of a vnode.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Horizon {
    stable: DotSet,
    swept: DotSet,
}

/// What to do with a row.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Reclaim {
    /// The row is in use.
    Keep,
    /// The row will go under a later horizon.
    Wait,
    /// Each replica removes the whole row by itself.
    Drop,
    /// One replica replaces the row's entries.
    Rewrite(Rewrite),
}

/// A write that frees space and changes nothing that a reader sees.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rewrite(Replacement);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Replacement {
    Value(Option<Bytes>),
    /// A tombstone for some of the entries, and its expiry.
    Without(Context, Option<Millis>),
    RetiredHead(DotSet),
    /// The cell, and the deadline that it was written under.
    Folded(Box<Cell>, Option<Millis>),
}

impl Rewrite {
    /// Deletes a row that shows nothing.
    pub const TOMBSTONE: Self = Self::assigning(None);

    /// Replaces a row's entries with one value, or with a tombstone.
    #[must_use]
    pub const fn assigning(value: Option<Bytes>) -> Self {
        Self(Replacement::Value(value))
    }

    /// Deletes some stable entries of a row.
    #[must_use]
    pub const fn deleting(dots: Context) -> Self {
        Self(Replacement::Without(dots, None))
    }

    /// As [`Self::deleting`], for values that a range tombstone hides. The expiry tells watchers that
    /// the write changes nothing.
    #[must_use]
    pub const fn sweeping(dots: Context) -> Self {
        Self(Replacement::Without(dots, Some(TOMBSTONE_EXPIRY)))
    }

    /// The delta that replaces `row`, which must be the row that was judged.
    #[must_use]
    pub fn delta(&self, row: &Row, clock: &VnodeClock, dot: Dot, stamp: Hlc) -> Delta {
        let (value, expires) = match &self.0 {
            Replacement::Value(value) => (value.clone(), None),
            Replacement::Without(dots, expires) => {
                let entry = Entry { dot, stamp, expires: *expires, value: None };
                return Delta { entry, context: dots.clone() };
            }
            Replacement::RetiredHead(cleared) => {
                let head = Head { cleared: cleared.clone(), expires: None };
                (Some(head.to_bytes()), Some(TOMBSTONE_EXPIRY))
            }
            Replacement::Folded(cell, expires) => (Some(cell.to_bytes((stamp, dot))), *expires),
        };
        Delta { entry: Entry { dot, stamp, expires, value }, context: row.reader_context(clock) }
    }
}

/// Whether an entry of a typed row is a tombstone, with or without a payload.
#[must_use]
pub fn is_tombstone(entry: &Entry) -> bool {
    entry.value.is_none() || entry.expires == Some(TOMBSTONE_EXPIRY)
}

/// Whether an entry may go only together with the rest of its row, as [`Horizon`] decides. Even a
/// cleared entry can record a reset that applies to its siblings.
#[must_use]
pub fn goes_with_row(subkey: &Subkey, entry: &Entry) -> bool {
    subkey.is_cell()
        && entry.value.is_some()
        && (cell::is_current(entry) || entry.expires == Some(TOMBSTONE_EXPIRY))
}

/// What a typed row may leave to free, as far as the row alone tells.
#[doc(hidden)]
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Leftovers {
    /// Whether the row shows nothing, though it may have values.
    pub is_deleted: bool,
    /// The incarnations whose retirement may let its counter be folded.
    pub foldable: Vec<Actor>,
}

impl Leftovers {
    /// Judges the row of a value, counter or score. Other rows have no leftovers of this kind.
    ///
    /// # Errors
    /// A value that the row cannot have.
    pub fn of((kind, member): (Kind, &[u8]), entries: &[Entry]) -> Result<Self, DecodeError> {
        if kind == Kind::LIST && bounded::is_position(member) {
            let is_deleted = !Counter::of(entries, |_| false)?.exists();
            return Ok(Self { is_deleted, ..Self::default() });
        }
        if !kind.has_cells() || entries.iter().all(cell::is_plain) {
            return Ok(Self::default());
        }
        if matches!(entries, [only] if cell::is_tidy_counter(only)) {
            debug_assert_eq!(Self::of_cell(entries), Ok(Self::default()));
            return Ok(Self::default());
        }
        Self::of_cell(entries)
    }

    fn of_cell(entries: &[Entry]) -> Result<Self, DecodeError> {
        let cell = Cell::of(entries)?;
        Ok(Self { is_deleted: cell.is_empty(), foldable: cell.foldable_actors() })
    }
}

impl Horizon {
    /// `stable` holds dots that every replica has durably and that every write missing here has seen.
    /// `swept` is what all replicas' `stable` sets held during a complete, durable collection pass.
    #[must_use]
    pub const fn new(stable: DotSet, swept: DotSet) -> Self {
        Self { stable, swept }
    }

    /// See [`Self::new`].
    #[must_use]
    pub const fn stable(&self) -> &DotSet {
        &self.stable
    }

    /// Whether all entries of a row are stable.
    #[must_use]
    pub fn covers(&self, row: &Row) -> bool {
        row.entries().iter().all(|entry| self.stable.contains(entry.dot))
    }

    /// Judges the row of a value, counter or score. `known` hides what every replica knows to be
    /// cleared, and `mask` what this replica does.
    ///
    /// # Errors
    /// A value that no cell encodes to.
    pub fn cell(
        &self,
        subkey: &Subkey,
        row: &Row,
        (known, mask): (&Mask, &Mask),
    ) -> Result<Reclaim, DecodeError> {
        let entries = row.entries();
        if entries.iter().all(|entry| entry.value.is_none()) {
            return Ok(Reclaim::Keep);
        }
        let is_gone = |entry: &Entry| is_tombstone(entry) || known.hides(entry.dot);
        let reclaim = if entries.iter().all(is_gone) {
            Reclaim::Drop
        } else if Cell::under(entries, |dot| known.hides(dot))?.is_empty() {
            Reclaim::Rewrite(Rewrite::TOMBSTONE)
        } else {
            return self.fold(subkey, row, mask);
        };
        Ok(if self.covers(row) { reclaim } else { Reclaim::Wait })
    }

    /// Judges the row of a bounded counter, which can outlive the clear or expiry that ended it.
    #[doc(hidden)]
    pub fn bounded(&self, row: &Row, known: &Mask) -> Result<Reclaim, DecodeError> {
        let is_purged = row.entries().iter().all(|it| is_tombstone(it) || known.hides(it.dot));
        Ok(if is_purged || Counter::of(row.entries(), |dot| known.hides(dot))?.exists() {
            Reclaim::Keep
        } else if self.covers(row) {
            Reclaim::Rewrite(Rewrite::TOMBSTONE)
        } else {
            Reclaim::Wait
        })
    }

    /// Folds retired incarnations. The row itself need not be stable, or a busy counter would never
    /// be folded.
    fn fold(&self, subkey: &Subkey, row: &Row, mask: &Mask) -> Result<Reclaim, DecodeError> {
        if self.stable.closings().next().is_none() {
            return Ok(Reclaim::Keep);
        }
        let is_score = matches!(subkey.part, Part::Row(Kind::SortedSet, _));
        let is_cleared = |dot| mask.hides(dot);
        let mut cell = Cell::for_write(row.entries(), is_cleared, is_score)?;
        if cell.is_empty() || cell.has_text_by(is_cleared) || !cell.fold(&self.stable, is_score) {
            return Ok(Reclaim::Keep);
        }
        // A plain tombstone may be deleting a string whose writer has not seen the increments.
        let is_safe = is_score || cell.decimal().is_some() || self.covers(row);
        // One entry cannot stand for siblings that expire at different times.
        let mut deadlines =
            row.entries().iter().filter(|it| !is_tombstone(it)).map(|it| it.expires);
        let expires = deadlines.next().flatten();
        let is_safe = is_safe && deadlines.all(|other| other == expires);
        let folded = Rewrite(Replacement::Folded(Box::new(cell), expires));
        Ok(if is_safe { Reclaim::Rewrite(folded) } else { Reclaim::Wait })
    }

    /// Judges a head row that has no rows behind it.
    ///
    /// A write to a head that was dropped here does not repeat its mask, and replaces it everywhere.
    /// Every replica must therefore have purged the masked rows first. The retired head is written
    /// after that as well, so that a copy from before the purge lacks a dot and is rebuilt.
    ///
    /// # Errors
    /// A value that no head encodes to.
    pub fn head(&self, row: &Row) -> Result<Reclaim, DecodeError> {
        let mut cleared = Head::of(row.entries())?.cleared;
        let is_swept = row.entries().iter().all(|entry| self.swept.contains(entry.dot))
            && cleared.is_subset(&self.swept);
        Ok(if !is_swept || !self.covers(row) {
            Reclaim::Wait
        } else if row.entries().iter().all(is_tombstone) {
            Reclaim::Drop
        } else {
            // The tombstone has no deadlines, but another replica may still have rows that only those
            // hide. No stable write is left here, so all of them can be cleared.
            if !Expiry::settled(row.entries(), Millis(u64::MAX))?.expired().is_empty() {
                cleared.union_with(&self.stable);
            }
            Reclaim::Rewrite(Rewrite(Replacement::RetiredHead(cleared)))
        })
    }
}
