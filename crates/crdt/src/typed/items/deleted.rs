//! The range tombstones of a partition, which share one row.

use bytes::Bytes;
use meridian_types::varint::{DecodeError, Reader, put_bytes};

use super::SortRange;
use crate::{DotSet, Row};

const VERSION: u8 = 1;
const HAS_END: u8 = 1;
const IS_SWEPT: u8 = 2;
const WHAT: &str = "range tombstone";

/// Hides the writes that a replica had in a range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RangeTombstone {
    /// The sort keys.
    pub range: SortRange,
    /// The clock of the deleting replica.
    pub cleared: DotSet,
    /// A replica that has these writes holds nothing that the tombstone hides.
    pub swept: Option<DotSet>,
}

impl RangeTombstone {
    fn covers(&self, other: &Self) -> bool {
        self.range.within(&other.range) == other.range && other.cleared.is_subset(&self.cleared)
    }

    fn decode(reader: &mut Reader<'_>, value: &Bytes) -> Result<Self, DecodeError> {
        let flags = reader.u8(WHAT)?;
        if flags > HAS_END | IS_SWEPT {
            return Err(reader.invalid(WHAT));
        }
        let start = reader.shared_bytes(value, WHAT)?;
        let end = (flags & HAS_END != 0).then(|| reader.shared_bytes(value, WHAT)).transpose()?;
        let mut dots = || DotSet::from_bytes(reader.bytes(WHAT)?);
        let (cleared, swept) = (dots()?, (flags & IS_SWEPT != 0).then(dots).transpose()?);
        Ok(Self { range: SortRange { start, end }, cleared, swept })
    }
}

/// Range tombstones of which none covers another.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Deleted(Vec<RangeTombstone>);

impl Deleted {
    /// The union of the siblings in the row at [`super::Position::Deleted`].
    ///
    /// # Errors
    /// A value is malformed.
    pub fn of(row: &Row) -> Result<Self, DecodeError> {
        let mut all = Self::default();
        for value in row.entries().iter().filter_map(|entry| entry.value.as_ref()) {
            let (mut reader, is_first) = (Reader::new(value), all.0.is_empty());
            if reader.u8(WHAT)? != VERSION {
                return Err(reader.invalid(WHAT));
            }
            while reader.remaining() > 0 {
                let tombstone = RangeTombstone::decode(&mut reader, value)?;
                if is_first { all.0.push(tombstone) } else { all.add(tombstone) }
            }
        }
        Ok(all)
    }

    /// The row's value; `None` without tombstones.
    #[must_use]
    pub fn to_value(&self) -> Option<Bytes> {
        let mut out = vec![VERSION];
        for RangeTombstone { range, cleared, swept } in &self.0 {
            out.push(
                u8::from(range.end.is_some()) * HAS_END + u8::from(swept.is_some()) * IS_SWEPT,
            );
            for key in [&range.start].into_iter().chain(&range.end) {
                put_bytes(&mut out, key);
            }
            for dots in [cleared].into_iter().chain(swept) {
                put_bytes(&mut out, &dots.to_bytes());
            }
        }
        (!self.0.is_empty()).then(|| out.into())
    }

    /// The tombstones.
    #[must_use]
    pub fn tombstones(&self) -> &[RangeTombstone] {
        &self.0
    }

    /// Adds a tombstone in place of those that it covers.
    pub fn add(&mut self, new: RangeTombstone) {
        if !self.0.iter().any(|old| old.covers(&new)) {
            self.0.retain(|old| !new.covers(old));
            self.0.push(new);
        }
    }

    /// The writes that are hidden at a sort key.
    #[must_use]
    pub fn at(&self, key: &[u8]) -> DotSet {
        let mut hidden = DotSet::default();
        for tombstone in self.0.iter().filter(|it| it.range.contains(key)) {
            hidden.union_with(&tombstone.cleared);
        }
        hidden
    }

    /// Divides a range into ascending parts, within each of which the same writes are hidden.
    #[must_use]
    pub fn divide(&self, range: &SortRange) -> Vec<SortRange> {
        let bounds = self.0.iter().flat_map(|it| it.range.end.iter().chain([&it.range.start]));
        let mut starts =
            Vec::from_iter(bounds.chain([&range.start]).filter(|it| range.contains(it)));
        starts.sort_unstable();
        starts.dedup();
        let ends = starts.iter().skip(1).map(|&next| Some(next.clone())).chain([range.end.clone()]);
        starts
            .iter()
            .zip(ends)
            .map(|(&start, end)| SortRange { start: start.clone(), end })
            .collect()
    }
}
