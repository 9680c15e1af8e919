//! What a reader is shown of a row.

use bytes::Bytes;
use meridian_types::Millis;
use meridian_types::varint::DecodeError;

use crate::Row;
use crate::typed::bounded::Counter;
use crate::typed::{Cell, Kind, Part, Registers, Subkey, stream};

/// One element of a typed key or map field, with its siblings merged.
#[derive(Clone, Debug, PartialEq)]
pub enum Element {
    /// A value's bytes, a counter's number as text, or an element of a list.
    Value(Bytes),
    /// The concurrent values of a multi-value register, sorted by dot.
    Versions(Vec<Bytes>),
    /// The flag is on.
    On,
    /// A member of a set.
    Member(Bytes),
    /// A member of a sorted set, with its score.
    Scored(Bytes, f64),
    /// A row of a HyperLogLog, by its number: see [`crate::typed::estimate`].
    Registers(u8, Box<Registers>),
}

impl Element {
    /// What the registers of a row take, in bytes.
    pub const REGISTERS_BYTES: usize = 193;

    /// What a row shows; `None` where it shows nothing. The row must come without what its
    /// [`crate::typed::Mask`] hides, and the head rows before it must not have ended.
    ///
    /// # Errors
    /// A value that such a row cannot have.
    pub fn of(subkey: &Subkey, row: &Row) -> Result<Option<Self>, DecodeError> {
        let Part::Row(kind, member) = &subkey.part else { return Ok(None) };
        // All of them: siblings of equal bytes may be different writes, whose stamps and counts matter.
        let mut live = row.live(Millis(0)).peekable();
        if live.peek().is_none() {
            return Ok(None);
        }
        Ok(match *kind {
            Kind::Value | Kind::GCounter => Cell::value_of(live)?.map(Self::Value),
            Kind::LIST if subkey.is_bounded() => {
                Some(Self::Value(Counter::of(live, |_| false)?.to_bytes()))
            }
            Kind::LIST if stream::Section::of(member) == Some(stream::Section::Group) => {
                stream::Anchored::of(row, |_| false)?.map(|it| Self::Value(it.group.to_row().1))
            }
            Kind::LIST if !member.is_empty() => {
                let last = live.max_by_key(|entry| (entry.stamp, entry.dot));
                let values = row.live(Millis(0)).filter_map(|entry| entry.value.as_ref());
                let joined = (row.entries().len() > 1).then(|| stream::join(member, values));
                joined.flatten().or_else(|| last?.value.clone()).map(Self::Value)
            }
            Kind::MvRegister => {
                let versions = row.visible(Millis(0)).filter_map(|entry| entry.value.clone());
                Some(Self::Versions(versions.collect()))
            }
            Kind::Flag => Some(Self::On),
            Kind::Set | Kind::GSet => Some(Self::Member(member.clone())),
            Kind::SortedSet => {
                Cell::of(live)?.score().map(|score| Self::Scored(member.clone(), score))
            }
            Kind::HyperLogLog => {
                let row = member.first().copied().unwrap_or_default();
                Some(Self::Registers(row, Box::new(Registers::of(live)?)))
            }
            Kind::Map => None,
        })
    }

    /// The element as a member index holds it: a list's element is represented by its position.
    #[must_use]
    pub fn indexed(self, subkey: &Subkey) -> Self {
        subkey.list_position().map_or(self, |position| Self::Value(position.clone()))
    }
}

/// Reads the rows of a key one after the other, in pages of any size, and says which are shown: those
/// of the first kind that shows anything, and within a field of a map likewise.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reading {
    kind: Option<Kind>,
    field: Option<(Bytes, Kind)>,
}

impl Reading {
    /// What the key is, as far as was read.
    #[must_use]
    pub const fn kind(&self) -> Option<Kind> {
        self.kind
    }

    /// Whether a row that shows something is shown. To be asked of all of them, in their order.
    pub fn shows(&mut self, subkey: &Subkey) -> bool {
        let (Some(kind), Part::Row(part, _)) = (subkey.kind(), &subkey.part) else { return false };
        if *self.kind.get_or_insert(kind) != kind {
            return false;
        }
        let Some(name) = &subkey.field else { return true };
        match &self.field {
            Some((field, first)) if field == name => first == part,
            _ => {
                self.field = Some((name.clone(), *part));
                true
            }
        }
    }
}
