//! Converts between a record and its line in an export.

use bytes::Bytes;
use meridian_crdt::typed::bounded::{self, Counter};
use meridian_crdt::typed::list::{Positions, is_position};
use meridian_crdt::typed::stream::Section;
use meridian_crdt::typed::{Kind, Part, Registers, SKETCH_ROWS, Subkey};
use meridian_types::{Limits, Millis};
use meridian_wire::records::{Record, from_base64, to_base64};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::stream::{self, EntryJson};
use crate::error::{list, quote};
use crate::json::{describe, key_text};

const BOUNDED: &str = "bounded";
const LIST: &str = "list";
const STREAM: &str = "stream";

const TYPES: [(Kind, &str); 11] = [
    (Kind::Value, "string"),
    (Kind::MvRegister, "register"),
    (Kind::Flag, "flag"),
    (Kind::GCounter, "grow-only-counter"),
    (Kind::Set, "set"),
    (Kind::GSet, "grow-only-set"),
    (Kind::SortedSet, "sorted-set"),
    (Kind::HyperLogLog, "hyperloglog"),
    (Kind::LIST, LIST),
    (Kind::LIST, STREAM),
    (Kind::LIST, BOUNDED),
];

/// Precedes the subkey of an element that does not simply end with its key.
const TIMELINE: u8 = 0xff;

/// The element of a typed record, and whether the record's value is its timeline.
pub(crate) fn subkey_of(record: &Record) -> (Option<Subkey>, bool) {
    let is_timeline = record.subkey.first() == Some(&TIMELINE);
    (Subkey::from_bytes(&record.subkey.slice(usize::from(is_timeline)..)).ok(), is_timeline)
}

#[derive(Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Line {
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    field: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    field_base64: Option<String>,
    #[serde(rename = "type", skip_serializing_if = "Option::is_none")]
    kind: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    member: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    member_base64: Option<String>,
    /// Raw, because `serde_json` does not parse every double exactly.
    #[serde(skip_serializing_if = "Option::is_none")]
    score: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    row: Option<u8>,
    #[serde(skip_serializing_if = "Option::is_none")]
    position_base64: Option<String>,
    /// Generated files may give a list element's index instead of its position.
    #[serde(skip_serializing_if = "Option::is_none")]
    index: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    entry: Option<EntryJson>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    bound: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    timeline_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires: Option<u64>,
}

/// Text, or else base64. Control characters would take six bytes each in JSON.
pub(super) fn encode(bytes: &[u8]) -> (Option<String>, Option<String>) {
    let is_plain = |byte: &u8| *byte >= b' ' || b"\t\n\r".contains(byte);
    match str::from_utf8(bytes) {
        Ok(text) if bytes.iter().all(is_plain) => (Some(text.to_owned()), None),
        _ => (None, Some(to_base64(bytes))),
    }
}

/// The bytes of the field `name` or `name_base64`.
pub(crate) fn decode(
    name: &str,
    text: Option<String>,
    base64: Option<String>,
) -> Result<Option<Bytes>, String> {
    match (text, base64) {
        (Some(_), Some(_)) => Err(format!("give only one of `{name}` and `{name}_base64`")),
        (text, None) => Ok(text.map(Bytes::from)),
        (None, Some(base64)) => {
            from_base64(&base64).map(Some).ok_or_else(|| format!("`{name}_base64` is not base64"))
        }
    }
}

pub(super) fn required<T>(field: &mut Option<T>, name: &str) -> Result<T, String> {
    field.take().ok_or_else(|| format!("missing field `{name}`"))
}

