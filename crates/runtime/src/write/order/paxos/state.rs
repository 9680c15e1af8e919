//! What a serial operation sees of a key, and the versions that compare-and-set compares.

use bytes::Bytes;
use meridian_crdt::summary::Summary;
use meridian_crdt::{Context, Dot, Row};
use meridian_evaluator::context::{self, PRESENT};
use meridian_service::ReadValue;
use meridian_types::{Hlc, Millis, murmur3};

/// A key at one moment.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct State {
    /// The live values as they were written. A collection counts as one empty value.
    pub(super) values: Vec<ReadValue>,
    /// Whether clients see these values merged into one.
    pub(super) merges: bool,
    /// Whether the key of a typed table holds something other than a string.
    pub(super) is_collection: bool,
    /// The highest timestamp of the key, including tombstones and expired values.
    pub(super) stamp: Hlc,
    /// The dots of the key's stored entries. Empty for a state that is not stored yet.
    pub(super) dots: Vec<Dot>,
    /// The version that a reader of its outline gets, if it is a stored state that can have one.
    pub(super) outline_version: Option<u64>,
}

/// A version that is the same for a row and its outlines. Every write and expiry changes it.
pub(super) fn outline_version(row: &Row, now: Millis) -> u64 {
    let (shown, summarised) = (row.for_readers(), row.summary().and_then(Summary::first_deadline));
    let deadline = shown.live(now).filter_map(|it| it.expires).chain(summarised).min();
    let digest = row.set_digest() ^ murmur3::x64_128(&deadline.unwrap_or_default().0.to_be_bytes());
    u64::try_from(digest >> 64).unwrap_or_default() | PRESENT
}

/// The state that a compare-and-set replaces.
#[derive(Clone, Debug)]
pub(super) enum Expected {
    /// From a serial request, or one on a table without siblings, with the dots that it saw.
    Version(u64, Context),
    /// From any other request.
    Covered(Context),
    /// A state that the key has left.
    Nothing,
}

impl Expected {
    /// The dots that a serial reader saw, if it found the key absent. Older nodes issue version 0,
    /// without the dots of a typed key.
    pub(super) const fn absent_at(&self) -> Option<&Context> {
        match self {
            Self::Version(1..PRESENT, seen) => Some(seen),
            _ => None,
        }
    }
}

impl State {
    /// A state that was written with this timestamp and has been replaced since.
    pub(super) fn replaced(stamp: Hlc) -> Self {
        let values = vec![ReadValue { value: Bytes::new(), stamp, expires: None }];
        Self { values, stamp, ..Self::default() }
    }

    pub(super) fn collection() -> Self {
        Self { is_collection: true, ..Self::replaced(Hlc::ZERO) }
    }

    pub(super) fn exists(&self) -> bool {
        !self.values.is_empty()
    }

    /// Whether the key is absent without a tombstone that tells since when.
    pub(super) fn has_no_trace(&self) -> bool {
        !self.exists() && self.stamp == Hlc::ZERO
    }

    /// Identifies the state. Every write, delete and expiry changes it.
    pub(super) fn version(&self) -> u64 {
        if !self.exists() {
            return (self.stamp.0 & !PRESENT).max(1);
        }
        context::serial_version(&self.values)
    }

    pub(super) fn is(&self, expected: &Expected) -> bool {
        match expected {
            // Collecting a tombstone does not change the key.
            Expected::Version(seen, _) if self.has_no_trace() => seen & PRESENT == 0,
            Expected::Nothing => false,
            Expected::Version(seen, dots) if *seen == context::version(&self.values) => {
                self.exists() || self.is_covered_by(dots)
            }
            Expected::Version(seen, _) => {
                *seen == self.version() || Some(*seen) == self.outline_version
            }
            Expected::Covered(seen) => self.is_covered_by(seen),
        }
    }

    /// Without entries, nothing shows whether the reader saw a value that was deleted since.
    fn is_covered_by(&self, seen: &Context) -> bool {
        !self.dots.is_empty() && self.dots.iter().all(|dot| seen.contains(*dot))
    }
}
