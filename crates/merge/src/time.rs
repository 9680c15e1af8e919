//! The spellings of a time that rules, imports and the CLI read.

use chrono::{DateTime, FixedOffset};

/// A time with its zone, or the start of a date in UTC.
#[must_use]
pub fn read_time(text: &str) -> Option<DateTime<FixedOffset>> {
    // Most texts are no time, and should cost no allocation.
    text.trim_start().starts_with(|first| matches!(first, '0'..='9' | '+' | '-')).then_some(())?;
    // Unlike RFC 3339, this also takes the `+0000` of cqlsh.
    let time = text.parse::<DateTime<FixedOffset>>();
    // A date needs all its digits, because `01-02-03` is ambiguous.
    time.or_else(|_| DateTime::parse_from_rfc3339(&format!("{text}T00:00:00Z"))).ok()
}