impl Line {
    /// `None` if the record is malformed.
    pub(super) fn of(record: &Record) -> Option<Self> {
        let mut line = Self { expires: record.expires.map(|at| at.0), ..Self::default() };
        (line.key, line.key_base64) = encode(&record.key);
        if record.subkey.is_empty() {
            (line.value, line.value_base64) = encode(&record.value);
            return Some(line);
        }
        let (subkey, is_timeline) = subkey_of(record);
        let Subkey { field, part: Part::Row(kind, member) } = subkey? else { return None };
        (line.field, line.field_base64) = field.as_deref().map(encode).unwrap_or_default();
        line.kind = Some(TYPES.iter().find(|(it, _)| *it == kind)?.1.to_owned());
        match kind {
            Kind::Set | Kind::GSet | Kind::SortedSet => {
                (line.member, line.member_base64) = encode(&member);
            }
            Kind::HyperLogLog => line.row = member.first().copied(),
            Kind::LIST if bounded::is_position(&member) && is_timeline => {
                line.kind = Some(BOUNDED.to_owned())
            }
            Kind::LIST if bounded::is_position(&member) => {
                let counter = Counter::decode(&record.value).ok()?;
                let [value, bound] =
                    [counter.value(), counter.bound()].map(|it| Some(it.to_string()));
                return Some(Self { kind: Some(BOUNDED.to_owned()), value, bound, ..line });
            }
            Kind::LIST if !member.is_empty() => {
                line.kind = Some(Section::of(&member).map_or(LIST, |_| STREAM).to_owned());
                let row = (!is_timeline).then(|| (member.clone(), record.value.clone()));
                line.entry = row.as_ref().and_then(EntryJson::of);
                line.position_base64 = line.entry.is_none().then(|| to_base64(&member));
            }
            _ => {}
        }
        match kind {
            _ if line.entry.is_some() => {}
            _ if is_timeline => line.timeline_base64 = Some(to_base64(&record.value)),
            Kind::Value | Kind::MvRegister | Kind::GCounter => {
                (line.value, line.value_base64) = encode(&record.value);
            }
            Kind::SortedSet => {
                let score = f64::from_be_bytes(record.value[..].try_into().ok()?);
                let json =
                    if score.is_finite() { format!("{score:?}") } else { format!("\"{score}\"") };
                line.score = Some(RawValue::from_string(json).ok()?);
            }
            Kind::HyperLogLog => line.value_base64 = Some(to_base64(&record.value)),
            Kind::Set | Kind::GSet | Kind::Flag | Kind::Map => {}
        }
        Some(line)
    }

