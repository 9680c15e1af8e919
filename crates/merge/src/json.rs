//! JSON values with one spelling and one order, and with numbers as they were written.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use bytes::Bytes;
use serde::de::Error as _;
use serde_json::value::RawValue;

use crate::MergeFault;
use crate::number::Decimal;

/// Arrays and objects inside each other.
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

impl Number {
    /// Whether the number has no sign, fraction or exponent.
    pub(crate) fn is_count(&self) -> bool {
        self.0.bytes().all(|byte| byte.is_ascii_digit())
    }
}

impl Ord for Number {
    fn cmp(&self, other: &Self) -> Ordering {
        // JSON allows no leading zeros, so the longer one is greater.
        if self.is_count() && other.is_count() {
            return (self.0.len(), &self.0).cmp(&(other.0.len(), &other.0));
        }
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
        let valid: &RawValue = serde_json::from_slice(bytes)?;
        Builder { rest: valid.get(), duplicates }.value(0)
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
    if text.bytes().any(|byte| matches!(byte, 0..b' ' | b'"' | b'\\')) {
        out.push_str(&serde_json::Value::from(text).to_string());
    } else {
        out.push('"');
        out.push_str(text);
        out.push('"');
    }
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

/// Builds a value in one pass over text whose syntax `serde_json` has checked. That crate's visitors
/// would lose the spelling of numbers.
struct Builder<'a> {
    rest: &'a str,
    duplicates: Duplicates,
}

impl<'a> Builder<'a> {
    fn take(&mut self, bytes: usize) -> &'a str {
        let (taken, rest) = self.rest.split_at_checked(bytes).unwrap_or((self.rest, ""));
        self.rest = rest;
        taken
    }

    fn take_while(&mut self, matches: impl Fn(u8) -> bool) -> &'a str {
        self.take(self.rest.bytes().position(|byte| !matches(byte)).unwrap_or(self.rest.len()))
    }

    /// Skips whitespace and separators, and returns the first byte of the next token.
    fn peek(&mut self) -> Option<u8> {
        self.take_while(|byte| matches!(byte, 0..=b' ' | b',' | b':'));
        self.rest.bytes().next()
    }

    /// Whether the open array or object has another member. Consumes its end otherwise.
    fn has_member(&mut self) -> bool {
        let ends = matches!(self.peek(), None | Some(b']' | b'}'));
        self.take(usize::from(ends));
        !ends
    }

    fn value(&mut self, depth: usize) -> Result<Json, serde_json::Error> {
        if depth > MAX_DEPTH {
            return Err(serde_json::Error::custom(format_args!(
                "nested more than {MAX_DEPTH} levels deep"
            )));
        }
        Ok(match self.peek() {
            Some(b'{') => Json::Object(self.object(depth)?),
            Some(b'[') => {
                self.take(1);
                let mut items = Vec::new();
                while self.has_member() {
                    items.push(self.value(depth + 1)?);
                }
                Json::Array(items)
            }
            Some(b'"') => Json::Text(self.string()?),
            _ => match self.take_while(|byte| !matches!(byte, 0..=b' ' | b',' | b']' | b'}')) {
                "null" => Json::Null,
                "true" => Json::Bool(true),
                "false" => Json::Bool(false),
                number => Json::Number(Number(number.to_owned())),
            },
        })
    }

    fn object(&mut self, depth: usize) -> Result<BTreeMap<String, Json>, serde_json::Error> {
        self.take(1);
        let mut fields = BTreeMap::new();
        while self.has_member() {
            let field = fields.entry(self.string()?);
            if self.duplicates == Duplicates::Reject && matches!(field, Entry::Occupied(_)) {
                let name: String = field.key().chars().take(64).collect();
                let why = format!("the field {name:?} appears twice");
                return Err(serde_json::Error::custom(why));
            }
            *field.or_insert(Json::Null) = self.value(depth + 1)?;
        }
        Ok(fields)
    }

    fn string(&mut self) -> Result<String, serde_json::Error> {
        let (mut end, mut has_escapes) = (1, false);
        loop {
            match self.rest.as_bytes().get(end) {
                None | Some(b'"') => break,
                Some(b'\\') => (end, has_escapes) = (end + 2, true),
                Some(_) => end += 1,
            }
        }
        let quoted = self.take(end + 1);
        match quoted.get(1..end) {
            Some(text) if !has_escapes => Ok(text.to_owned()),
            _ => serde_json::from_str(quoted),
        }
    }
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
        for text in
            ["null", "true", "false", "[1,[2,{}]]", r#""""#, "-0.0", r#"{"\\":["\"],",1E+2]}"#]
        {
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
