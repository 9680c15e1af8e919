//! The spellings of a time that rules, imports and the CLI read.

use chrono::{DateTime, FixedOffset, NaiveDateTime};

/// A time with its zone, or the start of a date in UTC.
#[must_use]
pub fn read_time(text: &str) -> Option<DateTime<FixedOffset>> {
    if !starts_like_a_number(text) {
        // HTTP and e-mail begin with the day of the week.
        return DateTime::parse_from_rfc2822(text).ok();
    }
    // Unlike RFC 3339, this also takes the `+0000` of cqlsh.
    let time = text.parse::<DateTime<FixedOffset>>();
    let time = time.or_else(|_| DateTime::parse_from_str(text, "%FT%R%#z"));
    // A date needs all its digits, because `01-02-03` is ambiguous.
    time.or_else(|_| DateTime::parse_from_rfc3339(&format!("{text}T00:00:00Z"))).ok()
}

/// A time without a zone, with a `T` or a space after its date.
pub(crate) fn read_local_time(text: &str) -> Option<NaiveDateTime> {
    (text.as_bytes().get(4) == Some(&b'-')).then_some(())?;
    let formats = ["%FT%T%.f", "%F %T%.f", "%FT%R", "%F %R"];
    formats.into_iter().find_map(|format| NaiveDateTime::parse_from_str(text, format).ok())
}

/// Most texts are no time, and should cost no allocation.
fn starts_like_a_number(text: &str) -> bool {
    text.trim_start().starts_with(|first| matches!(first, '0'..='9' | '+' | '-'))
}
