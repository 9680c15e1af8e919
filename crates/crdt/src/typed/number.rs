//! Assignments, increments and deletions of a [`Cell`].

use std::num::NonZeroI64;

use bytes::Bytes;
use meridian_types::{Millis, Mutation, broken};

use super::cell::{self, Writer};
use super::decimal::Decimal;
use crate::typed::{Cell, Kind, Part, Refused, Seen, Subkey};
use crate::{Context, Delta, Dot, Entry, Row};

/// The expiry of a tombstone that has a payload: a deleted number or a retired head. Readers decode
/// such an entry, while repair and verification treat it like any other tombstone.
pub const TOMBSTONE_EXPIRY: Millis = Millis(1);

/// Redis prints a float with at most this many decimals.
const FLOAT_DECIMALS: usize = 17;

/// Whether a clear of the row's key should come with [`reset_cleared`] for this row.
///
/// A clear names only dots, and a counter lists only its recent increments by dot. The reset records
/// the exact totals, however many concurrent increments follow.
///
/// # Errors
/// A value that the row cannot have.
pub fn needs_reset(subkey: &Subkey, row: &Row) -> Result<bool, Refused> {
    Ok(subkey.is_cell() && Cell::of(row.entries())?.counting_dots().next().is_some())
}

/// The delta that deletes the counter in a row which is being cleared.
///
/// # Errors
/// A value that the row cannot have.
pub fn reset_cleared(subkey: &Subkey, seen: &Seen<'_>) -> Result<Option<Delta>, Refused> {
    let is_score = matches!(subkey.part, Part::Row(Kind::SortedSet, _));
    let write = CellWrite { seen, is_score, lane: 0 };
    let Some(value) = write.delete()? else { return Ok(None) };
    let mut entry = Entry { dot: seen.dot, stamp: seen.stamp, expires: None, value };
    mark_deleted(&mut entry);
    Ok(Some(Delta { entry, context: seen.row.reader_context(seen.clock) }))
}

/// The delta of a nonzero [`Operation::Add`](super::Operation::Add), whether the row showed a value,
/// and the new sum. This decodes the row once, where reading it before and after takes three times.
///
/// # Errors
/// As [`Operation::delta`](super::Operation::delta).
pub fn increment(
    seen: &Seen<'_>,
    lane: u64,
    by: NonZeroI64,
) -> Result<(Delta, bool, i128), Refused> {
    let write = CellWrite::of_value(seen, lane);
    let mut cell = write.cell()?;
    let existed = !cell.is_empty();
    let (value, sum) = write.add_to(&mut cell, by.get())?;
    let entry = Entry { dot: seen.dot, stamp: seen.stamp, expires: None, value: value.flatten() };
    Ok((Delta { entry, context: seen.row.reader_context(seen.clock) }, existed, sum))
}

/// Prepares a logged increment whose dot is void for a new dot; `None` for any other write.
///
/// The run that it extended may have been folded without it. The result holds the amount in a
/// separate run. That run is named by the void dot, so several replays count once.
///
/// # Errors
/// A value that the row cannot have.
pub fn detach_increment(subkey: &Subkey, void: &Delta) -> Result<Option<Delta>, Refused> {
    let entry = &void.entry;
    if !subkey.is_cell() {
        return Ok(None);
    }
    let mut cell = Cell::of([entry])?;
    Ok(cell.detach(entry.dot).map(|dropped_others| {
        let value = Some(cell.to_bytes((entry.stamp, entry.dot)));
        // The stored entries must stay if only they hold the actor's earlier increments.
        let context = if dropped_others { Context::default() } else { void.context.clone() };
        Delta { entry: Entry { value, ..*entry }, context }
    }))
}

/// The new entry's value: `None` to write nothing, `Some(None)` for a plain tombstone.
type NewValue = Option<Option<Bytes>>;

type Written = Result<NewValue, Refused>;

/// A write to the row of a value, counter or score.
pub(super) struct CellWrite<'a> {
    seen: &'a Seen<'a>,
    is_score: bool,
    lane: u64,
}

impl<'a> CellWrite<'a> {
    pub(super) const fn of_value(seen: &'a Seen<'a>, lane: u64) -> Self {
        Self { seen, is_score: false, lane }
    }

    pub(super) const fn of_score(seen: &'a Seen<'a>, lane: u64) -> Self {
        Self { seen, is_score: true, lane }
    }

    fn own(&self) -> Writer {
        (self.seen.stamp, self.seen.dot)
    }

    fn is_cleared(&self, dot: Dot) -> bool {
        self.seen.masks.iter().any(|mask| mask.hides(dot))
    }

