//! The order of scalars for `max`, `min` and `latest by`.

use std::cmp::Ordering;

use chrono::{DateTime, FixedOffset};

use crate::json::{Json, Number};
use crate::number::Decimal;

/// Booleans, then numbers by value, then RFC 3339 times by instant, then other strings by bytes.
/// A string that holds a number counts as that number. `Equal` means equal values, which may be
/// spelled differently.
pub(super) fn by_value(a: &Json, b: &Json) -> Ordering {
    match (Key::of(a), Key::of(b)) {
        (Key::Number(a), Key::Number(b)) => a.compare(&b),
        (Key::Time(a), Key::Time(b)) => a.cmp(&b),
        (mine, theirs) => mine.rank().cmp(&theirs.rank()).then_with(|| a.cmp(b)),
    }
}

/// As [`by_value`], with ties broken by spelling.
pub(super) fn total(a: &Json, b: &Json) -> Ordering {
    by_value(a, b).then_with(|| a.cmp(b))
}

enum Key<'a> {
    NullOrBool,
    Number(Decimal<'a>),
    Time(DateTime<FixedOffset>),
    Text,
}

impl<'a> Key<'a> {
    fn of(value: &'a Json) -> Self {
        let (Json::Number(Number(text)) | Json::Text(text)) = value else {
            return Self::NullOrBool;
        };
        let time = || DateTime::parse_from_rfc3339(text).map_or(Self::Text, Self::Time);
        Decimal::read(text).map_or_else(time, Self::Number)
    }

    fn rank(&self) -> u8 {
        match self {
            Self::NullOrBool => 0,
            Self::Number(_) => 1,
            Self::Time(_) => 2,
            Self::Text => 3,
        }
    }
}
