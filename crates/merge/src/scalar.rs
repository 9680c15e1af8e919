//! What a scalar means when it is compared: a number, a time or other text.

use std::cmp::Ordering;

use chrono::{DateTime, FixedOffset, NaiveDateTime};

use crate::json::{Json, Number};
use crate::number::Decimal;
use crate::time::{read_local_time, read_time};

/// The meaning of a value. Different kinds have the order of these variants.
#[derive(Clone, Copy)]
pub(crate) enum Scalar<'a> {
    Null,
    Bool,
    Number(Decimal<'a>),
    Time(DateTime<FixedOffset>),
    /// A time without a zone.
    LocalTime(NaiveDateTime),
    /// Other text, or no scalar at all.
    Other,
}

impl<'a> Scalar<'a> {
    pub(crate) fn of(value: &'a Json) -> Self {
        match value {
            Json::Null => Self::Null,
            Json::Bool(_) => Self::Bool,
            Json::Number(Number(text)) | Json::Text(text) => Self::of_text(text),
            Json::Array(_) | Json::Object(_) => Self::Other,
        }
    }

    /// Reads a whole stored value, which may be plain text or a JSON string.
    pub(crate) fn of_bytes(value: &'a [u8]) -> Self {
        let value = value.trim_ascii();
        let unquoted = value.strip_circumfix(b"\"", b"\"").unwrap_or(value);
        str::from_utf8(unquoted).map_or(Self::Other, Self::of_text)
    }

    fn of_text(text: &'a str) -> Self {
        let text = text.trim_ascii();
        let time = || read_time(text).map(Self::Time);
        let local_time = || read_local_time(text).map(Self::LocalTime);
        Decimal::read(text)
            .map(Self::Number)
            .or_else(time)
            .or_else(local_time)
            .unwrap_or(Self::Other)
    }

    /// Compares numbers by value and times by instant. Other values of one kind are equal here, and
    /// the caller orders them by their spelling.
    pub(crate) fn compare(self, other: Self) -> Ordering {
        match (self, other) {
            (Self::Number(mine), Self::Number(theirs)) => mine.compare(&theirs),
            (Self::Time(mine), Self::Time(theirs)) => mine.cmp(&theirs),
            (Self::LocalTime(mine), Self::LocalTime(theirs)) => mine.cmp(&theirs),
            _ => self.rank().cmp(&other.rank()),
        }
    }

    /// Refuses two kinds, whose order is arbitrary. `null` is below every kind.
    pub(crate) fn check_kinds(
        self,
        other: Self,
        what: impl FnOnce() -> String,
    ) -> Result<(), String> {
        if self.rank() == other.rank() || matches!(self, Self::Null) || matches!(other, Self::Null)
        {
            return Ok(());
        }
        let mut kinds = [self.kind(), other.kind()];
        kinds.sort_unstable();
        let ([one, other], what) = (kinds, what());
        Err(format!("{what} is {one} in one sibling and {other} in another"))
    }

    const fn rank(self) -> u8 {
        match self {
            Self::Null => 0,
            Self::Bool => 1,
            Self::Number(_) => 2,
            Self::Time(_) => 3,
            Self::LocalTime(_) => 4,
            Self::Other => 5,
        }
    }

    const fn kind(self) -> &'static str {
        match self {
            Self::Null => "null",
            Self::Bool => "a boolean",
            Self::Number(_) => "a number",
            Self::Time(_) => "a time",
            Self::LocalTime(_) => "a time without a zone",
            Self::Other => "other text",
        }
    }
}
