//! Explains bounds of the wrong type in terms of `--as`.
//!
//! The CLI applies the nodes' rule itself, because it also refuses a partition of mixed types, where
//! `--as` is easily forgotten.

use std::time::SystemTime;

use bytes::Bytes;
use meridian_client::{ClientError, Millis, Partition, SortKeyRange};
use meridian_wire::client::bounds::{BoundPart, KeyType, Mismatch, Side, SortRange};

use super::sort_key::{Format, Given};

/// A range as the user wrote it.
#[derive(Default)]
pub(in crate::cli) struct Bounds {
    pub(super) start: Option<Given>,
    pub(super) end: Option<Given>,
    pub(super) prefix: Option<Given>,
}

impl Bounds {
    /// The range with its bounds as bytes, which a node does not check.
    pub(super) fn range(&self) -> SortKeyRange {
        let [start, end] = [&self.start, &self.end].map(|it| it.clone().map(Bytes::from));
        let range = start.into_iter().fold(SortKeyRange::all(), SortKeyRange::start);
        let range = end.into_iter().fold(range, SortKeyRange::end);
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
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis();
        let now = Millis(now.try_into().unwrap_or(u64::MAX));
        for (bound, side) in [(&self.start, Side::Start), (&self.end, Side::End)] {
            for part in bound.iter().flat_map(parts_of) {
                for span in part.other_types() {
                    for key in self.ends_within(span, partition).await? {
                        if let Some(mismatch) = part.misplaced(&key, side, now) {
                            return Ok(Some(explain(&part, &key, mismatch)));
                        }
                    }
                }
            }
        }
        Ok(None)
    }

    /// The first and the last sort key of the range within a span, or none.
    async fn ends_within(
        &self,
        span: SortRange,
        partition: &Partition,
    ) -> Result<Vec<Bytes>, ClientError> {
        let [start, end] = [&self.start, &self.end].map(|it| it.clone().map(Bytes::from));
        let span = span.within(&SortRange { start: start.unwrap_or_default(), end });
        if span.is_empty() {
            return Ok(Vec::new());
        }
        let range = span.end.into_iter().fold(self.range().start(span.start), SortKeyRange::end);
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
    for part in parts_of(key) {
        for span in part.other_types() {
            // The ends of the partition are read last, because a deleted range makes that slow.
            if !all.ends_within(span, partition).await?.is_empty()
                && let [first, last] = &all.ends_within(part.all_types(), partition).await?[..]
                && let Some(mismatch) = part.mismatch(last).and(part.mismatch(first))
            {
                return Ok(Some(explain(&part, first, mismatch)));
            }
        }
    }
    Ok(None)
}

fn parts_of(bound: &Given) -> Vec<BoundPart> {
    match bound {
        Given::Text(text) => BoundPart::of_text(text),
        Given::Tuple(tuple) => BoundPart::of_tuple(&Bytes::from(tuple.clone())),
        // Bytes can stand for any type.
        Given::Bytes(_) => Vec::new(),
    }
}

fn explain(part: &BoundPart, key: &[u8], Mismatch { found, given }: Mismatch) -> String {
    let advice = match found {
        _ if !part.is_first() => "that type in the tuple",
        KeyType::PlainText => "--as text",
        KeyType::PlainBytes => "--as base64",
        KeyType::Integer => "--as time or --as integer",
        KeyType::Float => "--as float",
        KeyType::Text | KeyType::Bytes | KeyType::Bool => "--as tuple",
    };
    let (key, found, given) = (Format::Text.show(key), found.name(), given.name());
    format!("the sort key {key} has {found} where the command has {given}; use {advice}")
}
