//! Where each range delete of a partition hid values, so that a watcher gets only those that it missed.
//!
//! Range tombstones cannot tell that, because a later one replaces those that it covers.
//!
//! INVARIANT: every hidden value lies in a trim that does not list it as hidden before, unless
//! another write has replaced it.

use bytes::Bytes;
use meridian_types::varint::{DecodeError, Reader, put_bytes, put_u64};
use xxhash_rust::xxh3::xxh3_64;

use super::deleted::{append_annex, decode_value};
use super::{Deleted, SortRange};
use crate::{CounterSet, DotSet, Row};

/// Beyond this number, trims are merged.
const MAX_TRIMS: usize = 16;
/// A merged trim with more writers counts as a part of the next write.
const MAX_WRITERS: usize = 32;
const WHAT: &str = "trim log";

/// The effect of one or more range deletes.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Trim {
    /// Includes the sort keys of the values that they hid.
    pub range: SortRange,
    /// These writes were already hidden there.
    pub hidden_before: DotSet,
    /// Covers their dots. Empty stands for the write that stores the log.
    dots: DotSet,
    /// The number of trims that were merged into this one.
    count: u32,
}

impl Trim {
    /// A trim by the write that stores the log.
    #[must_use]
    pub fn new(range: SortRange, hidden_before: DotSet) -> Self {
        Self { range, hidden_before, dots: DotSet::default(), count: 1 }
    }

    /// Whether a watcher that has seen these writes has had its deletes.
    #[must_use]
    pub fn is_seen(&self, seen: &DotSet) -> bool {
        self.dots.is_subset(seen)
    }

    fn merged(&self, other: &Self) -> Self {
        let start = (&self.range.start).min(&other.range.start).clone();
        let end = self.range.end.clone().zip(other.range.end.clone()).map(|(a, b)| a.max(b));
        let mut dots = DotSet::default();
        for (actor, counters) in self.dots.actors().chain(other.dots.actors()) {
            dots.insert_counters(actor, &CounterSet::up_to(counters.highest()));
        }
        if self.dots.is_empty() || other.dots.is_empty() || dots.actors().count() > MAX_WRITERS {
            dots = DotSet::default();
        }
        Self {
            range: SortRange { start, end },
            hidden_before: self.hidden_before.intersection(&other.hidden_before),
            dots,
            count: self.count.saturating_add(other.count),
        }
    }

    fn encode(&self, out: &mut Vec<u8>) {
        put_u64(out, self.count.into());
        put_bytes(out, &self.range.start);
        put_bytes(out, self.range.end.as_deref().unwrap_or_default());
        put_bytes(out, &self.hidden_before.to_bytes());
        put_bytes(out, &self.dots.to_bytes());
    }

    fn decode_all(log: &Bytes) -> Result<Vec<Self>, DecodeError> {
        let (mut reader, mut trims) = (Reader::new(log), Vec::new());
        while reader.remaining() > 0 {
            let (count, start) = (reader.u32(WHAT)?, reader.shared_bytes(log, WHAT)?);
            let end = Some(reader.shared_bytes(log, WHAT)?).filter(|end| !end.is_empty());
            let hidden_before = DotSet::from_bytes(reader.bytes(WHAT)?)?;
            let dots = DotSet::from_bytes(reader.bytes(WHAT)?)?;
            trims.push(Self { range: SortRange { start, end }, hidden_before, dots, count });
        }
        Ok(trims)
    }
}

/// The trims of a partition, oldest first.
#[derive(Clone, Debug, Default)]
pub struct TrimLog(Vec<Trim>);

impl TrimLog {
    /// The union of the siblings in the row at [`super::Position::Deleted`].
    ///
    /// # Errors
    /// A value is malformed.
    pub fn of(row: &Row) -> Result<Self, DecodeError> {
        let mut all = Vec::new();
        for entry in row.entries() {
            let Some(value) = &entry.value else { continue };
            let (deleted, annex) = decode_value(value)?;
            // Release 0.1.1 writes no log, and may keep one that its own deletes outdate.
            let hash = xxh3_64(&deleted.to_value().unwrap_or_default()).to_be_bytes();
            let trims = if annex.starts_with(&hash) {
                Trim::decode_all(&annex.slice(hash.len()..))?
            } else {
                let ranges = deleted.tombstones().iter().map(|it| it.range.clone());
                ranges.map(|range| Trim::new(range, DotSet::default())).collect()
            };
            for mut trim in trims {
                if trim.dots.is_empty() {
                    trim.dots.insert(entry.dot);
                }
                if !all.contains(&trim) {
                    all.push(trim);
                }
            }
        }
        if row.entries().len() > 1 {
            all.sort_by_key(|trim| std::cmp::Reverse(trim.count));
        }
        Ok(Self(all))
    }

    /// The trims.
    #[must_use]
    pub fn trims(&self) -> &[Trim] {
        &self.0
    }

    /// Adds the newest trim.
    pub fn push(&mut self, trim: Trim) {
        self.0.push(trim);
    }

    /// The row's value with these tombstones; `None` without any.
    #[must_use]
    pub fn into_value(mut self, deleted: &Deleted) -> Option<Bytes> {
        let mut value = deleted.to_value()?;
        while self.0.len() > MAX_TRIMS {
            self.merge_one_pair();
        }
        let mut annex = xxh3_64(&value).to_be_bytes().to_vec();
        self.0.iter().for_each(|trim| trim.encode(&mut annex));
        append_annex(&mut value, annex.into());
        Some(value.into())
    }

    /// Merges the neighbours that are smallest for their age. A watcher then gets old deletes again
    /// only in proportion to those that it has missed.
    fn merge_one_pair(&mut self) {
        let (mut newer, mut best) = (0.0, (f64::INFINITY, 0));
        for (at, pair) in self.0.windows(2).enumerate().rev() {
            let share = (f64::from(pair[0].count) + f64::from(pair[1].count)) / newer;
            if share < best.0 {
                best = (share, at);
            }
            newer += f64::from(pair[1].count);
        }
        let later = self.0.remove(best.1 + 1);
        self.0[best.1] = self.0[best.1].merged(&later);
    }
}
