//! What a serial operation sees of a key, and the versions that compare-and-set compares.

use bytes::Bytes;
use meridian_crdt::{Context, Dot};
use meridian_service::ReadValue;
use meridian_types::{Hlc, murmur3};

/// The bit of a version that marks a key with a value.
const PRESENT: u64 = 1 << 63;

/// A key at one moment.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct State {
    /// The live values as they were written.
    pub(super) values: Vec<ReadValue>,
    /// Whether the key of a typed table holds something other than a string.
    pub(super) is_collection: bool,
    /// The highest timestamp of the key, including tombstones and expired values.
    pub(super) stamp: Hlc,
    /// The dots of the key's stored entries. Empty for a state that is not stored yet.
    pub(super) dots: Vec<Dot>,
}

/// The state that a compare-and-set replaces.
#[derive(Clone, Debug)]
pub(super) enum Expected {
    /// From a serial read or write.
    Version(u64),
    /// From a read at another level.
    Covered(Context),
}

impl State {
    /// A state that was written with this timestamp and has been replaced since.
    pub(super) fn replaced(stamp: Hlc) -> Self {
        let values = vec![ReadValue { value: Bytes::new(), stamp, expires: None }];
        Self { values, stamp, ..Self::default() }
    }

    pub(super) fn exists(&self) -> bool {
        self.is_collection || !self.values.is_empty()
    }

    /// Identifies the state. Every write, delete and expiry changes it.
    pub(super) fn version(&self) -> u64 {
        if !self.exists() {
            return self.stamp.0 & !PRESENT;
        }
        let mut bytes = Vec::new();
        for ReadValue { value, stamp, expires } in &self.values {
            bytes.extend_from_slice(&stamp.0.to_be_bytes());
            bytes.extend_from_slice(&expires.unwrap_or_default().0.to_be_bytes());
            bytes.extend_from_slice(&murmur3::x64_128(value).to_be_bytes());
        }
        u64::try_from(murmur3::x64_128(&bytes) >> 64).unwrap_or_default() | PRESENT
    }

    pub(super) fn is(&self, expected: &Expected) -> bool {
        match expected {
            // Collecting a tombstone does not change the key.
            Expected::Version(seen) if self.version() == 0 => seen & PRESENT == 0,
            Expected::Version(seen) => *seen == self.version(),
            // Without entries, nothing shows whether the reader saw a value that was deleted since.
            Expected::Covered(seen) => {
                !self.dots.is_empty() && self.dots.iter().all(|dot| seen.contains(*dot))
            }
        }
    }
}
