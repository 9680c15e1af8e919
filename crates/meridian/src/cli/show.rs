//! Bytes, values, stamps and contexts as people and programs read them.

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use bytes::Bytes;
use chrono::{DateTime, SecondsFormat};
use meridian_service::ReadValue;
use meridian_types::Millis;
use serde_json::{Map, Value, json};

use super::output::Failure;

/// Bytes for people: text as it is, anything else escaped.
pub(crate) fn text(bytes: &[u8]) -> String {
    match std::str::from_utf8(bytes) {
        Ok(text) if !text.chars().any(|c| c.is_control() && c != '\n' && c != '\t') => {
            text.to_owned()
        }
        _ => bytes.escape_ascii().to_string(),
    }
}

/// Bytes for programs: `{name: "text"}`, or `{name_base64: "..."}` where they are no text.
pub(crate) fn put_bytes(object: &mut Map<String, Value>, name: &str, bytes: &[u8]) {
    match std::str::from_utf8(bytes) {
        Ok(text) => object.insert(name.to_owned(), Value::from(text)),
        Err(_) => object.insert(format!("{name}_base64"), Value::from(STANDARD.encode(bytes))),
    };
}

/// Values for programs.
pub(crate) fn values(values: &[ReadValue]) -> Vec<Value> {
    let one = |read: &ReadValue| {
        let mut object = Map::new();
        put_bytes(&mut object, "value", &read.value);
        object.insert("stamp".to_owned(), Value::from(read.stamp.to_string()));
        object.insert("version".to_owned(), Value::from(read.version().to_string()));
        object.insert("written".to_owned(), Value::from(time(read.stamp.millis())));
        object.insert("expires".to_owned(), json!(read.expires.map(time)));
        Value::from(object)
    };
    values.iter().map(one).collect()
}

/// When a value was written, and when it goes, for people.
pub(crate) fn when(read: &ReadValue) -> String {
    let written = time(read.stamp.millis());
    match read.expires {
        Some(expires) => format!("written {written}, expires {}", time(expires)),
        None => format!("written {written}"),
    }
}

/// A context as commands print and take it.
pub(crate) fn context(sealed: &Bytes) -> String {
    URL_SAFE_NO_PAD.encode(sealed)
}

/// A context as it was printed. A script that failed to get one must not write without it.
pub(crate) fn parse_context(text: &str) -> Result<Bytes, Failure> {
    let invalid = |why: &dyn std::fmt::Display| {
        Failure::No(format!("invalid context ({why}); pass the one printed by `meridian get`"))
    };
    if text.is_empty() || text == "null" {
        return Err(invalid(&"it is empty or `null`"));
    }
    let bytes = URL_SAFE_NO_PAD.decode(text.trim_end_matches('='));
    bytes.map(Bytes::from).map_err(|error| invalid(&error))
}

/// `2026-11-22T21:00:00.123Z`, or the number for a time beyond the calendar's last year.
pub(crate) fn time(millis: Millis) -> String {
    match i64::try_from(millis.0).ok().and_then(DateTime::from_timestamp_millis) {
        Some(time) => time.to_rfc3339_opts(SecondsFormat::Millis, true),
        None => format!("{} ms after 1970", millis.0),
    }
}

/// A number with a noun whose plural ends in s.
pub(crate) fn count(number: impl std::fmt::Display, noun: &str) -> String {
    let number = number.to_string();
    format!("{number} {noun}{}", if number == "1" { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_utc() {
        // As `date -u -d @N` says.
        for (seconds, expected) in [
            (0, "1970-01-01T00:00:00.000Z"),
            (951_782_400, "2000-02-29T00:00:00.000Z"),
            (1_795_381_265, "2026-11-22T21:01:05.000Z"),
            (4_107_542_399, "2100-02-28T23:59:59.000Z"),
        ] {
            assert_eq!(time(Millis(seconds * 1_000)), expected);
        }
        assert_eq!(time(Millis(u64::MAX)), "18446744073709551615 ms after 1970");
    }

    #[test]
    fn bytes_that_are_no_text_survive_both_ways() {
        assert_eq!(text("grüezi".as_bytes()), "grüezi");
        assert_eq!(text(b"\xff\x00a"), "\\xff\\x00a");
        let mut object = Map::new();
        put_bytes(&mut object, "value", b"\xff");
        put_bytes(&mut object, "key", b"k");
        assert_eq!(Value::from(object), json!({ "value_base64": "/w==", "key": "k" }));
    }

    #[test]
    fn contexts_read_back_as_they_were_printed() {
        let sealed = Bytes::from_static(b"\x00\xfe\xff sealed");
        assert_eq!(parse_context(&context(&sealed)).unwrap(), sealed);
        for invalid in ["", "null", "no context!"] {
            assert!(parse_context(invalid).is_err(), "{invalid}");
        }
    }
}
