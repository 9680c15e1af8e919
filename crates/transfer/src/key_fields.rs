//! Builds composite keys and sort keys from the fields of a row.

use meridian_wire::records::Record;

use crate::error::NOT_UTF8;
use crate::items::{EncodeSortKey, item_subkey};
use crate::json::key_of;
use crate::source::Parsed;

/// The fields that identify a row, besides the one that its reader has made the key.
#[derive(Default)]
pub(crate) struct KeyFields {
    pub(crate) more: Vec<String>,
    pub(crate) sort: Option<(Vec<String>, EncodeSortKey)>,
}

impl KeyFields {
    pub(crate) fn apply(&self, mut row: Record) -> Parsed {
        if !self.more.is_empty() {
            let first = String::from_utf8_lossy(&row.key).into_owned();
            let parts = [first].into_iter().chain(texts(&row, &self.more)?);
            // Without escapes, (`a:b`, `c`) and (`a`, `b:c`) would be one key.
            let parts = parts.map(|part| part.replace('\\', r"\\").replace(':', r"\:"));
            row.key = Vec::from_iter(parts).join(":").into();
        }
        if let Some((names, encode)) = &self.sort {
            row.subkey = item_subkey(&encode(&texts(&row, names)?)?);
        }
        Ok(row)
    }
}

fn texts(row: &Record, names: &[String]) -> Result<Vec<String>, String> {
    let text = str::from_utf8(&row.value).map_err(|_invalid| NOT_UTF8)?;
    names.iter().map(|name| key_of(text, name)).collect()
}
