//! Finds bounds of another type than the sort keys that they are compared with.
//!
//! A table does not record how its sort keys are encoded, and types do not interleave: the text
//! `2020-01-01` sorts after every time. The keys of other types therefore lie in a few spans of
//! bytes. The checks read only the ends of those spans, which are empty if the bound is right.

use std::cmp::Ordering;

use bytes::Bytes;
use meridian_client::{ClientError, Partition, SortKey, SortKeyPart, SortKeyRange};

use super::sort_key::{Format, Given, time};
use crate::cli::show;

/// 1973 in Unix milliseconds. A smaller integer is more likely a count, or seconds.
const EARLIEST_TIME: i64 = 100_000_000_000;

/// A range as the user wrote it.
#[derive(Default)]
pub(in crate::cli) struct Bounds {
    pub(super) start: Option<Given>,
    pub(super) end: Option<Given>,
    pub(super) prefix: Option<Given>,
}

impl Bounds {
    pub(super) fn range(&self) -> SortKeyRange {
        let range = self.start.iter().cloned().fold(SortKeyRange::all(), SortKeyRange::start);
        let range = self.end.iter().cloned().fold(range, SortKeyRange::end);
        match self.prefix.clone() {
            None => range,
            Some(Given::Tuple(tuple)) => range.prefix(tuple),
            Some(plain) => range.prefix(Bytes::from(plain)),
        }
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &Given> {
        self.start.iter().chain(&self.end).chain(&self.prefix)
    }

    /// Describes an item that is in the range only because a bound has another type.
    pub(super) async fn misplaced_item(
        &self,
        partition: &Partition,
    ) -> Result<Option<String>, ClientError> {
        for (bound, inside) in [(&self.start, Ordering::Greater), (&self.end, Ordering::Less)] {
            for position in bound.iter().flat_map(Position::all_of) {
                for span in position.other_types() {
                    let ends = self.ends_within(span, partition).await?;
                    let mut wrong = ends.iter().filter(|it| !position.is_by_value(it, inside));
                    if let Some(why) = wrong.find_map(|key| position.mismatch(key)) {
                        return Ok(Some(why));
                    }
                }
            }
        }
        Ok(None)
    }

    /// The first and the last sort key of the range within a span, or none.
    async fn ends_within(
        &self,
        Span { start, end }: Span,
        partition: &Partition,
    ) -> Result<Vec<Bytes>, ClientError> {
        let start = start.max(self.start.clone().map(Bytes::from).unwrap_or_default());
        let end = end.into_iter().chain(self.end.clone().map(Bytes::from)).min();
        if end.as_ref().is_some_and(|end| *end <= start) {
            return Ok(Vec::new());
        }
        let range = end.into_iter().fold(self.range().start(start), SortKeyRange::end);
        let query = partition.range(range).limit(1);
        let mut items = query.fetch().await?.items;
        if !items.is_empty() {
            items.extend(query.reverse().fetch().await?.items);
        }
        Ok(items.into_iter().map(|item| item.sort_key).collect())
    }
}

/// Describes the mismatch if the partition begins and ends with other types than this key has.
pub(super) async fn foreign_type(
    key: &Given,
    partition: &Partition,
) -> Result<Option<String>, ClientError> {
    let all = Bounds::default();
    for position in Position::all_of(key) {
        for span in position.other_types() {
            // The ends of the partition are read last, because a deleted range makes that slow.
            if !all.ends_within(span, partition).await?.is_empty()
                && let [first, last] =
                    &all.ends_within(position.span(0, None), partition).await?[..]
                && let Some(why) = position.mismatch(last).and(position.mismatch(first))
            {
                return Ok(Some(why));
            }
        }
    }
    Ok(None)
}

struct Span {
    start: Bytes,
    end: Option<Bytes>,
}

/// One part of a bound. It is compared with the sort keys that share the parts before it.
struct Position {
    before: Bytes,
    part: SortKeyPart,
    in_tuple: bool,
}

impl Position {
    fn all_of(bound: &Given) -> Vec<Self> {
        let (parts, in_tuple) = match bound {
            // As the last printable character, this is the usual bound after all keys.
            Given::Text(text) if text == "~" => return Vec::new(),
            Given::Text(text) if is_text(text.as_bytes()) => (vec![text.as_str().into()], false),
            Given::Tuple(_) => {
                (SortKey::decode(&Bytes::from(bound.clone())).unwrap_or_default(), true)
            }
            // Bytes can stand for any type.
            Given::Text(_) | Given::Bytes(_) => return Vec::new(),
        };
        let (mut before, mut all) = (SortKey::new(), Vec::new());
        for part in parts {
            if !is_sentinel(&part) {
                all.push(Self { before: before.clone().into(), part: part.clone(), in_tuple });
            }
            before = before.with(part);
        }
        all
    }

