//! How what a client asks for becomes the delta of one row.

use bytes::Bytes;
use meridian_types::{Hlc, Millis, Mutation, broken};

use super::cell::{self, Amount};
use super::sketch::Place;
use crate::typed::{Cell, Head, Kind, Mask, Part, Refused, Registers, Subkey};
use crate::{Delta, Dot, DotSet, Entry, Row, VnodeClock};

/// A change of one row of a key, or of a field of a map.
///
/// What a key is must be checked before: a `Set` on one that shows something else is for the caller
/// to refuse, or to begin with a `Clear`. So must its head: after the end of a key's life the next
/// write begins with a `Clear` as well.
#[derive(Clone, Debug, PartialEq)]
pub enum Operation {
    /// Deletes everything that the leading replica has of the key or field: `DEL`.
    Clear,
    /// Sets or removes the key's expiry: `EXPIRE`, `PERSIST`. On a field without a head row, `None`
    /// creates that row.
    Expire(Option<Millis>),
    /// Writes a value: `SET`, `HSET`.
    Set(Bytes),
    /// Adds to a value that is a number: `INCRBY`, `HINCRBY`.
    Add(i64),
    /// Deletes the observed value. Concurrent increments survive and count from zero.
    Delete,
    /// Writes a multi-value register.
    Assign(Bytes),
    /// Enables or disables a flag.
    Switch(bool),
    /// Increments a grow-only counter.
    Grow(u32),
    /// Adds a member to a set: `SADD`.
    Insert(Bytes),
    /// Removes a member from a set: `SREM`.
    Remove(Bytes),
    /// Adds a member to a grow-only set.
    InsertForGood(Bytes),
    /// Gives a member of a sorted set its score: `ZADD`.
    Score(Bytes, f64),
    /// Adds to the score of a member: `ZINCRBY`.
    Raise(Bytes, f64),
    /// Removes a member from a sorted set: `ZREM`.
    Unscore(Bytes),
    /// Counts an item in a HyperLogLog: `PFADD`.
    Observe(Bytes),
    /// Merges one row of another HyperLogLog, identified by its index: `PFMERGE`.
    Absorb(u8, Box<Registers>),
}

/// What the leading replica has when an operation comes to its row, all of one moment.
#[derive(Clone, Copy, Debug)]
pub struct Seen<'a> {
    /// The row of [`Operation::subkey`].
    pub row: &'a Row,
    /// What is hidden of the key; of a field's row also what is hidden of the field, after that.
    pub masks: &'a [&'a Mask],
    /// The clock of the vnode.
    pub clock: &'a VnodeClock,
    /// The dot that the write gets, the next one of this replica.
    pub dot: Dot,
    /// Its stamp, above all stamps that this replica has seen.
    pub stamp: Hlc,
    /// What an [`Operation::Clear`] leaves, though this replica has it: where it begins the next life of a
    /// key, what was written after the end of the last one.
    pub spared: &'a DotSet,
}

impl Seen<'_> {
    fn is_cleared(&self, entry: &Entry) -> bool {
        self.masks.iter().any(|mask| mask.hides(entry.dot))
    }

    /// The entries that were not cleared.
    fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.row.entries().iter().filter(|entry| !self.is_cleared(entry))
    }

    fn has_member(&self) -> bool {
        self.entries().any(|entry| entry.value.is_some())
    }

    /// What a write to the row goes on from.
    fn cell(&self) -> Result<Cell, Refused> {
        let mut cell = Cell::of(self.entries())?;
        for cleared in self.row.entries().iter().filter(|entry| self.is_cleared(entry)) {
            cell.leave_out(&Cell::of([cleared])?);
        }
        Ok(cell)
    }

    /// A digest of all that is hidden; 0 if that is nothing.
    fn hidden(&self) -> u64 {
        self.masks.iter().fold(0, |all: u64, mask| all.rotate_left(1) ^ mask.digest())
    }
}

impl Operation {
    /// What deletes a key or a field that shows this kind, in this order: `DEL`, `HDEL`. `has_more`
    /// says whether there are other rows than the one of a value: a head row, which may have set an
    /// end, or what is hidden because the key became two things at the same time.
    pub fn deleting(kind: Kind, has_more: bool) -> impl Iterator<Item = Self> {
        let is_value = kind == Kind::Value;
        let clear = (has_more || !is_value).then_some(Self::Clear);
        clear.into_iter().chain(is_value.then_some(Self::Delete))
    }

    /// The row that it changes.
    #[must_use]
    pub fn subkey(&self, field: Option<Bytes>) -> Subkey {
        let one = |kind| Part::Row(kind, Bytes::new());
        let sketch = |row: u8| Part::Row(Kind::HyperLogLog, Bytes::copy_from_slice(&[row]));
        let part = match self {
            Self::Clear | Self::Expire(_) => Part::Head,
            Self::Set(_) | Self::Add(_) | Self::Delete => one(Kind::Value),
            Self::Assign(_) => one(Kind::MvRegister),
            Self::Switch(_) => one(Kind::Flag),
            Self::Grow(_) => one(Kind::GCounter),
            Self::Insert(member) | Self::Remove(member) => Part::Row(Kind::Set, member.clone()),
            Self::InsertForGood(member) => Part::Row(Kind::GSet, member.clone()),
            Self::Score(member, _) | Self::Raise(member, _) | Self::Unscore(member) => {
                Part::Row(Kind::SortedSet, member.clone())
            }
            Self::Observe(item) => sketch(Place::of(item).row),
            Self::Absorb(row, _) => sketch(*row),
        };
        Subkey { field, part }
    }

