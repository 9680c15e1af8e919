//! Exact decimal arithmetic for counters.
//!
//! Counters subtract running totals from each other. With a fixed-width type, a large increment
//! would overflow or round the increments that follow it, even after a reset.

use std::borrow::Cow;
use std::fmt;

use meridian_types::varint::{DecodeError, Reader, put_u64};

use super::limbs::{BASE, Limbs, WHAT, unzigzag, zigzag};

/// A decimal number of any precision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Decimal {
    /// A whole number of at most one limb, which nearly every increment and sum is.
    Small(i64),
    /// Any other number.
    Large(Box<Limbs>),
}

impl Default for Decimal {
    fn default() -> Self {
        Self::Small(0)
    }
}

impl From<Limbs> for Decimal {
    fn from(limbs: Limbs) -> Self {
        limbs.to_small().map_or_else(|| Self::Large(Box::new(limbs)), Self::Small)
    }
}

impl From<i128> for Decimal {
    #[inline]
    fn from(whole: i128) -> Self {
        match i64::try_from(whole) {
            Ok(small) if is_small(small) => Self::Small(small),
            _ => Limbs::from(whole).into(),
        }
    }
}

const fn is_small(whole: i64) -> bool {
    -BASE < whole && whole < BASE
}

impl Decimal {
    fn limbs(&self) -> Cow<'_, Limbs> {
        match self {
            Self::Small(small) => Cow::Owned(i128::from(*small).into()),
            Self::Large(limbs) => Cow::Borrowed(limbs),
        }
    }

    pub(super) fn sum<'a>(parts: impl Iterator<Item = &'a Self>) -> Self {
        parts.fold(Self::default(), |sum, part| sum.plus(part))
    }

    /// The same text as [`fmt::Display`] gives.
    pub(super) fn to_text(&self) -> String {
        match self {
            Self::Small(small) => small.to_string(),
            Self::Large(limbs) => limbs.to_string(),
        }
    }

    /// The shortest decimal that rounds to `float`; `None` unless it is finite.
    pub(super) fn of_float(float: f64) -> Option<Self> {
        Self::parse(format!("{float:e}").as_bytes())
    }

    /// Parses a finite number in the range of a double, with an optional exponent.
    pub(super) fn parse(text: &[u8]) -> Option<Self> {
        // The check on the first byte keeps large strings from being scanned.
        if !matches!(text.first()?, b'0'..=b'9' | b'-' | b'+' | b'.') || text.len() > 1_024 {
            return None;
        }
        let text = std::str::from_utf8(text).ok()?;
        text.parse::<i128>().map(Self::from).ok().or_else(|| Limbs::parse(text).map(Self::from))
    }

    #[inline]
    pub(super) fn plus(&self, other: &Self) -> Self {
        match (self, other) {
            (Self::Small(a), Self::Small(b)) if is_small(a + b) => Self::Small(a + b),
            _ => self.plus_times(other, 1),
        }
    }

    pub(super) fn minus(&self, other: &Self) -> Self {
        self.plus_times(other, -1)
    }

    fn plus_times(&self, other: &Self, factor: i64) -> Self {
        self.limbs().plus_times(&other.limbs(), factor).into()
    }

    /// The number, if it is whole and fits.
    pub(super) fn to_whole(&self) -> Option<i128> {
        match self {
            Self::Small(small) => Some((*small).into()),
            Self::Large(limbs) => limbs.to_whole(),
        }
    }

    /// The nearest double.
    pub(super) fn to_float(&self) -> f64 {
        self.to_text().parse().unwrap_or_default()
    }

    #[inline]
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Small(0) => out.push(0),
            Self::Small(small) => {
                out.push(1);
                put_u64(out, zigzag(*small));
            }
            Self::Large(limbs) => limbs.encode(out),
        }
    }

    #[inline]
    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        match reader.u64(WHAT)? {
            0 => Ok(Self::default()),
            1 => match unzigzag(reader.u64(WHAT)?) {
                only if only != 0 && is_small(only) => Ok(Self::Small(only)),
                _ => Err(reader.invalid(WHAT)),
            },
            header => Self::decode_large(reader, header),
        }
    }

    #[cold]
    fn decode_large(reader: &mut Reader<'_>, header: u64) -> Result<Self, DecodeError> {
        Limbs::decode(reader, header).map(Self::from)
    }
}

impl fmt::Display for Decimal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.limbs().fmt(f)
    }
}
