//! Versions of values, and the conditions on them that a write can carry.

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use meridian_types::{Hlc, murmur3};

use crate::{Condition, ReadValue, RequestError};

/// Identifies one write of a value. Its text is the `ETag` of the REST API, without the quotes.
///
/// A timestamp alone would not do: two nodes can issue the same one, and a merged value or a
/// counter changes under its timestamp when an older write arrives.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ValueVersion(u128);

impl ValueVersion {
    /// The version of `value` if it was written with this timestamp.
    #[must_use]
    pub fn new(stamp: Hlc, value: &[u8]) -> Self {
        Self(u128::from(stamp.0) << 64 | murmur3::x64_128(value) >> 64)
    }

    /// One version for all these siblings. That of a single value is its own.
    #[must_use]
    pub fn of_all(siblings: &[ReadValue]) -> Self {
        Self(siblings.iter().fold(0, |sum, value| sum.wrapping_add(value.version().0)))
    }
}

impl ReadValue {
    /// The version of this value, for a [`Precondition`].
    #[must_use]
    pub fn version(&self) -> ValueVersion {
        ValueVersion::new(self.stamp, &self.value)
    }

    /// The value of siblings that are all equal; `None` if there are none, or they differ.
    #[must_use]
    pub fn common(siblings: &[Self]) -> Option<Self> {
        let (first, others) = siblings.split_first()?;
        let mut common = first.clone();
        for other in others {
            (other.value == common.value).then(|| common.absorb(other))?;
        }
        Some(common)
    }

    /// Takes the later timestamp and the later deadline of an equal value.
    pub fn absorb(&mut self, equal: &Self) {
        self.stamp = self.stamp.max(equal.stamp);
        self.expires = meridian_crdt::later_deadline(self.expires, equal.expires);
    }
}

impl fmt::Display for ValueVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl FromStr for ValueVersion {
    type Err = RequestError;

    fn from_str(text: &str) -> Result<Self, RequestError> {
        let version = u128::from_str_radix(text, 16).ok().map(Self);
        version.filter(|version| version.to_string() == text).ok_or_else(|| {
            let why = "a version is 32 lowercase hexadecimal digits".to_owned();
            RequestError::InvalidArgument { what: "version", why }
        })
    }
}

/// The versions that a condition names.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Versions {
    /// Every version: `*` in HTTP.
    Any,
    /// These versions.
    Listed(Vec<ValueVersion>),
}

impl Versions {
    /// Whether the value has one of these versions.
    #[must_use]
    pub fn contains(&self, value: &ReadValue) -> bool {
        match self {
            Self::Any => true,
            Self::Listed(versions) => versions.contains(&value.version()),
        }
    }

    /// Whether it has the version of each sibling, or [that of them all](ValueVersion::of_all).
    #[must_use]
    pub fn covers(&self, siblings: &[ReadValue]) -> bool {
        let has = |version| matches!(self, Self::Listed(listed) if listed.contains(&version));
        siblings.iter().all(|it| self.contains(it)) || has(ValueVersion::of_all(siblings))
    }
}

/// A condition on the current values of a key, as in RFC 9110. The default always holds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Precondition {
    /// The key has a value, and each of its siblings has one of these versions.
    pub if_match: Option<Versions>,
    /// No value of the key has one of these versions.
    pub if_none_match: Option<Versions>,
}

impl Precondition {
    /// Requires both conditions, where they are given.
    #[must_use]
    pub const fn new(if_match: Option<Versions>, if_none_match: Option<Versions>) -> Self {
        Self { if_match, if_none_match }
    }

    /// Requires that the key has a value, and only values with these versions.
    #[must_use]
    pub fn matching(versions: impl IntoIterator<Item = ValueVersion>) -> Self {
        Self::new(Some(Versions::Listed(versions.into_iter().collect())), None)
    }

    /// Whether the condition holds for a key with these values.
    #[must_use]
    pub fn holds(&self, values: &[ReadValue]) -> bool {
        let any = |versions: &Versions| values.iter().any(|value| versions.contains(value));
        self.if_match.as_ref().is_none_or(|versions| !values.is_empty() && versions.covers(values))
            && !self.if_none_match.as_ref().is_some_and(any)
    }

    /// As [`Self::holds`], for siblings that readers may see merged. `None` if that depends on the
    /// merged value, which has the latest of their timestamps.
    #[must_use]
    pub fn holds_unmerged(&self, siblings: &[ReadValue]) -> Option<bool> {
        let holds = self.holds(siblings);
        let Some(stamp) = siblings.iter().map(|it| it.stamp).max().filter(|_| siblings.len() > 1)
        else {
            return Some(holds);
        };
        let names_stamp = [&self.if_match, &self.if_none_match].into_iter().flatten().any(|it| {
            matches!(it, Versions::Listed(all) if all.iter().any(|it| it.0 >> 64 == stamp.0.into()))
        });
        let merged = ReadValue { value: Bytes::new(), stamp, expires: None };
        (!names_stamp && holds == self.holds(&[merged])).then_some(holds)
    }

    /// Whether a write under it has seen all values of its key, and so replaces them.
    #[must_use]
    pub const fn names_all_values(&self) -> bool {
        matches!(self.if_match, Some(Versions::Listed(_)))
    }

    /// The equivalent [`Condition`], if there is one.
    #[must_use]
    pub const fn as_condition(&self) -> Option<Condition> {
        match (&self.if_match, &self.if_none_match) {
            (Some(Versions::Any), None) => Some(Condition::Present),
            (None, Some(Versions::Any)) => Some(Condition::Absent),
            _ => None,
        }
    }
}

impl Condition {
    /// Whether the condition holds for a key that has a value, or has none.
    #[must_use]
    pub const fn holds(self, exists: bool) -> bool {
        matches!(self, Self::Present) == exists
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(stamp: u64, text: &'static str) -> ReadValue {
        ReadValue { value: Bytes::from_static(text.as_bytes()), stamp: Hlc(stamp), expires: None }
    }

    #[test]
    fn a_version_changes_with_the_timestamp_and_with_the_value() {
        let version = value(1, "a").version();
        assert_ne!(version, value(2, "a").version());
        assert_ne!(version, value(1, "b").version());
        assert_eq!(version.to_string().parse(), Ok(version));
        for text in ["", "1", &format!("+{}", "0".repeat(31)), &"A".repeat(32)] {
            assert!(text.parse::<ValueVersion>().is_err(), "{text}");
        }
    }

    #[test]
    fn siblings_are_merged_only_for_a_version_that_may_be_current() {
        let siblings = [value(1, "a"), value(2, "b")];
        let holds = |version| Precondition::matching([version]).holds_unmerged(&siblings);
        assert_eq!(holds(siblings[0].version()), Some(false));
        assert_eq!(holds(value(2, "ab").version()), None);
        // Readers get the siblings if their merge fails.
        assert_eq!(holds(ValueVersion::of_all(&siblings)), None);
    }

    #[test]
    fn if_match_must_name_every_sibling() {
        let siblings = [value(1, "a"), value(2, "b")];
        let [a, b] = [0, 1].map(|at| siblings[at].version());
        assert!(Precondition::matching([a, b]).holds(&siblings));
        assert!(Precondition::matching([a, b]).holds(&siblings[1..]));
        assert!(!Precondition::matching([b]).holds(&siblings));
        assert!(!Precondition::matching([a, b]).holds(&[]));
        let not_a = Precondition::new(None, Some(Versions::Listed(vec![a])));
        assert!(!not_a.holds(&siblings) && not_a.holds(&siblings[1..]) && not_a.holds(&[]));
    }
}
