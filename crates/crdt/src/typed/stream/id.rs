//! The IDs of stream entries.

use std::fmt;

/// Each datacenter takes its sequence numbers from blocks of this size.
const BLOCK: u64 = 1_000_000;
/// The number of datacenters whose blocks differ.
const LANES: u64 = 64;

/// A time in milliseconds in the high half, and a sequence number in the low half.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct StreamId(pub u128);

impl StreamId {
    /// `0-0`, which no entry has.
    pub const MIN: Self = Self(0);
    /// The highest ID.
    pub const MAX: Self = Self(u128::MAX);

    /// Joins the two parts.
    #[must_use]
    pub const fn new(millis: u64, sequence: u64) -> Self {
        Self((millis as u128) << 64 | sequence as u128)
    }

    /// The first part.
    #[must_use]
    pub const fn millis(self) -> u64 {
        (self.0 >> 64) as u64
    }

    /// The second part.
    #[must_use]
    pub const fn sequence(self) -> u64 {
        (self.0 << 64 >> 64) as u64
    }

    /// Parses `millis-sequence`, or `millis` with a default sequence number.
    #[must_use]
    pub fn parse(text: &[u8], sequence: u64) -> Option<Self> {
        let text = str::from_utf8(text).ok().filter(|text| text.len() < 128)?;
        let number = |text: &str| text.trim_ascii_start().parse().ok();
        match text.split_once('-') {
            Some((millis, sequence)) => Some(Self::new(number(millis)?, number(sequence)?)),
            None => Some(Self::new(number(text)?, sequence)),
        }
    }

    /// The next higher ID.
    #[must_use]
    pub fn next(self) -> Option<Self> {
        self.0.checked_add(1).map(Self)
    }

    /// The next lower ID.
    #[must_use]
    pub fn previous(self) -> Option<Self> {
        self.0.checked_sub(1).map(Self)
    }

    /// The first ID from this one on that only the datacenter with this lane generates.
    #[must_use]
    pub fn in_lane(self, lane: u32) -> Self {
        let block = self.sequence() / BLOCK;
        let ahead = (u64::from(lane) + LANES - block % LANES) % LANES;
        let start = (block + ahead).checked_mul(BLOCK).filter(|_| ahead > 0);
        start.map_or(self, |sequence| Self::new(self.millis(), sequence))
    }
}

impl fmt::Display for StreamId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.millis(), self.sequence())
    }
}
