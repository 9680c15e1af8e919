//! The elements of a typed key as JSON.

use meridian_crdt::typed::{Element, Kind, estimate};
use meridian_service::{KeyElement, KeyOutcome};
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, de};
use serde_json::value::RawValue;

use super::stream::StreamEntry;
use crate::rest::text::JsonBytes;
use crate::streams::stream_entries;

/// The data type of a key or map field. A counter is a string that holds a number.
#[derive(Clone, Copy, Debug, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
enum DataType {
    String,
    Register,
    Flag,
    GrowOnlyCounter,
    Set,
    GrowOnlySet,
    Map,
    SortedSet,
    Hyperloglog,
    List,
    Stream,
    Bounded,
}

impl From<Kind> for DataType {
    fn from(kind: Kind) -> Self {
        match kind {
            Kind::Value => Self::String,
            Kind::MvRegister => Self::Register,
            Kind::Flag => Self::Flag,
            Kind::GCounter => Self::GrowOnlyCounter,
            Kind::Set => Self::Set,
            Kind::GSet => Self::GrowOnlySet,
            Kind::Map => Self::Map,
            Kind::SortedSet => Self::SortedSet,
            Kind::HyperLogLog => Self::Hyperloglog,
        }
    }
}

/// A score. JSON numbers cannot be infinite, so the infinities are strings.
#[derive(Clone, Copy, Debug, Serialize, JsonSchema)]
#[serde(untagged)]
pub(super) enum Score {
    Finite(f64),
    Infinite(Infinity),
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub(super) enum Infinity {
    #[serde(rename = "inf")]
    Positive,
    #[serde(rename = "-inf")]
    Negative,
}

/// The double that is nearest to a JSON number. `serde_json`'s default parser can miss it by a bit.
fn nearest(json: &RawValue) -> Option<f64> {
    json.get().parse().ok().filter(|number: &f64| number.is_finite())
}

/// Deserializes a finite number with correct rounding.
pub(super) fn finite<'de, D: Deserializer<'de>>(input: D) -> Result<f64, D::Error> {
    let json = Box::<RawValue>::deserialize(input)?;
    nearest(&json).ok_or_else(|| de::Error::custom("expected a finite number"))
}

impl<'de> Deserialize<'de> for Score {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        let json = Box::<RawValue>::deserialize(input)?;
        let infinite = || serde_json::from_str(json.get()).ok().map(Self::Infinite);
        let score = nearest(&json).map(Self::Finite).or_else(infinite);
        score.ok_or_else(|| de::Error::custom("a score must be a number, \"inf\" or \"-inf\""))
    }
}

impl From<f64> for Score {
    fn from(score: f64) -> Self {
        match score {
            f64::INFINITY => Self::Infinite(Infinity::Positive),
            f64::NEG_INFINITY => Self::Infinite(Infinity::Negative),
            finite => Self::Finite(finite),
        }
    }
}

impl From<Score> for f64 {
    fn from(score: Score) -> Self {
        match score {
            Score::Finite(finite) => finite,
            Score::Infinite(Infinity::Positive) => Self::INFINITY,
            Score::Infinite(Infinity::Negative) => Self::NEG_INFINITY,
        }
    }
}

/// A member of a sorted set.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Scored {
    pub(super) member: JsonBytes,
    pub(super) score: Score,
}

/// A field of a map. A field that holds a collection can continue on the next page.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Field {
    pub(super) field: JsonBytes,
    #[serde(flatten)]
    pub(super) contents: KeyContents,
}

/// The elements of a key or map field. The type determines which property holds them.
#[derive(Debug, Serialize, JsonSchema)]
pub struct KeyContents {
    #[serde(rename = "type")]
    kind: DataType,
    /// The value of a string or counter.
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<JsonBytes>,
    /// The lowest value that a bounded counter can have.
    #[serde(skip_serializing_if = "Option::is_none")]
    bound: Option<i64>,
    /// The concurrent values of a register.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) versions: Option<Vec<JsonBytes>>,
    /// The elements of a list, from left to right.
    #[serde(skip_serializing_if = "Option::is_none")]
    elements: Option<Vec<JsonBytes>>,
    /// The entries of a stream, in the order of their IDs.
    #[serde(skip_serializing_if = "Option::is_none")]
    entries: Option<Vec<StreamEntry>>,
    /// The members of a set.
    #[serde(skip_serializing_if = "Option::is_none")]
    members: Option<Vec<JsonBytes>>,
    /// The members of a sorted set.
    #[serde(skip_serializing_if = "Option::is_none")]
    scores: Option<Vec<Scored>>,
    /// The fields of a map.
    #[serde(skip_serializing_if = "Option::is_none")]
    fields: Option<Vec<Field>>,
    /// The number of distinct items in a HyperLogLog key that was read in one page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) estimate: Option<u64>,
}

