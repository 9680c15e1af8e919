//! The rows of a Redis stream (`docs/internals/redis-streams.md`).
//!
//! They are list rows at reserved positions, so replication, expiry and backups treat them as a list.

mod anchors;
mod copy;
mod id;
mod incarnation;
mod origins;
mod records;
mod sweep;

use std::ops::Range;

use bytes::Bytes;
use meridian_types::varint::DecodeError;
use xxhash_rust::xxh3::xxh3_128;

pub use self::anchors::{Anchor, Anchored};
pub use self::copy::{copy_of, imported_origin, place_restored};
pub use self::id::StreamId;
pub use self::records::{Appended, Consumer, Entry, Group, Header, Pending};
pub(crate) use self::sweep::saved;
pub use self::sweep::{added_by, restored};
use super::Subkey;
use super::list::COMPONENT_BYTES;

/// No push reaches a position with this prefix before the year 6000.
const PREFIX: [u8; 2] = *b"\0S";

/// The position of the header, which is the first row.
pub const HEADER: Bytes = Bytes::from_static(b"\0S\0\0\0\0\0\0\0\0\0\0\0\0");

/// Lies after the positions of a stream, and before those of a list.
pub const END: Bytes = Bytes::from_static(b"\0T");

/// The length of the hash that stands for a group's name.
const GROUP_BYTES: usize = 9;

/// A row's position and value.
pub type StreamRow = (Bytes, Bytes);

/// What a row holds. The numbers are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Section {
    /// The [`Header`].
    Header = 0,
    /// An [`Entry`].
    Entry = 1,
    /// A [`Group`].
    Group = 2,
    /// A [`Consumer`].
    Consumer = 3,
    /// A [`Pending`] delivery.
    Pending = 4,
}

impl Section {
    /// The section of a position; `None` for that of a list's element.
    #[must_use]
    pub fn of(position: &[u8]) -> Option<Self> {
        let all = [Self::Header, Self::Entry, Self::Group, Self::Consumer, Self::Pending];
        let section = *all.get(usize::from(*position.strip_prefix(&PREFIX)?.first()?))?;
        (position.len() == section.position_bytes()).then_some(section)
    }

    /// The section of a row; `None` unless it belongs to a stream.
    #[must_use]
    pub fn of_row(subkey: &Subkey) -> Option<Self> {
        Self::of(subkey.list_position()?)
    }

    const fn position_bytes(self) -> usize {
        match self {
            Self::Header | Self::Group => COMPONENT_BYTES,
            _ => 2 * COMPONENT_BYTES,
        }
    }

    fn position(self, parts: &[&[u8]], padding: u8) -> Bytes {
        let mut position = Vec::with_capacity(self.position_bytes());
        position.extend(PREFIX.into_iter().chain([self as u8]));
        parts.iter().for_each(|part| position.extend_from_slice(part));
        position.resize(self.position_bytes(), padding);
        position.into()
    }

    /// The positions from those that start with `first` to those that start with `last`.
    fn range(self, first: &[&[u8]], last: &[&[u8]]) -> Range<Bytes> {
        self.position(first, 0)..after(&self.position(last, u8::MAX))
    }
}

/// The lowest bound that excludes a position.
#[must_use]
pub fn after(position: &[u8]) -> Bytes {
    [position, &[0]].concat().into()
}

/// The encoded subkey of the row at a position.
#[must_use]
pub fn subkey_at(position: &Bytes) -> Bytes {
    Subkey::of_list(position.clone()).to_bytes().into()
}

fn hash(name: &[u8]) -> [u8; 16] {
    xxh3_128(name).to_be_bytes()
}

/// The value that the concurrent values of a header or group stand for. `None` means that the last
/// write wins.
pub fn join<'v>(position: &[u8], values: impl Iterator<Item = &'v Bytes>) -> Option<Bytes> {
    match Section::of(position)? {
        Section::Header => {
            Some(Header::of_siblings(&Vec::from_iter(values.flat_map(Header::decode)))?.to_row().1)
        }
        Section::Group => Some(values.flat_map(Group::decode).reduce(Group::join)?.to_row().1),
        _ => None,
    }
}

/// Whether a row from outside is one that a stream can have.
#[must_use]
pub fn is_valid(row: &StreamRow) -> bool {
    let decoded: Result<bool, DecodeError> = match Section::of(&row.0) {
        None => Ok(false),
        Some(Section::Header) => Header::decode(&row.1).map(|_| row.0 == HEADER),
        Some(Section::Entry) => Entry::decode(row).map(|it| it.position() == row.0),
        Some(Section::Group) => Group::decode(&row.1).map(|it| Group::position(&it.name) == row.0),
        Some(Section::Consumer) => Consumer::decode(&row.1).map(|_| true),
        Some(Section::Pending) => Pending::decode(row).map(|_| true),
    };
    decoded == Ok(true)
}

#[cfg(test)]
mod tests;
