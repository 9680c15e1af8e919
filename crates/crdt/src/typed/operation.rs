//! How what a client asks for becomes the delta of one row.

use bytes::Bytes;
use meridian_types::{Hlc, Millis, Mutation, broken};

use super::number::{CellWrite, mark_deleted};
use super::sketch::Place;
use crate::typed::{Head, Kind, Mask, Part, Refused, Registers, Subkey, is_tombstone};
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
    /// Adds to a numeric value in exact decimal arithmetic: `INCRBYFLOAT`, `HINCRBYFLOAT`.
    AddFloat(f64),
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
            Self::Set(_) | Self::Add(_) | Self::AddFloat(_) | Self::Delete => one(Kind::Value),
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
    /// It sets no deadline, because the TTL of a key needs [`Expiry::expire`](super::Expiry::expire).
    ///
    /// # Errors
    /// What cannot be done to the value that is there.
    pub fn delta(&self, seen: &Seen<'_>) -> Result<Option<Delta>, Refused> {
        self.delta_in_lane(seen, 0)
    }

    /// As [`Self::delta`]. Increments of one actor that may not see each other need different lanes,
    /// which keeps them in separate runs.
    ///
    /// # Errors
    /// As [`Self::delta`].
    pub fn delta_in_lane(&self, seen: &Seen<'_>, lane: u64) -> Result<Option<Delta>, Refused> {
        let Some(value) = self.value(seen, lane)? else { return Ok(None) };
        let mut entry = Entry { dot: seen.dot, stamp: seen.stamp, expires: None, value };
        if matches!(self, Self::Delete | Self::Unscore(_)) {
            mark_deleted(&mut entry);
        }
        Ok(Some(Delta { entry, context: seen.row.reader_context(seen.clock) }))
    }

    /// The value of the new entry, `Some(None)` for a marker.
    fn value(&self, seen: &Seen<'_>, lane: u64) -> Result<Option<Option<Bytes>>, Refused> {
        let value = || CellWrite::of_value(seen, lane);
        let score = || CellWrite::of_score(seen, lane);
        Ok(match self {
            Self::Clear | Self::Expire(_) => return self.head(seen),
            Self::Set(bytes) => value().assign(bytes.clone())?,
            Self::Add(n) => value().add(*n)?,
            Self::AddFloat(by) => value().add_float(*by)?,
            Self::Grow(n) => value().add(i64::from(*n))?,
            Self::Delete => value().delete()?,
            Self::Unscore(_) => score().delete()?,
            Self::Assign(bytes) => Some(Some(bytes.clone())),
            Self::Insert(_) if broken(Mutation::SkipKnownMember) && seen.has_member() => None,
            // Also where it is there already: a removal at the same time has not seen this one.
            Self::Switch(true) | Self::Insert(_) | Self::InsertForGood(_) => {
                Some(Some(Bytes::new()))
            }
            Self::Switch(false) | Self::Remove(_) => seen.has_member().then_some(None),
            Self::Score(_, to) => score().assign_score(*to)?,
            Self::Raise(_, by) => score().raise(*by)?,
            Self::Observe(item) => {
                let mut registers = Registers::of(seen.entries())?;
                registers.observe(Place::of(item)).then(|| Some(registers.to_bytes()))
            }
            Self::Absorb(_, others) => {
                let mut registers = Registers::of(seen.entries())?;
                // Empty registers create an empty sketch.
                (registers.join(others) || !seen.has_member()).then(|| Some(registers.to_bytes()))
            }
        })
    }

    fn head(&self, seen: &Seen<'_>) -> Result<Option<Option<Bytes>>, Refused> {
        let nothing = Mask::default();
        let mask = seen.masks.last().copied().unwrap_or(&nothing);
        let head = match self {
            // Whatever a field holds but a value has a head row before it: see [`Subkey`].
            Self::Expire(_) if seen.masks.len() > 1 && seen.entries().all(is_tombstone) => {
                Head { cleared: mask.dots().clone(), expires: None }
            }
            Self::Expire(_) if Head::of(seen.entries())?.expires.is_none() => return Ok(None),
            Self::Expire(_) => Head { cleared: mask.dots().clone(), expires: None },
            _ => Head { cleared: mask.clearing(seen.clock, seen.spared), expires: None },
        };
        Ok(Some(Some(head.to_bytes())))
    }
}
