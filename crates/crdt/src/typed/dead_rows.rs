//! The rows that a scan of a typed key may omit.

use meridian_types::Millis;

use super::items::Position;
use super::{Expired, Kind, is_tombstone};
use crate::{Entry, Row};

/// The rows that a reader does not need, besides those that its mask hides.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub enum DeadRows {
    /// Only tombstones. The delete of an LWW item is none, because it wins over concurrent values.
    #[default]
    Tombstones,
    /// Also these elements of a collection.
    ExpiredElements(Expired),
    /// Also the items of a partition that are deleted or have expired by this time.
    ExpiredItems(Millis),
}

impl DeadRows {
    /// The rows that show nothing in a key of which this has expired.
    #[must_use]
    pub fn of(expired: &Expired) -> Self {
        if expired.is_empty() { Self::Tombstones } else { Self::ExpiredElements(expired.clone()) }
    }

    /// Whether the row at an encoded subkey is dead. It must not be a head row.
    #[must_use]
    pub fn contains(&self, subkey: &[u8], row: &Row) -> bool {
        if let Self::ExpiredItems(now) = self {
            return row.live(*now).next().is_none();
        }
        let is_dead = |entry: &Entry| match self {
            _ if is_tombstone(entry) => {
                entry.value.is_none() || Position::of_encoded(subkey).is_none()
            }
            // A string has its own rules of expiry.
            Self::ExpiredElements(expired) => {
                subkey != [Kind::Value as u8] && expired.covers(entry)
            }
            Self::Tombstones | Self::ExpiredItems(_) => false,
        };
        row.entries().iter().all(is_dead)
    }
}
