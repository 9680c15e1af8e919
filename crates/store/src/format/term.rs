//! Finds a field in a JSON value, and encodes it so that bytes sort as the values do.

use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, IgnoredAny, MapAccess, Visitor};
use serde_json::value::RawValue;

use super::key::{StoredKey, concat};

/// The first byte of a term. Stored: do not renumber.
pub(super) const BOOLEAN: u8 = 1;
const NUMBER: u8 = 2;
pub(super) const STRING: u8 = 3;

/// The second byte of a number.
const NEGATIVE: u8 = 1;
const ZERO: u8 = 2;
const POSITIVE: u8 = 3;

/// A string, number or boolean in the order of an index.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct IndexTerm(pub(super) StoredKey);

/// A value is not a JSON text.
pub(crate) struct NotJson;

impl IndexTerm {
    /// Parses JSON text. Returns `None` unless it is a string, number or boolean.
    #[must_use]
    pub fn parse(json: &str) -> Option<Self> {
        Self::of_valid(serde_json::from_str::<&RawValue>(json).ok()?.get())
    }

    /// The term at a dotted path in a value, if there is one.
    pub(crate) fn of_field(value: &[u8], field: &str) -> Result<Option<Self>, NotJson> {
        let mut json = std::str::from_utf8(value).or(Err(NotJson))?.trim_ascii_start();
        for name in field.split('.') {
            if !json.starts_with('{') {
                return serde_json::from_str(json).map(|IgnoredAny| None).or(Err(NotJson));
            }
            let mut parser = serde_json::Deserializer::from_str(json);
            let member = parser.deserialize_map(Member(name)).or(Err(NotJson))?;
            parser.end().or(Err(NotJson))?;
            let Some(member) = member else { return Ok(None) };
            json = member.get();
        }
        Ok(Self::of_valid(json))
    }

    fn of_valid(json: &str) -> Option<Self> {
        Some(Self(match json.as_bytes() {
            [b'"', text @ .., b'"'] if !text.contains(&b'\\') => concat([&[STRING], text]),
            [b'"', ..] => {
                concat([&[STRING], serde_json::from_str::<String>(json).ok()?.as_bytes()])
            }
            b"false" => concat([&[BOOLEAN, 0]]),
            b"true" => concat([&[BOOLEAN, 1]]),
            [b'-' | b'0'..=b'9', ..] => number(json)?,
            _ => return None,
        }))
    }

    pub(super) fn kind(&self) -> u8 {
        self.0[0]
    }
}

/// Encodes the decimal digits themselves, because a double would confuse 64-bit IDs.
fn number(json: &str) -> Option<StoredKey> {
    let unsigned = json.trim_start_matches('-');
    let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let digits = concat([whole.as_bytes(), fraction.as_bytes()]);
    let Some(first) = digits.iter().position(|digit| *digit != b'0') else {
        return Some(concat([&[NUMBER, ZERO]]));
    };
    let last = digits.iter().rposition(|digit| *digit != b'0')?;
    let shift = i32::try_from(whole.len()).ok()? - i32::try_from(first).ok()?;
    let exponent = exponent.parse::<i32>().ok()?.checked_add(shift)? ^ i32::MIN;
    let mut term = concat([&[NUMBER, POSITIVE], &exponent.to_be_bytes(), &digits[first..=last]]);
    if json.starts_with('-') {
        term[1] = NEGATIVE;
        term[2..].iter_mut().for_each(|byte| *byte = !*byte);
        // Without it, -1 would sort before -1.5.
        term.push(u8::MAX);
    }
    Some(term)
}

/// Finds the last member of this name in an object, without allocating.
struct Member<'a>(&'a str);

impl<'de> Visitor<'de> for Member<'_> {
    type Value = Option<&'de RawValue>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut found = None;
        while let Some(is_wanted) = map.next_key_seed(IsName(self.0))? {
            if is_wanted {
                found = Some(map.next_value()?);
            } else {
                map.next_value::<IgnoredAny>()?;
            }
        }
        Ok(found)
    }
}

/// Compares a member's name with this one.
struct IsName<'a>(&'a str);

impl<'de> DeserializeSeed<'de> for IsName<'_> {
    type Value = bool;

    fn deserialize<D: Deserializer<'de>>(self, name: D) -> Result<bool, D::Error> {
        name.deserialize_bytes(self)
    }
}

impl Visitor<'_> for IsName<'_> {
    type Value = bool;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a name")
    }

    fn visit_bytes<E>(self, name: &[u8]) -> Result<bool, E> {
        Ok(name == self.0.as_bytes())
    }
}
