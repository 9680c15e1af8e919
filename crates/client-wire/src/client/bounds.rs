//! Finds range bounds of another type than the sort keys that they are compared with.
//!
//! A table does not record how its sort keys are encoded, and types do not interleave: the text
//! `2020-01-01` sorts after every time. The keys of other types therefore lie in a few spans of
//! bytes. A check reads only the ends of those spans, which are empty if the bound is right.

use std::cmp::Ordering;

use bytes::Bytes;
pub use meridian_crdt::typed::items::SortRange;
use meridian_service::RequestError;
use meridian_types::Millis;

use super::request::invalid;
use crate::{SortKey, SortKeyPart};

/// 1973 in Unix milliseconds. A smaller integer is more likely a count, or seconds.
const EARLIEST_TIME: i64 = 100_000_000_000;

/// Each part of a tuple costs two seeks, so only the first ones are checked.
const MAX_PARTS: usize = 16;

/// An error quotes this much of a sort key.
const QUOTED_BYTES: usize = 64;

/// Refuses the delete of a range if one of its typed bounds is evidently a mistake. `ends` returns
/// the first and the last sort key of the partition within a span, or none.
///
/// A program may mix types on purpose. So if the partition also has the type of the bound, or the
/// two bounds differ in type, only an item whose value lies outside the range is refused.
///
/// # Errors
/// A bound has the wrong type, or `ends` fails.
pub fn check_delete(
    range: &SortRange,
    [start, end]: [&Bytes; 2],
    now: Millis,
    ends: &mut dyn FnMut(SortRange) -> Result<Vec<Bytes>, RequestError>,
) -> Result<(), RequestError> {
    for (bound, other, side) in [(start, end, Side::Start), (end, start, Side::End)] {
        for part in BoundPart::all_of(bound) {
            let mut keys = Vec::new();
            for span in part.other_types() {
                keys.extend(ends(span.within(range))?);
            }
            for key in keys {
                let Some(mismatch) = part.misplaced(&key, side, now) else { continue };
                if part.is_inside(&key, side, now) == Some(false)
                    || part.mismatch(other).is_none() && !part.has_own_type(ends)?
                {
                    return Err(refusal(&key, side, mismatch));
                }
            }
        }
    }
    Ok(())
}

fn refusal(key: &[u8], side: Side, Mismatch { found, given }: Mismatch) -> RequestError {
    let key = key[..key.len().min(QUOTED_BYTES)].escape_ascii();
    let (found, given) = (found.name(), given.name());
    let side = if side == Side::Start { "start" } else { "end" };
    let why = format!(
        "nothing was written: the sort key `{key}` has {found} where the {side} of the range has \
         {given}, so the range would delete items whatever their values; give the {side} the type \
         of the sort keys, or give it as bytes to compare only bytes"
    );
    invalid("delete_range", why)
}

/// Which bound of a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// The range includes it.
    Start,
    /// The range excludes it.
    End,
}

/// The type of a sort key, or of one part of a tuple.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyType {
    /// Text that is stored as it is.
    PlainText,
    /// Bytes that are neither text nor a tuple.
    PlainBytes,
    /// An integer or a time.
    Integer,
    /// A float.
    Float,
    /// Text in a tuple.
    Text,
    /// Bytes in a tuple.
    Bytes,
    /// A boolean.
    Bool,
}

impl KeyType {
    const fn of(part: &SortKeyPart) -> Self {
        match part {
            SortKeyPart::Integer(_) | SortKeyPart::Unsigned(_) | SortKeyPart::RoundedTime(_) => {
                Self::Integer
            }
            SortKeyPart::Float(_) => Self::Float,
            SortKeyPart::Text(_) => Self::Text,
            SortKeyPart::Bytes(_) => Self::Bytes,
            SortKeyPart::Bool(_) => Self::Bool,
        }
    }

