//! JSON values with one spelling and one order, and with numbers as they were written.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use bytes::Bytes;
use serde_json::value::RawValue;

use crate::MergeFault;
use crate::number::Decimal;

/// Arrays and objects inside each other. Each level is scanned once for those above it.
const MAX_DEPTH: usize = 32;

/// A JSON value. The derived order is total: by kind in the order below, then by value.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Json {
    Null,
    Bool(bool),
    Number(Number),
    Text(String),
    Array(Vec<Self>),
    Object(BTreeMap<String, Self>),
}

/// The text of a number. Ordered by value, then by text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Number(pub(crate) String);

impl Ord for Number {
    fn cmp(&self, other: &Self) -> Ordering {
        match (Decimal::read(&self.0), Decimal::read(&other.0)) {
            (Some(mine), Some(theirs)) => mine.compare(&theirs),
            // No JSON number gets here.
            _ => Ordering::Equal,
        }
        .then_with(|| self.0.cmp(&other.0))
    }
}

impl PartialOrd for Number {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Json {
    /// Reads a document. Of a field that is there twice the last one counts.
    pub(crate) fn read(bytes: &[u8]) -> Result<Self, MergeFault> {
        let document = serde_json::from_slice::<&RawValue>(bytes).and_then(|raw| of(raw, 0));
        document.map_err(|why| MergeFault::NotUnderstood(format!("invalid JSON: {why}")))
    }

    /// The document without spaces, fields in order.
    pub(crate) fn to_bytes(&self) -> Bytes {
        let mut text = String::new();
        self.write(&mut text);
        text.into()
    }

    fn write(&self, out: &mut String) {
        match self {
            Self::Null => out.push_str("null"),
            Self::Bool(value) => out.push_str(if *value { "true" } else { "false" }),
            Self::Number(Number(text)) => out.push_str(text),
            Self::Text(text) => write_text(text, out),
            Self::Array(items) => {
                for (at, item) in items.iter().enumerate() {
                    out.push(if at == 0 { '[' } else { ',' });
                    item.write(out);
                }
                out.push_str(if items.is_empty() { "[]" } else { "]" });
            }
            Self::Object(fields) => {
                for (at, (name, value)) in fields.iter().enumerate() {
                    out.push(if at == 0 { '{' } else { ',' });
                    write_text(name, out);
                    out.push(':');
                    value.write(out);
                }
                out.push_str(if fields.is_empty() { "{}" } else { "}" });
            }
        }
    }
}

fn write_text(text: &str, out: &mut String) {
    // A `String` always has a JSON spelling.
    out.push_str(&serde_json::Value::from(text).to_string());
}

/// Goes level by level, because numbers keep their text only as raw values.
fn of(raw: &RawValue, depth: usize) -> Result<Json, serde_json::Error> {
    if depth > MAX_DEPTH {
        return Err(serde::de::Error::custom(format_args!(
            "nested more than {MAX_DEPTH} levels deep"
        )));
    }
    let text = raw.get();
    Ok(match text.as_bytes().first() {
        Some(b'{') => {
            let fields: BTreeMap<String, &RawValue> = serde_json::from_str(text)?;
            let fields = fields.into_iter().map(|(name, raw)| Ok((name, of(raw, depth + 1)?)));
            Json::Object(fields.collect::<Result<_, serde_json::Error>>()?)
        }
        Some(b'[') => {
            let items: Vec<&RawValue> = serde_json::from_str(text)?;
            Json::Array(items.into_iter().map(|raw| of(raw, depth + 1)).collect::<Result<_, _>>()?)
        }
        Some(b'"') => Json::Text(serde_json::from_str(text)?),
        Some(b't' | b'f') => Json::Bool(text == "true"),
        Some(b'n') | None => Json::Null,
        Some(_) => Json::Number(Number(text.to_owned())),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn has_one_spelling_and_keeps_every_digit() {
        let read = Json::read(
            br#" { "b" : [ ], "a" : {"x":"\u00e9\n"}, "n":12345678901234567890123.4500 } "#,
        );
        let text = r#"{"a":{"x":"é\n"},"b":[],"n":12345678901234567890123.4500}"#;
        assert_eq!(read.unwrap().to_bytes(), text);
        for text in ["null", "true", "false", "[1,[2,{}]]", r#""""#, "-0.0"] {
            assert_eq!(Json::read(text.as_bytes()).unwrap().to_bytes(), text);
        }
    }

    #[test]
    fn refuses_what_is_no_json_and_what_is_too_deep() {
        for text in ["", "{", "nul", "01", r#"{"a":1,}"#, "[1] 2", r#""\ud800""#, "\u{1}"] {
            assert!(Json::read(text.as_bytes()).is_err(), "{text}");
        }
        assert!(Json::read(b"\xff").is_err());
        let nested = |levels| format!("{}{}", "[".repeat(levels), "]".repeat(levels));
        assert!(Json::read(nested(MAX_DEPTH + 1).as_bytes()).is_ok());
        assert!(Json::read(nested(MAX_DEPTH + 2).as_bytes()).is_err());
        assert!(Json::read(nested(100_000).as_bytes()).is_err());
    }
}
