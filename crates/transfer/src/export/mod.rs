//! The export format of `docs/formats/export.md`: a header, one line per record, and an end line.

mod item;
mod line;
mod merge;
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
use merge::Siblings;

pub(crate) use line::{decode, subkey_of};
pub use merge::{Merge, MergeFn};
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
    /// The id of the active module of its merge function, if that is a registered one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub merge_module: Option<String>,
    /// Where its keyspace was resident, if it was.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub residency: Option<Residency>,
    /// Tells the table from others of its name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<Origin>,
}

/// The datacenters of a resident keyspace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Residency {
    /// Those that may hold its data.
    pub datacenters: Vec<String>,
    /// The replication factors.
    pub replication: BTreeMap<String, u8>,
}

/// A table in one cluster, until it is truncated or dropped.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// The table's id, which is the same in all clusters.
    pub table_id: u32,
    /// The incarnations of some nodes.
    pub incarnations: Vec<String>,
}

impl Header {
    /// The header of a new export.
    #[must_use]
    pub const fn new(
        table: TableName,
        options: TableOptions,
        settings: BTreeMap<String, String>,
    ) -> Self {
        Self {
            meridian_export: VERSION,
            table,
            options,
            settings,
            merge_module: None,
            residency: None,
            origin: None,
        }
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
    merge: Option<Merge>,
    /// What was read after the last sibling of a key.
    ahead: Option<(u64, Parsed)>,
    has_ended: bool,
}

impl ExportReader {
    pub(crate) fn new(
        text: Text,
        header: &Header,
        policy: ConflictPolicy,
        merge: Option<Merge>,
    ) -> Result<Self> {
        let mut documents = Documents::new(text, Framing::Lines, LINE_BYTES);
        let _header = documents.next()?;
        let (is_typed, has_items) = (policy == ConflictPolicy::Typed, header.has_items());
        Ok(Self { documents, is_typed, has_items, merge, ahead: None, has_ended: false })
    }

    pub(crate) fn next(&mut self) -> Result<Option<(u64, Parsed)>> {
        let (line, first, merge) = match (self.next_line()?, self.merge.clone()) {
            (Some((line, Ok(first))), Some(merge)) => (line, first, merge),
            (next, _) => return Ok(next),
        };
        let mut siblings = Siblings::new(first, merge.now);
        while self.ahead.is_none() {
            match self.next_line()? {
                Some((_, Ok(record))) if siblings.includes(&record) => siblings.add(record),
                None => break,
                other => self.ahead = other,
            }
        }
        Ok(Some((line, siblings.merge(&merge))))
    }

    fn next_line(&mut self) -> Result<Option<(u64, Parsed)>> {
        if self.ahead.is_some() || self.has_ended {
            return Ok(self.ahead.take());
        }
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
        self.has_ended = true;
        match self.documents.next()? {
            Some(more) => Err(at_line(more.line, "text follows the end of the export")),
            None => Ok(None),
        }
    }
}
