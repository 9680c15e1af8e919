//! Ranges of sort keys.

use bytes::Bytes;

use crate::typed::stream::after;

/// A range of sort keys. The default has all of them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SortRange {
    /// The first sort key.
    pub start: Bytes,
    /// The sort key before which it ends.
    pub end: Option<Bytes>,
}

impl SortRange {
    /// One sort key.
    #[must_use]
    pub fn only(key: Bytes) -> Self {
        Self { end: Some(after(&key)), start: key }
    }

    /// The sort keys that start with these bytes.
    #[must_use]
    pub fn prefix(prefix: Bytes) -> Self {
        let last = prefix.iter().rposition(|byte| *byte < u8::MAX);
        let end = last.map(|at| [&prefix[..at], &[prefix[at] + 1]].concat().into());
        Self { start: prefix, end }
    }

    /// What follows a sort key in one direction.
    #[must_use]
    pub fn beyond(key: Bytes, reverse: bool) -> Self {
        match reverse {
            true => Self { start: Bytes::new(), end: Some(key) },
            false => Self { start: after(&key), end: None },
        }
    }

    /// The intersection.
    #[must_use]
    pub fn within(&self, other: &Self) -> Self {
        let end = self.end.iter().chain(&other.end).min().cloned();
        Self { start: (&self.start).max(&other.start).clone(), end }
    }

    /// Divides it into ascending parts at the bounds of other ranges.
    #[must_use]
    pub fn divided_by<'a>(&'a self, others: impl Iterator<Item = &'a Self>) -> Vec<Self> {
        let bounds = others.flat_map(|it| it.end.iter().chain([&it.start]));
        let mut starts = Vec::from_iter(bounds.chain([&self.start]).filter(|it| self.contains(it)));
        starts.sort_unstable();
        starts.dedup();
        let ends = starts.iter().skip(1).map(|&next| Some(next.clone())).chain([self.end.clone()]);
        starts.iter().zip(ends).map(|(&start, end)| Self { start: start.clone(), end }).collect()
    }

    /// Whether it has no sort key.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        !self.contains(&self.start)
    }

    /// Whether it has this sort key.
    #[must_use]
    pub fn contains(&self, key: &[u8]) -> bool {
        *self.start <= *key && self.end.as_deref().is_none_or(|end| key < end)
    }
}