    /// Its name in messages.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::PlainText => "plain text",
            Self::PlainBytes => "plain bytes",
            Self::Integer => "a time or integer",
            Self::Float => "a float",
            Self::Text => "text in a tuple",
            Self::Bytes => "bytes in a tuple",
            Self::Bool => "a boolean",
        }
    }
}

/// The different types of a sort key and a bound.
#[derive(Clone, Copy, Debug)]
pub struct Mismatch {
    /// That of the sort key.
    pub found: KeyType,
    /// That of the bound.
    pub given: KeyType,
}

/// One part of a bound. It is compared with the sort keys that share the parts before it.
pub struct BoundPart {
    before: Bytes,
    part: SortKeyPart,
    in_tuple: bool,
}

impl BoundPart {
    /// The parts of a bound that is text or a tuple. Bytes that can be both have none.
    fn all_of(bound: &[u8]) -> Vec<Self> {
        match (as_text(bound), SortKey::decode(bound)) {
            (Some(text), None) => Self::of_text(text),
            (None, Some(_)) => Self::of_tuple(bound),
            _ => Vec::new(),
        }
    }

    /// The only part of a plain text, unless that stands for every type.
    #[must_use]
    pub fn of_text(text: &str) -> Vec<Self> {
        // As the last printable character, `~` is the usual bound after all keys.
        if matches!(text, "" | "~") || as_text(text.as_bytes()).is_none() {
            return Vec::new();
        }
        vec![Self { before: Bytes::new(), part: text.into(), in_tuple: false }]
    }

    /// The parts of an encoded tuple, except those that stand for every type.
    #[must_use]
    pub fn of_tuple(encoded: &[u8]) -> Vec<Self> {
        let (mut before, mut all) = (SortKey::new(), Vec::new());
        for part in SortKey::decode(encoded).into_iter().flatten().take(MAX_PARTS) {
            if !is_sentinel(&part) {
                let before = before.clone().into();
                all.push(Self { before, part: part.clone(), in_tuple: true });
            }
            before = before.with(part);
        }
        all
    }

    /// Whether it is the first or only part.
    #[must_use]
    pub fn is_first(&self) -> bool {
        self.before.is_empty()
    }

    /// The sort keys that it is compared with.
    #[must_use]
    pub fn all_types(&self) -> SortRange {
        self.span(0, None)
    }

    /// Where the sort keys of other types lie.
    #[must_use]
    pub fn other_types(&self) -> Vec<SortRange> {
        if self.in_tuple {
            let (first, last) = tags(&self.part);
            return vec![self.span(0, Some(first)), self.span(last + 1, None)];
        }
        let types: [SortKeyPart; 5] =
            [Bytes::new().into(), "".into(), 0.into(), 0.0.into(), true.into()];
        types.iter().map(tags).map(|(first, last)| self.span(first, Some(last + 1))).collect()
    }

    fn has_own_type(
        &self,
        ends: &mut dyn FnMut(SortRange) -> Result<Vec<Bytes>, RequestError>,
    ) -> Result<bool, RequestError> {
        if self.in_tuple {
            let (first, last) = tags(&self.part);
            return Ok(!ends(self.span(first, Some(last + 1)))?.is_empty());
        }
        Ok(ends(self.span(b' ', None))?.iter().any(|key| self.mismatch(key).is_none()))
    }

    /// The sort keys whose byte at this position is at least `from`, and below `to`.
    fn span(&self, from: u8, to: Option<u8>) -> SortRange {
        let key = |tag| Bytes::from([&self.before[..], &[tag]].concat());
        // After a string, 0xff would continue that string.
        SortRange { start: key(from), end: to.or((!self.is_first()).then_some(0xff)).map(key) }
    }

    /// The part of a stored key at this position, unless the key is plain text or bytes.
    fn part_of(&self, key: &[u8]) -> Option<SortKeyPart> {
        let rest = key.strip_prefix(&self.before[..]).filter(|_| as_text(key).is_none())?;
        SortKey::decode(rest)?.into_iter().next()
    }

