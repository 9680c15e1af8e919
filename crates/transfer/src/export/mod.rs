//! The export format of `docs/formats/export.md`: a header, one line per record, and an end line.

mod item;
mod line;
mod stream;
mod writer;

use std::collections::BTreeMap;

use meridian_crdt::typed::{Kind, Part};
use meridian_types::{ConflictPolicy, TableName, TableOptions, TableSettings};
use meridian_wire::records::Record;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::ReadError;
use crate::error::{Result, at_line, quote};
use crate::input::Text;
use crate::json::{Document, Documents, Framing, describe, is_remark};
use crate::source::{Parsed, text_of};
use item::ItemLine;
use line::Line;

pub(crate) use line::{decode, subkey_of};
pub use writer::{Compression, ExportWriter};

const VERSION_FIELD: &str = "meridian_export";
const VERSION: u32 = 1;
/// Only a table with sort keys is written in this version.
const ITEMS_VERSION: u32 = 2;

/// Enough for the largest value, which escaping can double, with its names.
const LINE_BYTES: usize = 20 << 20;

/// The first line of an export.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Header {
    meridian_export: u32,
    /// The exported table.
    pub table: TableName,
    /// Its options.
    pub options: TableOptions,
    /// Its settings that differ from the defaults.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub settings: BTreeMap<String, String>,
}

impl Header {
    /// The header of a new export.
    #[must_use]
    pub const fn new(
        table: TableName,
        options: TableOptions,
        settings: BTreeMap<String, String>,
    ) -> Self {
        Self { meridian_export: VERSION, table, options, settings }
    }

    fn has_items(&self) -> bool {
        self.settings.contains_key(TableSettings::SORT_KEY)
    }

    /// The header with the oldest version that can hold its table.
    fn versioned(&self) -> Self {
        Self {
            meridian_export: if self.has_items() { ITEMS_VERSION } else { VERSION },
            ..self.clone()
        }
    }

    /// `None` if the text is not an export.
    pub(crate) fn detect(head: &[u8]) -> Result<Option<Self>> {
        let mut lines = head.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
        let first = lines.find(|line| !line.is_empty() && !is_remark(line)).unwrap_or_default();
        let first: Value = serde_json::from_slice(first).unwrap_or_default();
        match first.get(VERSION_FIELD) {
            None => Ok(None),
            Some(version) if *version == VERSION || *version == ITEMS_VERSION => {
                Self::deserialize(first).map(Some).map_err(|error| {
                    at_line(1, format!("invalid header: {}", describe(&error, "")))
                })
            }
            Some(other) => {
                let other = quote(&other.to_string());
                let known = format!("formats {VERSION} and {ITEMS_VERSION}");
                Err(at_line(1, format!("this release reads export {known}, not {other}")))
            }
        }
    }
}

fn end_line() -> Value {
    json!({ "end": true })
}

/// Whether other records with the same key and subkey are kept beside this one.
pub(crate) fn is_sibling(record: &Record, policy: ConflictPolicy) -> bool {
    let part = subkey_of(record).0.map(|subkey| subkey.part);
    policy == ConflictPolicy::Siblings
        || matches!(part, Some(Part::Row(Kind::MvRegister, position)) if position.is_empty())
}

pub(crate) struct ExportReader {
    documents: Documents,
    is_typed: bool,
    has_items: bool,
}

impl ExportReader {
    pub(crate) fn new(text: Text, header: &Header, policy: ConflictPolicy) -> Result<Self> {
        let mut documents = Documents::new(text, Framing::Lines, LINE_BYTES);
        let _header = documents.next()?;
        Ok(Self {
            documents,
            is_typed: policy == ConflictPolicy::Typed,
            has_items: header.has_items(),
        })
    }

    pub(crate) fn next(&mut self) -> Result<Option<(u64, Parsed)>> {
        let Some(Document { line, text }) = self.documents.next()? else {
            let why = "the export is truncated: its last line is not {\"end\":true}";
            return Err(ReadError::Invalid(why.to_owned()));
        };
        let text = match text_of(text, LINE_BYTES) {
            Ok(text) => text,
            Err(why) => return Ok(Some((line, Err(why)))),
        };
        let record =
            if self.has_items { ItemLine::parse(&text) } else { Line::parse(&text, self.is_typed) };
        if record.is_ok() || serde_json::from_str::<Value>(&text).ok() != Some(end_line()) {
            return Ok(Some((line, record)));
        }
        match self.documents.next()? {
            Some(more) => Err(at_line(more.line, "text follows the end of the export")),
            None => Ok(None),
        }
    }
}
