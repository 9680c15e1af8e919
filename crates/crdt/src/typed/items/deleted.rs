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

    fn encode(&self, out: &mut Vec<u8>) {
        let Self { range, cleared, swept } = self;
        out.push(u8::from(range.end.is_some()) * HAS_END + u8::from(swept.is_some()) * IS_SWEPT);
        for key in [&range.start].into_iter().chain(&range.end) {
            put_bytes(out, key);
        }
        for dots in [cleared].into_iter().chain(swept) {
            put_bytes(out, &dots.to_bytes());
        }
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

/// Adds bytes to a value as the start of an empty, swept range, which release 0.1.1 can read.
pub(super) fn append_annex(value: &mut Vec<u8>, annex: Bytes) {
    let range = SortRange { start: annex, end: Some(Bytes::new()) };
    RangeTombstone { range, cleared: DotSet::default(), swept: Some(DotSet::default()) }
        .encode(value);
}

/// The tombstones of one value, and its annex.
pub(super) fn decode_value(value: &Bytes) -> Result<(Deleted, Bytes), DecodeError> {
    let (mut reader, mut tombstones, mut annex) = (Reader::new(value), Vec::new(), Bytes::new());
    if reader.u8(WHAT)? != VERSION {
        return Err(reader.invalid(WHAT));
    }
    while reader.remaining() > 0 {
        match RangeTombstone::decode(&mut reader, value)? {
            empty if empty.range.is_empty() => annex = empty.range.start,
            tombstone => tombstones.push(tombstone),
        }
    }
    Ok((Deleted(tombstones), annex))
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
            let (sibling, _) = decode_value(value)?;
            if all.0.is_empty() {
                all = sibling;
            } else {
                sibling.0.into_iter().for_each(|tombstone| all.add(tombstone));
            }
        }
        Ok(all)
    }

    /// The row's value before its annex; `None` without tombstones.
    pub(super) fn to_value(&self) -> Option<Vec<u8>> {
        let mut out = vec![VERSION];
        self.0.iter().for_each(|tombstone| tombstone.encode(&mut out));
        (!self.0.is_empty()).then_some(out)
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
        range.divided_by(self.0.iter().map(|it| &it.range))
    }
}