    /// The sort keys whose byte at this position is at least `from`, and below `to`.
    fn span(&self, from: u8, to: Option<u8>) -> Span {
        let key = |tag| Bytes::from([&self.before[..], &[tag]].concat());
        // After a string, 0xff would continue that string.
        Span { start: key(from), end: to.or((!self.before.is_empty()).then_some(0xff)).map(key) }
    }

    fn other_types(&self) -> Vec<Span> {
        if self.in_tuple {
            let (first, last) = tags(&self.part);
            return vec![self.span(0, Some(first)), self.span(last + 1, None)];
        }
        let types: [SortKeyPart; 5] =
            [Bytes::new().into(), "".into(), 0.into(), 0.0.into(), true.into()];
        types.iter().map(tags).map(|(first, last)| self.span(first, Some(last + 1))).collect()
    }

    /// The part of a stored key at this position, unless the key is plain text or bytes.
    fn part_of(&self, key: &[u8]) -> Option<SortKeyPart> {
        let rest = key.strip_prefix(&self.before[..]).filter(|_| !is_text(key))?;
        SortKey::decode(rest)?.into_iter().next()
    }

    fn mismatch(&self, key: &[u8]) -> Option<String> {
        let ((first, last), stored) = (tags(&self.part), self.part_of(key));
        let differs = match self.in_tuple {
            true => !(first..=last).contains(key.get(self.before.len())?),
            false => stored.is_some(),
        };
        let given = if self.in_tuple { describe(&self.part).0 } else { "plain text" };
        let (found, advice) = match &stored {
            Some(part) => describe(part),
            None if is_text(key) => ("plain text", "--as text"),
            None => ("plain bytes", "--as base64"),
        };
        let advice = if self.before.is_empty() { advice } else { "that type in the tuple" };
        let key = Format::Text.show(key);
        differs.then(|| {
            format!("the sort key {key} has {found} where the command has {given}; use {advice}")
        })
    }

    /// Whether a number is on this side of the bound by its value too, as 7.5 is above 5.
    fn is_by_value(&self, key: &[u8], side: Ordering) -> bool {
        let Some(stored) = self.part_of(key) else { return false };
        let bound = match (&self.part, &stored) {
            (SortKeyPart::Text(text), SortKeyPart::Integer(EARLIEST_TIME..))
                if time(text).is_ok() =>
            {
                time(text).ok().as_ref().and_then(number)
            }
            (SortKeyPart::Text(text), _) => text.parse().ok(),
            (part, _) => number(part),
        };
        let order = number(&stored).zip(bound).and_then(|(key, bound)| key.partial_cmp(&bound));
        // A range includes its start.
        order.is_some_and(|order| order.then(Ordering::Greater) == side)
    }
}

fn is_text(key: &[u8]) -> bool {
    show::text(key).as_bytes() == key
}

/// The lowest and highest values are written to cover every type, as in `--end '["ann",true]'`.
fn is_sentinel(part: &SortKeyPart) -> bool {
    match part {
        SortKeyPart::Bytes(bytes) => bytes.is_empty(),
        SortKeyPart::Text(text) => text.is_empty(),
        SortKeyPart::Float(number) => number.is_infinite(),
        _ => matches!(part, SortKeyPart::Bool(_)),
    }
}

/// The lowest and the highest first byte of this part's type.
fn tags(part: &SortKeyPart) -> (u8, u8) {
    let tag = |part: SortKeyPart| Bytes::from(SortKey::of(part))[0];
    match part {
        SortKeyPart::Integer(_) | SortKeyPart::Unsigned(_) => {
            (tag(i64::MIN.into()), tag(u64::MAX.into()))
        }
        SortKeyPart::Bool(_) => (tag(false.into()), tag(true.into())),
        _ => (tag(part.clone()), tag(part.clone())),
    }
}

const fn number(part: &SortKeyPart) -> Option<f64> {
    match *part {
        SortKeyPart::Integer(number) => Some(number as f64),
        SortKeyPart::Unsigned(number) => Some(number as f64),
        SortKeyPart::Float(number) => Some(number),
        _ => None,
    }
}

/// The name of a part's type, and the option that selects it.
const fn describe(part: &SortKeyPart) -> (&'static str, &'static str) {
    match part {
        SortKeyPart::Integer(_) | SortKeyPart::Unsigned(_) => {
            ("a time or integer", "--as time or --as integer")
        }
        SortKeyPart::Float(_) => ("a float", "--as float"),
        SortKeyPart::Text(_) => ("text in a tuple", "--as tuple"),
        SortKeyPart::Bool(_) => ("a boolean", "--as tuple"),
        _ => ("bytes in a tuple", "--as tuple"),
    }
}
