//! Sort keys as users write and read them.

use std::time::SystemTime;

use anyhow::{Context, Result, bail};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use clap::ValueEnum;
use meridian_client::{ItemKey, Millis, SortKey, SortKeyPart};
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use crate::cli::output::Failure;
use crate::cli::{key_parts, show};

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Format {
    Text,
    Integer,
    Float,
    /// RFC 3339, a date in UTC, or `now`.
    Time,
    /// A JSON array of strings, numbers, booleans, `{"time": ..}`, `{"timeuuid": ..}` and
    /// `{"base64": ..}`.
    Tuple,
    Base64,
    /// A version 1 UUID, in the order of its time.
    Timeuuid,
}

/// A sort key that a user wrote.
#[derive(Clone)]
pub(super) enum Given {
    Text(String),
    Bytes(Bytes),
    Tuple(SortKey),
}

impl From<Given> for Bytes {
    fn from(given: Given) -> Self {
        match given {
            Given::Text(text) => text.into(),
            Given::Bytes(bytes) => bytes,
            Given::Tuple(tuple) => tuple.into(),
        }
    }
}

impl From<Given> for ItemKey {
    fn from(given: Given) -> Self {
        match given {
            Given::Tuple(tuple) => tuple.into(),
            other => Bytes::from(other).into(),
        }
    }
}

impl Given {
    /// Text and bytes stay as they are. Anything else is a tuple.
    pub(super) fn from_json(json: &str) -> Result<Self> {
        if json.starts_with('[') {
            return tuple(json);
        }
        Ok(match &parts(json)?[..] {
            [SortKeyPart::Text(text)] => Self::Text(text.clone()),
            [SortKeyPart::Bytes(bytes)] => Self::Bytes(bytes.clone()),
            parts => Self::of(parts),
        })
    }

    fn of(parts: &[SortKeyPart]) -> Self {
        Self::Tuple(parts.iter().cloned().fold(SortKey::new(), SortKey::with))
    }
}

impl Format {
    pub(super) fn parse(self, text: &str) -> Result<Given, Failure> {
        let lone = |part| Given::Tuple(SortKey::of(part));
        let given = match self {
            Self::Text => Ok(Given::Text(text.to_owned())),
            Self::Base64 => base64(text).map(Given::Bytes),
            Self::Integer => integer(text).map(lone),
            Self::Float => float(text).map(lone),
            Self::Time => time(text).map(lone),
            Self::Tuple => tuple(text),
            Self::Timeuuid => timeuuid(text).map(|parts| Given::of(&parts)),
        };
        given.map_err(|why| Failure::Usage(format!("invalid sort key `{text}`: {why}")))
    }

    /// The number, time or tuple that a sort key encodes. As text, only an unprintable one is decoded.
    pub(super) fn decode(self, bytes: &[u8]) -> Option<Value> {
        if self == Self::Base64 || (self == Self::Text && show::text(bytes).as_bytes() == bytes) {
            return None;
        }
        let parts = SortKey::decode(bytes)?;
        if self == Self::Timeuuid
            && let Some(uuid) = key_parts::uuid_of(&parts)
        {
            return Some(uuid.to_string().into());
        }
        Some(match (self, &parts[..]) {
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

fn tuple(json: &str) -> Result<Given> {
    let values: Vec<&RawValue> = serde_json::from_str(json).context("expected a JSON array")?;
    let parts = values.iter().map(|json| parts(json.get())).collect::<Result<Vec<_>>>()?;
    Ok(Given::of(&parts.concat()))
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Tagged {
    Time(String),
    Timeuuid(String),
    Base64(String),
}

/// Numbers are parsed from their text, because `serde_json` can miss the nearest float.
fn parts(json: &str) -> Result<Vec<SortKeyPart>> {
    let part = match serde_json::from_str(json)? {
        Value::String(text) => text.into(),
        Value::Bool(value) => value.into(),
        Value::Number(_) if json.contains(['.', 'e', 'E']) => float(json)?,
        Value::Number(_) => integer(json)?,
        other => match serde_json::from_value(other) {
            Ok(Tagged::Time(text)) => time(&text)?,
            Ok(Tagged::Timeuuid(text)) => return timeuuid(&text).map(Vec::from),
            Ok(Tagged::Base64(text)) => base64(&text)?.into(),
            Err(_) => bail!(
                "expected a string, number, boolean, or an object with `time`, `timeuuid` or \
                 `base64`"
            ),
        },
    };
    Ok(vec![part])
}

fn base64(text: &str) -> Result<Bytes> {
    key_parts::base64(text).context("expected base64")
}

fn timeuuid(text: &str) -> Result<[SortKeyPart; 2]> {
    key_parts::timeuuid(text).context("expected a version 1 UUID")
}

fn integer(text: &str) -> Result<SortKeyPart> {
    key_parts::integer(text).context("expected a 64-bit integer")
}

fn float(text: &str) -> Result<SortKeyPart> {
    Ok(text.parse::<f64>().ok().filter(|it| !it.is_nan()).context("expected a number")?.into())
}

fn time(text: &str) -> Result<SortKeyPart> {
    if text == "now" {
        return Ok(SystemTime::now().into());
    }
    if key_parts::is_cut(text) {
        bail!("a time in a sort key has whole milliseconds");
    }
    let time = key_parts::time(text).map(Into::into);
    time.context("expected a time such as 2026-01-31T12:00:00Z, a date or `now`")
}
