//! The changes that are tried on a part. None changes its type, except to `null`.
//!
//! Neighbours in a list are merged with each other, so values that a function may confuse are
//! adjacent.

use std::collections::BTreeMap;

use super::document::Change;
use crate::json::{Json, Number};

/// The limits of the usual integer types, and of the integers that a float holds exactly.
const INTEGERS: [&str; 13] = [
    "9223372036854775807",
    "-9223372036854775808",
    "0",
    "4294967296",
    "-1",
    "4294967295",
    "18446744073709551615",
    "2147483647",
    "2147483648",
    "9007199254740991",
    "9007199254740992",
    "9007199254740993",
    "256",
];

const FLOATS: [&str; 7] = ["0.0", "-0.0", "0.1", "0.10000000001", "1e308", "-1e308", "5e-324"];

const TEXTS: [&str; 11] = [
    "Fix Zürich",
    // The same text with a combining character.
    "Fix Zu\u{308}rich",
    "",
    " ",
    // These share their first UTF-16 code unit.
    "😀",
    "😁",
    "日本語",
    "10",
    "010",
    "a,b:c|d/e",
    "a\"b\\c\nd",
];

/// Every JavaScript object inherits the last one.
const NAMES: [&str; 4] = ["Zürich", "", "10", "constructor"];

/// The number of two-byte characters in a long text.
const LONG: usize = 150;

/// The most fields of one object that are removed.
const MAX_REMOVALS: usize = 64;

/// The changes to a part. `strings` are those of the function.
pub(super) fn of(part: &Json, strings: &[String]) -> Vec<Change> {
    match part {
        Json::Null => Vec::new(),
        Json::Bool(value) => vec![Change::Set(Json::Bool(!value))],
        Json::Number(Number(text)) => {
            let floats: &[&str] = if text.contains(['.', 'e', 'E']) { &FLOATS } else { &[] };
            floats.iter().chain(&INTEGERS).map(|text| Change::Set(number(text))).collect()
        }
        Json::Text(text) => {
            texts(text, strings).into_iter().map(Json::Text).map(Change::Set).collect()
        }
        Json::Array(_) => vec![Change::Set(Json::Array(Vec::new())), Change::Repeat],
        Json::Object(fields) => {
            let mut all = vec![Change::Set(Json::Object(BTreeMap::new()))];
            all.extend(fields.keys().take(MAX_REMOVALS).cloned().map(Change::Remove));
            // Go writes an empty list or map as `null`.
            let nested =
                fields.iter().filter(|it| matches!(it.1, Json::Array(_) | Json::Object(_)));
            let nested = nested.take(MAX_REMOVALS);
            all.extend(nested.map(|(name, _)| Change::Insert(name.clone(), Json::Null)));
            all.extend(NAMES.map(str::to_owned).map(Change::CopyAs));
            all.extend(fields.keys().next().map(|name| Change::CopyAs(name.to_uppercase())));
            all
        }
    }
}

fn texts(old: &str, strings: &[String]) -> Vec<String> {
    let mut all = Vec::from(TEXTS.map(str::to_owned));
    all.extend([old.to_uppercase(), old.to_lowercase(), format!("{old} "), format!("{old}é")]);
    // Every byte offset falls inside a character of one of these.
    let long = "é".repeat(LONG);
    all.extend([format!("a{long}"), format!("{long}a"), format!("{long}b")]);
    // Other spellings of a time in UTC.
    if let Some(time) = old.strip_suffix('Z').filter(|it| it.contains(':')) {
        all.extend([format!("{time}+00:00"), format!("{time}.000Z")]);
    }
    if old.parse::<i128>().is_ok() {
        all.extend(INTEGERS.map(str::to_owned));
    }
    all.extend_from_slice(strings);
    all
}

/// The values to try for a field of this object that no sample has.
pub(super) fn of_unknown_field(fields: &BTreeMap<String, Json>) -> Vec<Json> {
    // A function that expects a number may convert this string to one.
    let mut all = vec![Json::Bool(true), number("1"), Json::Text("1".to_owned())];
    // An object whose values have one type may be a map, in which another type is invalid.
    if let Some(first) = fields.values().next().map(Json::kind)
        && fields.values().all(|value| value.kind() == first)
    {
        all.retain(|value| value.kind() == first);
    }
    all
}

/// An ordinary other value for a scalar.
pub(super) fn other(part: &Json) -> Option<Change> {
    let other = match part {
        Json::Bool(value) => Json::Bool(!value),
        Json::Number(Number(text)) => {
            number(&text.parse::<i64>().map_or(1, |it| it.saturating_add(1)).to_string())
        }
        Json::Text(text) => Json::Text(format!("{text}b")),
        Json::Null | Json::Array(_) | Json::Object(_) => return None,
    };
    Some(Change::Set(other))
}

fn number(text: &str) -> Json {
    Json::Number(Number(text.to_owned()))
}