impl KeyContents {
    /// Groups the elements of a read that started at the beginning of a key of this type.
    #[must_use]
    pub fn new(kind: Kind, read: &KeyOutcome) -> Self {
        let mut contents = Self::of(kind, &read.elements);
        if kind == Kind::HyperLogLog && read.next.is_none() {
            let rows = read.elements.iter().filter_map(|it| match &it.element {
                Element::Registers(_, registers) => Some(&**registers),
                _ => None,
            });
            contents.estimate = Some(estimate(rows));
        }
        contents
    }

    /// The `type` property.
    pub(crate) fn type_name(&self) -> Option<String> {
        serde_json::json!(self.kind).as_str().map(str::to_owned)
    }

    /// Keeps only the first elements of a key. The others still determine its type.
    pub(super) fn first(kind: Kind, elements: &[KeyElement], count: usize) -> Self {
        if KeyElement::bounded(kind, elements).is_some() {
            return Self::of(kind, elements);
        }
        if are_stream(kind, elements) {
            return Self::of_stream(&elements[..count]);
        }
        let mut contents = Self::of(kind, &elements[..count]);
        if KeyElement::are_list(kind, elements) {
            contents.kind = DataType::List;
        }
        contents
    }

    pub(super) fn of_stream(rows: &[KeyElement]) -> Self {
        let entries = Some(stream_entries(rows).map(Into::into).collect());
        Self { kind: DataType::Stream, entries, ..Self::of(Kind::LIST, &[]) }
    }

    /// Groups any run of elements.
    pub(super) fn of(kind: Kind, elements: &[KeyElement]) -> Self {
        if let Some(counter) = KeyElement::bounded(kind, elements) {
            let (value, bound) =
                (Some(JsonBytes::Text(counter.value().to_string())), Some(counter.bound()));
            return Self { kind: DataType::Bounded, value, bound, ..Self::of(kind, &[]) };
        }
        if are_stream(kind, elements) {
            return Self::of_stream(elements);
        }
        let is_list = KeyElement::are_list(kind, elements);
        let mut contents = Self {
            kind: if is_list { DataType::List } else { kind.into() },
            elements: is_list.then(Vec::new),
            entries: None,
            value: None,
            bound: None,
            versions: None,
            members: matches!(kind, Kind::Set | Kind::GSet).then(Vec::new),
            scores: (kind == Kind::SortedSet).then(Vec::new),
            fields: None,
            estimate: None,
        };
        if kind == Kind::Map {
            let fields = elements.chunk_by(|one, next| one.field == next.field);
            contents.fields = Some(fields.filter_map(field).collect());
        } else {
            elements.iter().for_each(|it| contents.push(&it.element));
        }
        contents
    }

    fn push(&mut self, element: &Element) {
        let text = |bytes: &bytes::Bytes| JsonBytes::from(bytes.as_ref());
        match element {
            Element::Value(value) => match &mut self.elements {
                Some(elements) => elements.push(text(value)),
                None => self.value = Some(text(value)),
            },
            Element::Versions(versions) => {
                self.versions = Some(versions.iter().map(text).collect())
            }
            Element::Member(member) => self.members.get_or_insert_default().push(text(member)),
            Element::Scored(member, score) => {
                let scored = Scored { member: text(member), score: (*score).into() };
                self.scores.get_or_insert_default().push(scored);
            }
            Element::On | Element::Registers(..) => {}
        }
    }
}

fn are_stream(kind: Kind, elements: &[KeyElement]) -> bool {
    kind == Kind::LIST && elements.first().is_some_and(|it| it.field.is_some())
}

/// Elements do not tell whether their field is grow-only, so it shows as a string or a set.
fn field(elements: &[KeyElement]) -> Option<Field> {
    let first = elements.first()?;
    let kind = match first.element {
        Element::Value(_) => Kind::Value,
        Element::Versions(_) => Kind::MvRegister,
        Element::On => Kind::Flag,
        Element::Member(_) => Kind::Set,
        Element::Scored(..) => Kind::SortedSet,
        Element::Registers(..) => Kind::HyperLogLog,
    };
    Some(Field { field: first.field.as_deref()?.into(), contents: KeyContents::of(kind, elements) })
}
