//! Sort keys as users write and read them.

use std::time::SystemTime;

use anyhow::{Context, Result, bail};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use clap::ValueEnum;
use meridian_client::{Millis, SortKey, SortKeyPart, SortKeyRange};
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use crate::cli::output::Failure;
use crate::cli::show;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Format {
    Text,
    Integer,
    Float,
    /// RFC 3339, a date in UTC, or `now`.
    Time,
    /// A JSON array of strings, numbers, booleans, `{"time": ..}` and `{"base64": ..}`.
    Tuple,
    Base64,
}

/// A sort key that a user wrote.
pub(super) enum Given {
    Plain(Bytes),
    Tuple(SortKey),
}

impl From<Given> for Bytes {
    fn from(given: Given) -> Self {
        match given {
            Given::Plain(bytes) => bytes,
            Given::Tuple(tuple) => tuple.into(),
        }
    }
}

impl Given {
    /// Text and bytes stay as they are. Anything else is a tuple.
    pub(super) fn from_json(json: &str) -> Result<Self> {
        if json.starts_with('[') {
            return tuple(json).map(Self::Tuple);
        }
        Ok(match part(json)? {
            SortKeyPart::Text(text) => Self::Plain(text.into()),
            SortKeyPart::Bytes(bytes) => Self::Plain(bytes),
            part => Self::Tuple(SortKey::of(part)),
        })
    }
}

pub(super) fn range(
    start: Option<Given>,
    end: Option<Given>,
    prefix: Option<Given>,
) -> SortKeyRange {
    let range = start.into_iter().fold(SortKeyRange::all(), SortKeyRange::start);
    let range = end.into_iter().fold(range, SortKeyRange::end);
    match prefix {
        None => range,
        Some(Given::Plain(bytes)) => range.prefix(bytes),
        Some(Given::Tuple(tuple)) => range.prefix(tuple),
    }
}

impl Format {
    pub(super) fn parse(self, text: &str) -> Result<Given, Failure> {
        let lone = |part| Given::Tuple(SortKey::of(part));
        let given = match self {
            Self::Text => Ok(Given::Plain(text.to_owned().into())),
            Self::Base64 => base64(text).map(Given::Plain),
            Self::Integer => integer(text).map(lone),
            Self::Float => float(text).map(lone),
            Self::Time => time(text).map(lone),
            Self::Tuple => tuple(text).map(Given::Tuple),
        };
        given.map_err(|why| Failure::Usage(format!("invalid sort key `{text}`: {why}")))
    }

    /// The number, time or tuple that a sort key encodes. As text, only an unprintable one is decoded.
    pub(super) fn decode(self, bytes: &[u8]) -> Option<Value> {
        if self == Self::Base64 || (self == Self::Text && show::text(bytes).as_bytes() == bytes) {
            return None;
        }
        Some(match (self, &SortKey::decode(bytes)?[..]) {
            (Self::Time, [SortKeyPart::Integer(at @ 0..)]) => {
                show::time(Millis(at.unsigned_abs())).into()
            }
            (Self::Integer, [only @ (SortKeyPart::Integer(_) | SortKeyPart::Unsigned(_))])
            | (Self::Float, [only @ SortKeyPart::Float(_)]) => part_json(only)?,
            (_, parts) => parts.iter().map(part_json).collect::<Option<_>>()?,
        })
    }

    pub(super) fn show(self, bytes: &[u8]) -> String {
        match self.decode(bytes) {
            Some(Value::String(time)) => time,
            Some(json) => show::text(json.to_string().as_bytes()),
            None if self == Self::Base64 => STANDARD.encode(bytes),
            None => show::text(bytes),
        }
    }
}

fn part_json(part: &SortKeyPart) -> Option<Value> {
    Some(match part {
        SortKeyPart::Bytes(bytes) => json!({ "base64": STANDARD.encode(bytes) }),
        SortKeyPart::Text(text) => json!(text),
        SortKeyPart::Integer(number) => json!(number),
        SortKeyPart::Unsigned(number) => json!(number),
        SortKeyPart::Float(number) if number.is_finite() => json!(number),
        SortKeyPart::Bool(value) => json!(value),
        _ => return None,
    })
}

fn tuple(json: &str) -> Result<SortKey> {
    let parts: Vec<&RawValue> = serde_json::from_str(json).context("expected a JSON array")?;
    parts.iter().try_fold(SortKey::new(), |key, json| Ok(key.with(part(json.get())?)))
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Tagged {
    Time(String),
    Base64(String),
}

/// Numbers are parsed from their text, because `serde_json` can miss the nearest float.
fn part(json: &str) -> Result<SortKeyPart> {
    match serde_json::from_str(json)? {
        Value::String(text) => Ok(text.into()),
        Value::Bool(value) => Ok(value.into()),
        Value::Number(_) if json.contains(['.', 'e', 'E']) => float(json),
        Value::Number(_) => integer(json),
        other => match serde_json::from_value(other) {
            Ok(Tagged::Time(text)) => time(&text),
            Ok(Tagged::Base64(text)) => base64(&text).map(Into::into),
            Err(_) => {
                bail!(r#"expected a string, number, boolean, {{"time": ..}} or {{"base64": ..}}"#)
            }
        },
    }
}

fn base64(text: &str) -> Result<Bytes> {
    Ok(STANDARD.decode(text).context("expected base64")?.into())
}

fn integer(text: &str) -> Result<SortKeyPart> {
    let signed = text.parse().map(SortKeyPart::Integer);
    signed.or_else(|_| text.parse().map(SortKeyPart::Unsigned)).context("expected a 64-bit integer")
}

fn float(text: &str) -> Result<SortKeyPart> {
    Ok(text.parse::<f64>().ok().filter(|it| !it.is_nan()).context("expected a number")?.into())
}

fn time(text: &str) -> Result<SortKeyPart> {
    if text == "now" {
        return Ok(SystemTime::now().into());
    }
    let parse = chrono::DateTime::parse_from_rfc3339;
    let time = parse(text).or_else(|_| parse(&format!("{text}T00:00:00Z"))).ok();
    let time = time.context("expected a time such as 2026-01-31T12:00:00Z, a date or `now`")?;
    Ok(time.timestamp_millis().into())
}