    /// The state that the write continues from.
    fn cell(&self) -> Result<Cell, Refused> {
        let entries = self.seen.row.entries();
        let has_masks = self.seen.masks.iter().any(|mask| !mask.is_empty());
        if let [entry @ Entry { value: Some(value), .. }] = entries
            && !has_masks
            && entry.expires != Some(TOMBSTONE_EXPIRY)
        {
            return Ok(Cell::from_bytes(value, (entry.stamp, entry.dot))?);
        }
        Ok(Cell::for_write(entries, |dot| self.is_cleared(dot), self.is_score)?)
    }

    fn store(&self, cell: &Cell) -> Written {
        Ok(Some(Some(cell.to_bytes(self.own()))))
    }

    pub(super) fn assign(&self, bytes: Bytes) -> Written {
        if !self.is_score
            && let Some(plain) =
                cell::plain_assignment(&bytes, self.seen.row.entries(), self.seen.stamp)
        {
            return Ok(Some(Some(plain)));
        }
        let mut cell = self.cell()?;
        cell.replace(Some(bytes), self.own(), self.is_score);
        self.store(&cell)
    }

    pub(super) fn assign_score(&self, score: f64) -> Written {
        if score.is_nan() {
            return Err(Refused::NotANumber);
        }
        // Adding zero turns -0 into 0, so that equal scores have equal bytes.
        self.assign(Bytes::copy_from_slice(&(score + 0.0).to_be_bytes()))
    }

    pub(super) fn add(&self, by: i64) -> Written {
        Ok(self.add_to(&mut self.cell()?, by)?.0)
    }

    fn add_to(&self, cell: &mut Cell, by: i64) -> Result<(NewValue, i128), Refused> {
        let sum = cell.number().ok_or(Refused::NotANumber)?.saturating_add(by.into());
        let value = match by {
            0 if !cell.is_empty() => Ok(None),
            _ if i64::try_from(sum).is_err() => Err(Refused::Overflow),
            _ => self.count(cell, i128::from(by).into()),
        };
        Ok((value?, sum))
    }

    pub(super) fn add_float(&self, by: f64) -> Written {
        let cell = &mut self.cell()?;
        let number = cell.decimal().ok_or(Refused::NotANumber)?;
        let mut text = by.to_string();
        if text.split_once('.').is_some_and(|(_, decimals)| decimals.len() > FLOAT_DECIMALS) {
            text = format!("{by:.FLOAT_DECIMALS$}");
        }
        let by = Decimal::parse(text.as_bytes()).ok_or(Refused::Overflow)?;
        let sum = number.plus(&by);
        if !sum.to_float().is_finite() {
            return Err(Refused::Overflow);
        }
        self.count(cell, by)
    }

    pub(super) fn raise(&self, by: f64) -> Written {
        let cell = &mut self.cell()?;
        let before = cell.score();
        let after = before.unwrap_or_default() + by;
        match (cell.exact_score(), Decimal::of_float(after)) {
            _ if by == 0.0 && before.is_some() => Ok(None),
            // The amount includes the rounding, so the sum is the double that Redis computes.
            (Some(before), Some(after)) => self.count(cell, after.minus(&before)),
            _ => self.assign_score(after),
        }
    }

    fn count(&self, cell: &mut Cell, amount: Decimal) -> Written {
        // A cleared text that a release-format sibling kept would vanish in the current format.
        if cell.has_text_by(|dot| self.is_cleared(dot)) {
            cell.adopt_text(self.own());
        }
        cell.add(amount, self.seen.dot, self.lane);
        self.store(cell)
    }

    /// Also deletes what was just cleared, because a concurrent increment may repeat it. A plain
    /// tombstone is enough where no increment can.
    pub(super) fn delete(&self) -> Written {
        if Cell::of(self.seen.row.entries())?.is_empty() {
            return Ok(None);
        }
        let mut cell = Cell::for_write(self.seen.row.entries(), |_| false, self.is_score)?;
        cell.replace(None, self.own(), self.is_score);
        let has_payload = cell.is_current() || cell.was_counted_on();
        match has_payload && !broken(Mutation::DeleteWithoutCounts) {
            true => self.store(&cell),
            false => Ok(Some(None)),
        }
    }
}

/// Marks the entry that [`CellWrite::delete`] produced as a tombstone.
pub(super) const fn mark_deleted(entry: &mut Entry) {
    if entry.value.is_some() {
        entry.expires = Some(TOMBSTONE_EXPIRY);
    }
}