    /// The two types, if a sort key has another one at this position.
    #[must_use]
    pub fn mismatch(&self, key: &[u8]) -> Option<Mismatch> {
        let (tag, stored) = (key.strip_prefix(&self.before[..])?.first()?, self.part_of(key));
        let (first, last) = tags(&self.part);
        let (differs, given) = match self.in_tuple {
            true => (!(first..=last).contains(tag), KeyType::of(&self.part)),
            false => (stored.is_some(), KeyType::PlainText),
        };
        let found = match &stored {
            Some(part) => KeyType::of(part),
            None if as_text(key).is_some() => KeyType::PlainText,
            None => KeyType::PlainBytes,
        };
        differs.then_some(Mismatch { found, given })
    }

    /// As [`Self::mismatch`] for a sort key in the range, unless it belongs there by its value too,
    /// as 7.5 does above 5.
    #[must_use]
    pub fn misplaced(&self, key: &[u8], side: Side, now: Millis) -> Option<Mismatch> {
        // Text is not stored in the order of its value, so the ends of a span prove nothing.
        let belongs = as_text(key).is_none() && self.is_inside(key, side, now) == Some(true);
        self.mismatch(key).filter(|_| !belongs)
    }

    /// Whether the value of a sort key is inside the range, if both are numbers or times.
    fn is_inside(&self, key: &[u8], side: Side, now: Millis) -> Option<bool> {
        let stored = self.part_of(key).or_else(|| as_text(key).map(Into::into))?;
        let order =
            value(&stored, &self.part, now)?.partial_cmp(&value(&self.part, &stored, now)?)?;
        Some((order == Ordering::Less) == (side == Side::End))
    }
}

/// The number that a part stands for when it is compared with another.
fn value(part: &SortKeyPart, other: &SortKeyPart, now: Millis) -> Option<f64> {
    let is_time = matches!(other, SortKeyPart::Integer(EARLIEST_TIME..));
    match part {
        SortKeyPart::Integer(number) | SortKeyPart::RoundedTime(number) => Some(*number as f64),
        SortKeyPart::Unsigned(number) => Some(*number as f64),
        SortKeyPart::Float(number) => Some(*number),
        SortKeyPart::Text(text) if is_time && text == "now" => Some(now.0 as f64),
        SortKeyPart::Text(text) => text.parse().ok().or_else(|| {
            let time = text.parse::<prost_types::Timestamp>().ok().filter(|_| is_time)?;
            Some(time.seconds.checked_mul(1_000)?.checked_add((time.nanos / 1_000_000).into())?
                as f64)
        }),
        SortKeyPart::Bytes(_) | SortKeyPart::Bool(_) => None,
    }
}

fn as_text(key: &[u8]) -> Option<&str> {
    let is_printable = |it: char| !it.is_control() || it == '\n' || it == '\t';
    str::from_utf8(key).ok().filter(|text| text.chars().all(is_printable))
}

/// The lowest and highest values are written to cover every type, as in the end `("ann", true)`.
fn is_sentinel(part: &SortKeyPart) -> bool {
    match part {
        SortKeyPart::Bytes(bytes) => bytes.is_empty(),
        SortKeyPart::Text(text) => text.is_empty(),
        SortKeyPart::Float(number) => number.is_infinite(),
        _ => matches!(part, SortKeyPart::Bool(_)),
    }
}

/// The lowest and the highest first byte of this part's type.
fn tags(part: &SortKeyPart) -> (u8, u8) {
    let tag = |part: SortKeyPart| Bytes::from(SortKey::of(part))[0];
    match part {
        SortKeyPart::Integer(_) | SortKeyPart::Unsigned(_) => {
            (tag(i64::MIN.into()), tag(u64::MAX.into()))
        }
        SortKeyPart::Bool(_) => (tag(false.into()), tag(true.into())),
        _ => (tag(part.clone()), tag(part.clone())),
    }
}
