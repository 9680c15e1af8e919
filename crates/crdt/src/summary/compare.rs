//! Compares outlines with each other and with clocks, where they differ only by additions.

use super::{Summary, sum_of};
use crate::{Context, DotSet, Entry, Row, RowVersion, VnodeClock};

/// The join of versions that differ only by additions.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Union {
    /// The first version with the additions of the others.
    pub row: Row,
    /// The additions that each version lacks, in the order of the versions.
    pub lacking: Vec<Row>,
}

impl Union {
    /// `None` unless the versions hold the same entries wherever two of them cover a dot, and all
    /// other entries are listed additions. Only the whole rows can be joined then.
    #[must_use]
    pub fn of(versions: &[&RowVersion]) -> Option<Self> {
        let covered = Vec::from_iter(versions.iter().map(|it| it.row.full_context(&it.clock)));
        let (first, mut added) = (&versions.first()?.row, Vec::new());
        for (other, theirs) in versions.iter().zip(&covered).skip(1) {
            let (only_first, only_other) =
                (beyond(first, theirs)?, beyond(&other.row, &covered[0])?);
            let common = |row: &Row, own: &[&Entry]| {
                row.set_digest().wrapping_sub(sum_of(own.iter().copied()))
            };
            if common(first, &only_first) != common(&other.row, &only_other) {
                return None;
            }
            added.extend(only_other);
        }
        let has_removed = |entry: &&Entry| {
            let mut all = versions.iter().zip(&covered);
            all.any(|(it, seen)| seen.contains(entry.dot) && it.row.entry(entry.dot) != Some(entry))
        };
        if added.iter().any(has_removed) {
            return None;
        }
        let mut row = first.clone();
        row.absorb(crate::ConflictPolicy::Siblings, Row::of_additions(added.into_iter().cloned()));
        let lacking = covered.iter().map(|seen| {
            Row::of_additions(row.entries().iter().filter(|it| !seen.contains(it.dot)).cloned())
        });
        Some(Self { lacking: lacking.collect(), row })
    }
}

/// The entries that `seen` does not cover; `None` unless all are additions.
fn beyond<'r>(row: &'r Row, seen: &Context) -> Option<Vec<&'r Entry>> {
    let entries = row.entries().iter().filter(|it| !seen.contains(it.dot));
    entries.map(|it| row.is_addition(it).then_some(it)).collect()
}

#[doc(hidden)]
impl Row {
    /// An outline that says nothing about the entries that it leaves out.
    #[must_use]
    pub fn of_some_additions(additions: impl IntoIterator<Item = Entry>) -> Self {
        Self::outline(Summary::default(), additions)
    }

    /// Whether it has an entry that is not `seen`. `None` if only the whole row can tell.
    #[must_use]
    pub fn has_unseen(&self, seen: &DotSet) -> Option<bool> {
        let ends = self.summary().map_or(&[][..], Summary::ends);
        let has_unseen = self.entries().iter().chain(ends).any(|it| !seen.contains(it.dot));
        (has_unseen || self.lists_all_unseen(seen)).then_some(has_unseen)
    }

    /// Whether all entries that it leaves out are `seen`.
    #[must_use]
    pub fn lists_all_unseen(&self, seen: &DotSet) -> bool {
        self.summary().is_none_or(|it| it.writes.is_subset(seen))
    }

    /// What a replica with this clock lacks of the row, if that is [some](Self::of_some_additions)
    /// of its additions. Without them the row would not be [news](Self::is_news_to) to it.
    #[must_use]
    pub fn additions_for(&self, puller: &VnodeClock) -> Option<Self> {
        assert!(self.lists_all_unseen(puller.dots()), "the summary hides news");
        let missing = Vec::from_iter(self.entries().iter().filter(|it| !puller.contains(it.dot)));
        let is_part = self.summary.is_some() || missing.len() < self.entries().len();
        (is_part && self.context().is_empty() && missing.iter().all(|it| self.is_addition(it)))
            .then(|| Self::of_some_additions(missing.into_iter().cloned()))
    }

    /// The outline without the values that a reader has already: the merged one, and the entries
    /// that `known` covers. It serves only for a [`Union`] after that reader's version.
    #[must_use]
    pub fn abridged(mut self, known: &Context) -> Self {
        let Some(mut summary) = self.summary.take() else { return self };
        let (older, listed): (Vec<_>, Vec<_>) =
            self.entries().iter().partition(|it| known.contains(it.dot));
        older.iter().for_each(|it| _ = summary.seen.insert(it.dot));
        (summary.digest, summary.merged) = (summary.digest.wrapping_add(sum_of(older)), None);
        Self::outline(*summary, listed.into_iter().cloned())
    }
}
