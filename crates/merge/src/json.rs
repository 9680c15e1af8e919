//! JSON values with one spelling and one order, and with numbers as they were written.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use serde::Deserializer as _;
use serde::de::{Error as _, MapAccess, Visitor};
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
        Self::parse(bytes, Duplicates::KeepLast).map_err(invalid)
    }

    /// As [`Self::read`], but rejects a repeated field instead of dropping one of its values.
    pub(crate) fn read_strict(bytes: &[u8]) -> Result<Self, MergeFault> {
        Self::parse(bytes, Duplicates::Reject).map_err(invalid)
    }

    pub(crate) fn parse(bytes: &[u8], duplicates: Duplicates) -> Result<Self, serde_json::Error> {
        of(serde_json::from_slice(bytes)?, 0, duplicates)
    }

    /// The kind of the value, for messages.
    pub(crate) fn kind(&self) -> &'static str {
        match self {
            Self::Null => "null",
            Self::Bool(_) => "a boolean",
            Self::Number(_) => "a number",
            Self::Text(_) => "a string",
            Self::Array(_) => "an array",
            Self::Object(_) => "an object",
        }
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

fn invalid(why: serde_json::Error) -> MergeFault {
    MergeFault::NotUnderstood(format!("invalid JSON: {why}"))
}

/// What the parser does with a field that an object has twice.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Duplicates {
    KeepLast,
    Reject,
}

/// Collects the unparsed fields of an object.
impl<'de> Visitor<'de> for Duplicates {
    type Value = BTreeMap<String, &'de RawValue>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut fields = BTreeMap::new();
        while let Some((name, value)) = map.next_entry::<String, _>()? {
            if self == Self::Reject && fields.contains_key(&name) {
                let name: String = name.chars().take(64).collect();
                return Err(A::Error::custom(format_args!("the field {name:?} appears twice")));
            }
            fields.insert(name, value);
        }
        Ok(fields)
    }
}

/// Goes level by level, because numbers keep their text only as raw values.
fn of(raw: &RawValue, depth: usize, duplicates: Duplicates) -> Result<Json, serde_json::Error> {
    if depth > MAX_DEPTH {
        return Err(serde_json::Error::custom(format_args!(
            "nested more than {MAX_DEPTH} levels deep"
        )));
    }
    let text = raw.get();
    Ok(match text.as_bytes().first() {
        Some(b'{') => {
            let fields = serde_json::Deserializer::from_str(text).deserialize_map(duplicates);
            // The position would be relative to this object, not to the document.
            let fields = fields.map_err(|why| match why.to_string().rsplit_once(" at line ") {
                Some((text, _)) if why.is_data() => serde_json::Error::custom(text),
                _ => why,
            })?;
            let fields =
                fields.into_iter().map(|(name, raw)| Ok((name, of(raw, depth + 1, duplicates)?)));
            Json::Object(fields.collect::<Result<_, serde_json::Error>>()?)
        }
        Some(b'[') => {
            let items: Vec<&RawValue> = serde_json::from_str(text)?;
            Json::Array(
                items
                    .into_iter()
                    .map(|raw| of(raw, depth + 1, duplicates))
                    .collect::<Result<_, _>>()?,
            )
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
