//! The rows of a table with sort keys (`docs/internals/sort-keys.md`).
//!
//! A partition is a typed key without a head row. Each item is a row of siblings with their own
//! deadlines.

mod deleted;
mod range;
mod trims;

use bytes::Bytes;
use meridian_types::{ConflictPolicy, Millis};

pub use self::deleted::{Deleted, RangeTombstone};
pub use self::range::SortRange;
pub use self::trims::{Trim, TrimLog};
use super::{Kind, Subkey, TOMBSTONE_EXPIRY};
use crate::{DotSet, Entry, Row};

/// The maximum size of a sort key.
pub const MAX_SORT_KEY_BYTES: usize = 1_024;

/// Starts every subkey. No list reaches such a position.
const PREFIX: [u8; 3] = [Kind::LIST as u8, 0, b'I'];

/// A row of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Position<'a> {
    /// The first row, which holds [`Deleted`].
    Deleted,
    /// The item with this policy and sort key.
    Item(ConflictPolicy, &'a [u8]),
}

impl<'a> Position<'a> {
    /// Decodes a [list position](Subkey::list_position).
    #[must_use]
    pub fn of(position: &'a [u8]) -> Option<Self> {
        match position.strip_prefix(&PREFIX[1..])? {
            [0] => Some(Self::Deleted),
            [1, key @ ..] => Some(Self::Item(ConflictPolicy::Siblings, key)),
            [2, key @ ..] => Some(Self::Item(ConflictPolicy::Lww, key)),
            _ => None,
        }
    }

    /// Decodes an encoded subkey.
    #[must_use]
    pub fn of_encoded(subkey: &'a [u8]) -> Option<Self> {
        Self::of(subkey.strip_prefix(&PREFIX[..1])?)
    }

    /// The encoded subkey.
    #[must_use]
    pub fn encoded(self) -> Bytes {
        match self {
            Self::Deleted => encode(0, &[]),
            Self::Item(policy, key) => encode(policy as u8, key),
        }
    }

    /// The subkey.
    #[must_use]
    pub fn subkey(self) -> Subkey {
        Subkey::of_list(self.encoded().slice(1..))
    }
}

fn encode(section: u8, key: &[u8]) -> Bytes {
    [&PREFIX[..], &[section], key].concat().into()
}

/// The encoded subkeys of a range's items.
#[must_use]
pub fn subkeys(policy: ConflictPolicy, range: &SortRange) -> std::ops::Range<Bytes> {
    let section = policy as u8;
    let end = range.end.as_ref().map_or_else(|| encode(section + 1, &[]), |it| encode(section, it));
    encode(section, &range.start)..end
}

/// The entries whose values a reader sees at `now`, equal ones included. `hidden` is what
/// [`Deleted::at`] gives for the item.
///
/// The last write wins even if it has expired, and an LWW delete is such a write.
pub fn visible<'r>(
    policy: ConflictPolicy,
    row: &'r Row,
    hidden: &'r DotSet,
    now: Millis,
) -> impl Iterator<Item = &'r Entry> {
    let values =
        || row.entries().iter().filter(|it| it.value.is_some() && !hidden.contains(it.dot));
    let last =
        values().map(|it| (it.stamp, it.dot)).max().filter(|_| policy == ConflictPolicy::Lww);
    values().filter(move |it| it.is_visible(now) && last.is_none_or(|(_, dot)| it.dot == dot))
}

/// Whether an entry is the tombstone of a [sweep](super::Rewrite::sweeping).
#[must_use]
pub fn is_sweep(entry: &Entry) -> bool {
    entry.value.is_none() && entry.expires == Some(TOMBSTONE_EXPIRY)
}

/// Identifies the [visible] entries of an item.
pub fn version<'r>(entries: impl Iterator<Item = &'r Entry>) -> u64 {
    let mut dots = DotSet::default();
    for entry in entries {
        dots.insert(entry.dot);
    }
    xxhash_rust::xxh3::xxh3_64(&dots.to_bytes())
}
