//! Converts between a value of an item and its line in an export.

use meridian_types::Millis;
use meridian_wire::records::Record;
use serde::{Deserialize, Serialize};

use super::line::{decode, encode, required};
use crate::items::{item_subkey, sort_key_of};
use crate::json::describe;
use crate::source::Parsed;

#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ItemLine {
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    sort_key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    sort_key_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires: Option<u64>,
}

impl ItemLine {
    /// `None` if the record is not an item.
    pub(super) fn of(record: &Record) -> Option<Self> {
        let (sort_key, sort_key_base64) = encode(&sort_key_of(record)?);
        let ((key, key_base64), (value, value_base64)) =
            (encode(&record.key), encode(&record.value));
        let expires = record.expires.map(|at| at.0);
        Some(Self { key, key_base64, sort_key, sort_key_base64, value, value_base64, expires })
    }

    pub(super) fn parse(text: &str) -> Parsed {
        let line: Self = serde_json::from_str(text).map_err(|error| describe(&error, text))?;
        let field = |name, text, base64| required(&mut decode(name, text, base64)?, name);
        Ok(Record {
            key: field("key", line.key, line.key_base64)?,
            subkey: item_subkey(&field("sort_key", line.sort_key, line.sort_key_base64)?),
            expires: line.expires.map(Millis),
            value: field("value", line.value, line.value_base64)?,
        })
    }
}
