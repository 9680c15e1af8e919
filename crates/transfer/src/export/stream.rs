//! The lines of a Redis stream. Entries are readable; its other rows stay encoded.

use bytes::Bytes;
use meridian_crdt::typed::Timeline;
use meridian_crdt::typed::stream::{self, Entry, Section, StreamId, StreamRow};
use meridian_wire::records::{from_base64, to_base64};
use serde::{Deserialize, Serialize};

use super::line::encode;

/// An entry with more names and values stays encoded, so that its line has a bounded length.
const MAX_WORDS: usize = 100_000;

#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(super) struct EntryJson {
    id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    fields: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    fields_base64: Option<Vec<String>>,
    origin: u32,
    previous: String,
}

impl EntryJson {
    /// `None` if the row stays encoded.
    pub(super) fn of(row: &StreamRow) -> Option<Self> {
        Section::of(&row.0).filter(|it| *it == Section::Entry)?;
        let entry = Entry::decode(row).ok().filter(|it| it.fields.len() <= MAX_WORDS)?;
        let fields: Option<_> = entry.fields.iter().map(|it| encode(it).0).collect();
        let in_base64 = || entry.fields.iter().map(|it| to_base64(it)).collect();
        let (id, previous) = (entry.id.to_string(), entry.previous.to_string());
        let fields_base64 = fields.is_none().then(in_base64);
        Some(Self { id, fields, fields_base64, origin: entry.origin, previous })
    }

    pub(super) fn into_row(self) -> Result<StreamRow, &'static str> {
        let [id, previous] = [self.id, self.previous].map(|it| StreamId::parse(it.as_bytes(), 0));
        let id = id.filter(|id| *id > StreamId::MIN).ok_or("`id` must be a stream ID above 0-0")?;
        let previous = previous.ok_or("`previous` must be a stream ID")?;
        let fields: Option<Vec<Bytes>> = match (self.fields, self.fields_base64) {
            (Some(texts), None) => Some(texts.into_iter().map(Bytes::from).collect()),
            (None, Some(texts)) => texts.iter().map(|it| from_base64(it)).collect(),
            _ => return Err("give exactly one of `fields` and `fields_base64`"),
        };
        let fields = fields.ok_or("`fields_base64` is not base64")?;
        if fields.is_empty() || !fields.len().is_multiple_of(2) {
            return Err("`fields` must have pairs of a name and a value");
        }
        Ok(Entry { id, origin: self.origin, previous, fields }.to_row())
    }
}

/// Whether a stream can have this value, or timeline of values, at a position.
pub(super) fn is_valid(position: &Bytes, content: &Bytes, is_timeline: bool) -> bool {
    let fits = |value: &Bytes| stream::is_valid(&(position.clone(), value.clone()));
    let all_fit = |timeline: Timeline| timeline.stages.iter().all(|stage| fits(&stage.value));
    if is_timeline { Timeline::from_bytes(content).is_ok_and(all_fit) } else { fits(content) }
}