    /// Checks the record here, because a node refuses a request as a whole.
    pub(super) fn parse(text: &str, is_typed: bool) -> Result<Record, String> {
        let mut line: Self = serde_json::from_str(text).map_err(|error| describe(&error, text))?;
        let key = required(&mut decode("key", line.key, line.key_base64)?, "key")?;
        let field = decode("field", line.field, line.field_base64)?;
        let mut member = decode("member", line.member, line.member_base64)?;
        let mut value = decode("value", line.value, line.value_base64)?;
        let timeline = decode("timeline", None, line.timeline_base64)?;
        let is_timeline = timeline.is_some();
        let kind = line.kind.as_deref().map_or(Ok(Kind::Value), kind_named)?;
        if !is_typed && (kind != Kind::Value || field.is_some() || is_timeline) {
            return Err("only a typed table can hold this type".to_owned());
        }
        let mut position = decode("position", None, line.position_base64)?;
        let [is_stream, is_bounded] = [STREAM, BOUNDED].map(|it| line.kind.as_deref() == Some(it));
        let name = match kind {
            _ if is_bounded && field.is_some() => Err("a bounded counter has no `field`")?,
            _ if is_bounded && is_timeline => bounded::POSITION,
            _ if is_bounded => {
                value = Some(counter(&required(&mut value, "value")?, line.bound.take())?);
                bounded::POSITION
            }
            _ if is_stream && field.is_some() => {
                return Err("a map field cannot hold a stream".to_owned());
            }
            _ if is_stream && value.is_none() && !is_timeline => {
                let row = required(&mut line.entry, "entry")?.into_row()?;
                value = Some(row.1);
                row.0
            }
            _ if is_stream => required(&mut position, "position_base64")?,
            Kind::LIST if line.kind.as_deref() == Some(LIST) && field.is_some() => {
                return Err("a map field cannot hold a list".to_owned());
            }
            Kind::LIST if line.kind.as_deref() == Some(LIST) => match line.index.take() {
                Some(index) => Positions::imported(index),
                None => Some(required(&mut position, "index")?)
                    .filter(|position| is_position(position) && !bounded::is_position(position))
                    .ok_or("invalid `position_base64`")?,
            },
            Kind::Set | Kind::GSet | Kind::SortedSet => required(&mut member, "member")?,
            Kind::HyperLogLog => match required(&mut line.row, "row")? {
                row if usize::from(row) < SKETCH_ROWS => Bytes::from(vec![row]),
                _ => return Err(format!("`row` must be below {SKETCH_ROWS}")),
            },
            _ => Bytes::new(),
        };
        let content = match (timeline, kind) {
            (Some(timeline), _) => timeline,
            (None, Kind::Value | Kind::MvRegister) => required(&mut value, "value")?,
            (None, Kind::GCounter) => total(required(&mut value, "value")?)?,
            (None, Kind::SortedSet) => score(&required(&mut line.score, "score")?)?,
            (None, Kind::HyperLogLog) => Some(required(&mut value, "value")?)
                .filter(|registers| Registers::from_bytes(registers).is_ok())
                .ok_or("invalid HyperLogLog registers")?,
            (None, Kind::Set | Kind::GSet | Kind::Flag | Kind::Map) => Bytes::new(),
        };
        let in_stream = is_stream || kind == Kind::LIST && Section::of(&name).is_some();
        if in_stream && !stream::is_valid(&name, &content, is_timeline) {
            return Err("not a valid row of a stream".to_owned());
        }
        let has_value = value.is_some() || line.score.is_some() || line.entry.is_some();
        let has_place = position.is_some() || line.index.is_some() || line.row.is_some();
        if member.is_some() || has_value || has_place || line.bound.is_some() {
            return Err("the line has a field that does not belong to its `type`".to_owned());
        }
        let mut subkey = Vec::from_iter(is_timeline.then_some(TIMELINE));
        subkey.extend(Subkey { field, part: Part::Row(kind, name) }.to_bytes());
        let subkey = if is_typed { Bytes::from(subkey) } else { Bytes::new() };
        Limits::DEFAULT.check_value(subkey.len()).map_err(|error| error.to_string())?;
        Ok(Record { key, subkey, expires: line.expires.map(Millis), value: content })
    }
}

fn kind_named(name: &str) -> Result<Kind, String> {
    TYPES.iter().find(|(_, it)| *it == name).map(|(kind, _)| *kind).ok_or_else(|| {
        format!("unknown type {}; use one of {}", quote(name), list(TYPES.iter().map(|it| it.1)))
    })
}

fn total(text: Bytes) -> Result<Bytes, String> {
    let is_valid = str::from_utf8(&text).is_ok_and(|text| text.parse::<u64>().is_ok());
    is_valid.then_some(text).ok_or_else(|| "`value` must be an unsigned 64-bit integer".to_owned())
}

fn counter(value: &[u8], bound: Option<String>) -> Result<Bytes, String> {
    let value = str::from_utf8(value).ok().and_then(|text| text.parse().ok());
    let numbers = value.zip(bound.map_or(Some(0), |text| text.parse().ok()));
    let (value, bound) = numbers.ok_or("`value` and `bound` must be 64-bit integers")?;
    Ok(Counter::detached(value, bound).ok_or("`value` is below `bound`")?.to_bytes())
}

fn score(raw: &RawValue) -> Result<Bytes, String> {
    let score = key_text(raw).and_then(|text| text.parse::<f64>().ok()).filter(|it| !it.is_nan());
    let score = score.ok_or("`score` must be a number, \"inf\" or \"-inf\"")?;
    Ok(Bytes::copy_from_slice(&score.to_be_bytes()))
}