    /// The delta that does it; `None` where nothing changes, so that nothing need be written.
    ///
    /// It replaces all that is there of the row and nothing else, and says all that it replaces.
    ///
    /// # Errors
    /// What cannot be done to the value that is there.
    pub fn delta(&self, seen: &Seen<'_>) -> Result<Option<Delta>, Refused> {
        let Some(value) = self.value(seen)? else { return Ok(None) };
        let entry = Entry { dot: seen.dot, stamp: seen.stamp, expires: None, value };
        Ok(Some(Delta { entry, context: seen.row.reader_context(seen.clock) }))
    }

    /// The value of the new entry, `Some(None)` for a marker.
    fn value(&self, seen: &Seen<'_>) -> Result<Option<Option<Bytes>>, Refused> {
        Ok(match self {
            Self::Clear | Self::Expire(_) => return self.head(seen),
            Self::Set(bytes) => Some(Some(written(seen, bytes.clone())?)),
            Self::Add(n) => return counted(seen, &Amount::Whole(*n), Bytes::from_static(b"0")),
            Self::Grow(n) => {
                let by = Amount::Whole(i64::from(*n));
                return counted(seen, &by, Bytes::from_static(b"0"));
            }
            Self::Delete => return deleted(seen, |text| cell::parsed(text).is_some()),
            Self::Unscore(_) => return deleted(seen, |_| false),
            Self::Assign(bytes) => Some(Some(bytes.clone())),
            Self::Insert(_) if broken(Mutation::SkipKnownMember) && seen.has_member() => None,
            // Also where it is there already: a removal at the same time has not seen this one.
            Self::Switch(true) | Self::Insert(_) | Self::InsertForGood(_) => {
                Some(Some(Bytes::new()))
            }
            Self::Switch(false) | Self::Remove(_) => seen.has_member().then_some(None),
            Self::Score(_, score) => Some(Some(written(seen, score_bytes(*score)?)?)),
            Self::Raise(_, by) => {
                return counted(seen, &Amount::Score(finite(*by)?), score_bytes(0.0)?);
            }
            Self::Observe(item) => {
                let mut registers = Registers::of(seen.entries())?;
                registers.observe(Place::of(item)).then(|| Some(registers.to_bytes()))
            }
            Self::Absorb(_, others) => {
                let mut registers = Registers::of(seen.entries())?;
                registers.join(others).then(|| Some(registers.to_bytes()))
            }
        })
    }

    fn head(&self, seen: &Seen<'_>) -> Result<Option<Option<Bytes>>, Refused> {
        let nothing = Mask::default();
        let mask = seen.masks.last().copied().unwrap_or(&nothing);
        let head = match self {
            // Whatever a field holds but a value has a head row before it: see [`Subkey`].
            Self::Expire(None) if seen.masks.len() > 1 && seen.entries().next().is_none() => {
                Head { cleared: mask.dots().clone(), expires: None }
            }
            Self::Expire(None) if Head::of(seen.entries())?.expires.is_none() => return Ok(None),
            Self::Expire(at) => Head { cleared: mask.dots().clone(), expires: *at },
            _ => Head { cleared: mask.clearing(seen.clock, seen.spared), expires: None },
        };
        Ok(Some(Some(head.to_bytes())))
    }
}

fn written(seen: &Seen<'_>, bytes: Bytes) -> Result<Bytes, Refused> {
    let mut cell = seen.cell()?;
    cell.write(bytes, (seen.stamp, seen.dot));
    Ok(cell.to_bytes((seen.stamp, seen.dot)))
}

/// Adding nothing to nothing writes a `zero`, for then there is something.
fn counted(seen: &Seen<'_>, by: &Amount, zero: Bytes) -> Result<Option<Option<Bytes>>, Refused> {
    let mut cell = seen.cell()?;
    if matches!(by, Amount::Whole(0)) || matches!(by, Amount::Score(by) if *by == 0.0) {
        if matches!(by, Amount::Whole(_)) && cell.number().is_none() {
            return Err(Refused::NotANumber);
        }
        let zero = cell.is_empty().then(|| written(seen, zero));
        return Ok(zero.transpose()?.map(Some));
    }
    cell.count(by, seen.dot, seen.hidden())?;
    Ok(Some(Some(cell.to_bytes((seen.stamp, seen.dot)))))
}

/// Also looks at what was cleared a moment before: what has seen it may still come. A marker is enough
/// where nobody has counted, and nobody can be about to.
fn deleted(
    seen: &Seen<'_>,
    may_be_counted_on: impl Fn(&[u8]) -> bool,
) -> Result<Option<Option<Bytes>>, Refused> {
    let mut cell = Cell::of(seen.row.entries())?;
    if cell.is_empty() {
        return Ok(None);
    }
    if !cell.was_counted_on() && !cell.text().is_some_and(|text| may_be_counted_on(text)) {
        return Ok(Some(None));
    }
    cell.delete();
    let marker = broken(Mutation::DeleteWithoutCounts);
    Ok(Some((!marker).then(|| cell.to_bytes((seen.stamp, seen.dot)))))
}

fn score_bytes(score: f64) -> Result<Bytes, Refused> {
    if score.is_nan() {
        return Err(Refused::NotANumber);
    }
    // Of the two zeros one, so that equal scores are equal bytes.
    Ok(Bytes::copy_from_slice(&(score + 0.0).to_bits().to_be_bytes()))
}

fn finite(by: f64) -> Result<f64, Refused> {
    if by.is_finite() { Ok(by) } else { Err(Refused::NotANumber) }
}
