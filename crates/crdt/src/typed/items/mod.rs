//! The rows of a table with sort keys (`docs/internals/sort-keys.md`).
//!
//! A partition is a typed key without a head row. Each item is a row of siblings with their own
//! deadlines.

mod deleted;
mod merged;
mod range;
mod trims;

use std::borrow::Cow;

use bytes::Bytes;
use meridian_types::{ConflictPolicy, Millis, RowName};

pub use self::deleted::{Deleted, RangeTombstone};
#[doc(hidden)]
pub use self::merged::{MergeInputs, merge_id};
pub use self::range::SortRange;
pub use self::trims::{Trim, TrimLog};
use super::{Kind, Subkey, TOMBSTONE_EXPIRY};
use crate::renewal::Renewals;
use crate::{DotSet, Entry, Renewal, Row};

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

/// The name of an item's row.
#[must_use]
pub fn row_name(policy: ConflictPolicy, partition: &[u8], sort_key: &[u8]) -> Bytes {
    RowName::join(partition, &Position::Item(policy, sort_key).encoded())
}

/// The partition key and sort key in a [`row_name`].
#[must_use]
pub fn split_name(name: &Bytes) -> Option<(Bytes, Bytes)> {
    let (partition, subkey) = RowName::split(name)?;
    let Position::Item(_, sort_key) = Position::of_encoded(&subkey)? else { return None };
    Some((partition, subkey.slice_ref(sort_key)))
}

/// What range tombstones hide of a row: the `deleted` writes, and concurrent folds of only those.
#[must_use]
pub fn hidden_in<'d>(row: &Row, deleted: &'d DotSet) -> Cow<'d, DotSet> {
    let mut hidden = Cow::Borrowed(deleted);
    if !deleted.is_empty() {
        for dot in row.folds_of(deleted) {
            hidden.to_mut().insert(dot);
        }
    }
    hidden
}

/// The values that a reader gets of the [visible] entries; see [`Row::for_readers`].
#[must_use]
pub fn values(policy: ConflictPolicy, row: &Row, hidden: &DotSet, now: Millis) -> Vec<Entry> {
    let renewals = Renewals::of(row);
    let renewed = |it: &Entry| Entry { expires: renewals.expiry_of(it), ..it.clone() };
    let values = visible(policy, row, hidden, now).map(renewed).collect();
    let mut values = row.unfold(&renewals, values, hidden);
    values.retain(|it| it.is_visible(now));
    values
}

/// The entries whose values a reader sees at `now`, equal ones included. `hidden` is what
/// [`Deleted::at`] gives for the item. They are as stored; see [`values`].
///
/// The last write wins even if it has expired, and an LWW delete is such a write.
pub fn visible<'r>(
    policy: ConflictPolicy,
    row: &'r Row,
    hidden: &'r DotSet,
    now: Millis,
) -> impl Iterator<Item = &'r Entry> {
    let hidden = hidden_in(row, hidden);
    let last = (policy == ConflictPolicy::Lww).then(|| last_write(row, &hidden)).flatten();
    row.live(now)
        .filter(move |it| !hidden.contains(it.dot) && last.is_none_or(|last| it.dot == last.dot))
}

/// The put or delete that wins on an LWW item, whether or not it has expired. A delete competes even
/// if it is hidden, or a range tombstone would bring back the older values of other datacenters.
pub(crate) fn last_write<'r>(row: &'r Row, hidden: &DotSet) -> Option<&'r Entry> {
    let competes = |it: &&Entry| {
        let is_delete = it.expires == Some(TOMBSTONE_EXPIRY);
        it.value.is_some()
            && it.expires != Some(Renewal::EXPIRES)
            && (is_delete || !hidden.contains(it.dot))
    };
    row.entries().iter().filter(competes).max_by_key(|it| it.rank())
}

/// Whether an entry is the tombstone of a [sweep](super::Rewrite::sweeping).
#[must_use]
pub fn is_sweep(entry: &Entry) -> bool {
    entry.value.is_none() && entry.expires == Some(TOMBSTONE_EXPIRY)
}

/// Identifies the [visible] entries of an item.
pub fn version<'r>(entries: impl Iterator<Item = &'r Entry>) -> u64 {
    xxhash_rust::xxh3::xxh3_64(&encoded_dots(DotSet::default(), entries))
}

fn encoded_dots<'r>(mut dots: DotSet, entries: impl Iterator<Item = &'r Entry>) -> Vec<u8> {
    for entry in entries {
        dots.insert(entry.dot);
    }
    dots.to_bytes()
}
