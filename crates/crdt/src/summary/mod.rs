//! Lets a replica serve a long row without reading it.
//!
//! A table with a lattice keeps its original writes, so a row can have thousands of entries. A
//! replica derives a [`Summary`] of the older ones, which is neither replicated nor needed. An
//! *outline* is a [`Row`] that lists only the other entries, and carries that summary.
//!
//! INVARIANT: the entries of an outline are [additions](Row::is_addition). A write of any other kind
//! changes what the older entries mean, so the store discards the summary.
//!
//! Replicas summarise at different times. Their outlines can still be compared, because a
//! [set digest](Row::set_digest) is a sum over the entries: see `docs/internals/folding.md`.

mod codec;
mod compare;

use bytes::Bytes;
use meridian_types::{Hlc, Millis, Mutation, broken};

use crate::write_contexts::{MAX_LINEAGE_RANGES, ranges, without_gaps};
use crate::{Context, DotSet, Entry, Renewal, Row, RowVersion, later_deadline};
pub use compare::Union;

/// Stands for the entries that an outline leaves out.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// Covers them and whatever the row has removed, but no listed entry.
    seen: DotSet,
    /// The sum of their digests.
    digest: u128,
    /// Covers them, and no other entry.
    writes: DotSet,
    /// What they replaced, if all have their write contexts.
    replaced: Option<DotSet>,
    extent: Extent,
    /// The oldest and the newest of their values, emptied. A replica that has lost the row lacks one.
    ends: Vec<Entry>,
    merged: Option<MergedValue>,
}

/// The merge of all values that a row had at one time.
#[derive(Clone, Debug, PartialEq, Eq)]
struct MergedValue {
    /// Identifies the version of the function.
    function: u64,
    /// The listed entries that it includes.
    listed: DotSet,
    value: Bytes,
    stamp: Hlc,
    expires: Option<Millis>,
    /// The first deadline of those values, which ends its use.
    until: Option<Millis>,
    /// See [`MergeResult::dots`].
    dots: Bytes,
}

/// The number and size of a row's values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Extent {
    /// Their number.
    pub values: usize,
    /// Their total size.
    pub bytes: usize,
}

impl Extent {
    /// Measures values by their sizes.
    #[must_use]
    pub fn of(sizes: impl Iterator<Item = usize>) -> Self {
        sizes.fold(Self::default(), |sum, bytes| sum.and(Self { values: 1, bytes }))
    }

    fn of_entries<'e>(entries: impl Iterator<Item = &'e Entry>) -> Self {
        let values = entries.filter(|it| it.expires != Some(Renewal::EXPIRES));
        Self::of(values.flat_map(|it| &it.value).map(Bytes::len))
    }

    const fn and(self, later: Self) -> Self {
        Self { values: self.values + later.values, bytes: self.bytes + later.bytes }
    }
}

impl Summary {
    /// Covers the entries that it stands for.
    #[must_use]
    pub fn writes(&self) -> &DotSet {
        &self.writes
    }

    /// Whether it has a merged value that readers of this version of the function can use at `now`.
    #[must_use]
    pub fn serves(&self, function: u64, now: Millis) -> bool {
        let is_current = |it: &MergedValue| {
            it.until.is_none_or(|until| now < until) || broken(Mutation::SummaryOutlivesDeadline)
        };
        self.merged.as_ref().is_some_and(|it| it.function == function && is_current(it))
    }

    /// The first deadline of the values in its merged value.
    #[must_use]
    pub fn first_deadline(&self) -> Option<Millis> {
        self.merged.as_ref()?.until
    }

    /// The size of its merged value.
    #[must_use]
    pub fn merged_bytes(&self) -> usize {
        self.merged.as_ref().map_or(0, |it| it.value.len())
    }

    /// The newest of its values, emptied, if that is live at `now`. It proves that the row has a value.
    #[must_use]
    pub fn newest(&self, now: Millis) -> Option<&Entry> {
        self.ends.last().filter(|it| it.is_visible(now))
    }

    pub(crate) fn ends(&self) -> &[Entry] {
        &self.ends
    }

    pub(crate) fn merged_dots(&self) -> Option<&Bytes> {
        self.merged.as_ref().map(|it| &it.dots)
    }

    pub(crate) fn seen(&self) -> &DotSet {
        &self.seen
    }

    /// The start of a [lineage](Row::lineage).
    pub(crate) fn lineage(&self) -> Option<Context> {
        let mut dots = self.replaced.clone()?;
        dots.union_with(&self.writes);
        Some(dots.into())
    }
}

fn sum_of<'e>(entries: impl IntoIterator<Item = &'e Entry>) -> u128 {
    entries.into_iter().fold(0, |sum, entry| sum.wrapping_add(entry.digest_after(0)))
}

#[doc(hidden)]
impl Row {
    /// An outline of these additions. Those that the summary covers were removed before they arrived.
    #[must_use]
    pub fn outline(summary: Summary, additions: impl IntoIterator<Item = Entry>) -> Self {
        let mut row =
            Self::of_additions(additions.into_iter().filter(|it| !summary.seen.contains(it.dot)));
        row.summary = Some(Box::new(summary));
        row
    }

    fn of_additions(additions: impl IntoIterator<Item = Entry>) -> Self {
        let mut row = Self::new(additions, Context::default());
        row.write_contexts = crate::write_contexts::WriteContexts::empty_for(row.entries());
        row
    }

    /// The summary of the entries that it leaves out, if this is an outline.
    #[must_use]
    pub fn summary(&self) -> Option<&Summary> {
        self.summary.as_deref()
    }

    /// Whether an entry is a value that replaced nothing, so that it affects no other entry.
    #[must_use]
    pub fn is_addition(&self, entry: &Entry) -> bool {
        entry.is_plain_value() && self.write_contexts.get(entry.dot).is_some_and(Context::is_empty)
    }

    /// A digest of the entries that is the same for a row and for each outline of it.
    #[must_use]
    pub fn set_digest(&self) -> u128 {
        sum_of(self.entries()).wrapping_add(self.summary().map_or(0, |it| it.digest))
    }

    /// Measures the stored values, live or not.
    #[must_use]
    pub fn extent(&self) -> Extent {
        let earlier = self.summary().map(|it| it.extent).unwrap_or_default();
        earlier.and(Extent::of_entries(self.entries().iter()))
    }

    /// The live values that readers merge. In an outline, the first stands for many and has the dot
    /// of none. `None` if the outline cannot [serve](Summary::serves) them.
    #[must_use]
    pub fn merge_inputs(&self, function: u64, now: Millis) -> Option<Vec<Entry>> {
        let Some(summary) = self.summary() else {
            return Some(self.for_readers().live(now).cloned().collect());
        };
        let merged = summary.merged.as_ref().filter(|_| summary.serves(function, now))?;
        let MergedValue { listed, value, stamp, expires, .. } = merged;
        let nobody = crate::Actor { node: Default::default(), incarnation: Default::default() };
        let (dot, value) = (crate::Dot::new(nobody, 1), Some(value.clone()));
        let first = Entry { dot, stamp: *stamp, expires: *expires, value };
        let new = self.entries().iter().filter(|it| !listed.contains(it.dot) && it.is_visible(now));
        Some([first].into_iter().chain(new.cloned()).collect())
    }

    /// The outline with a summary that was made of this row earlier, or of an equal one. `None` if
    /// the row has had a change other than additions since.
    #[must_use]
    pub fn under(&self, mut summary: Summary) -> Option<Self> {
        let (older, listed): (Vec<_>, Vec<_>) =
            self.entries().iter().partition(|it| summary.seen.contains(it.dot));
        let digest = sum_of(older).wrapping_add(self.summary().map_or(0, |it| it.digest));
        let dots: DotSet = listed.iter().map(|it| it.dot).collect();
        // A pull adds to what the row covers.
        let covered = self.summary().map_or(self.context().dots(), Summary::seen);
        summary.seen.union_with(&covered.difference(&dots));
        let fits = digest == summary.digest
            && listed.iter().all(|it| self.is_addition(it) && !summary.seen.contains(it.dot))
            && summary.merged.as_ref().is_none_or(|merged| merged.listed.is_subset(&dots));
        fits.then(|| Self::outline(summary, listed.into_iter().cloned()))
    }
}

impl Entry {
    /// Whether it is a client's value: no tombstone, renewal or fold record.
    #[doc(hidden)]
    #[must_use]
    pub fn is_plain_value(&self) -> bool {
        self.value.is_some() && self.expires != Some(Renewal::EXPIRES)
    }
}

/// The result of a merge function for the [inputs](Row::merge_inputs) of a row.
#[derive(Clone, Debug)]
pub struct MergeResult<'a> {
    /// Identifies the version of the function.
    pub function: u64,
    /// The inputs.
    pub inputs: &'a [Entry],
    /// Their merge.
    pub value: Bytes,
    /// For an item, the encoded dots of all its values, which make its version. Otherwise empty.
    pub dots: Bytes,
}

#[doc(hidden)]
impl RowVersion {
    /// Summarises a row or an outline, except for its newest `keep` additions after `since`. Those
    /// stay listed, because other replicas may still lack them.
    ///
    /// `None` if a renewal names a value that has yet to arrive, which would be no addition.
    #[must_use]
    pub fn summarise(
        &self,
        (keep, since): (usize, Millis),
        merged: Option<MergeResult<'_>>,
    ) -> Option<Summary> {
        let (row, earlier) = (&self.row, self.row.summary());
        let covered = row.reader_context(&self.clock).seen;
        let mut renewals = row.entries().iter().filter_map(Entry::renewal);
        let is_known = |dot| covered.contains(dot) || self.clock.contains(dot);
        if renewals.any(|renewal| !renewal.dots().all(is_known)) {
            return None;
        }
        let is_recent = |it: &&Entry| {
            it.stamp.millis() > since && row.is_addition(it) && !covered.is_closed(it.dot.actor)
        };
        let mut recent = Vec::from_iter(row.entries().iter().filter(is_recent));
        recent.sort_unstable_by_key(|it| std::cmp::Reverse(it.stamp));
        let listed: DotSet = recent.iter().take(keep).map(|it| it.dot).collect();
        let older = row.entries().iter().filter(|it| !listed.contains(it.dot));
        let seen = covered.difference(&listed);

        let mut writes = earlier.map(|it| it.writes.clone()).unwrap_or_default();
        let mut replaced = earlier.map_or(Some(DotSet::default()), |it| it.replaced.clone());
        for entry in older.clone() {
            writes.insert(entry.dot);
            match (&mut replaced, row.write_contexts.get(entry.dot)) {
                (Some(replaced), Some(context)) => replaced.union_with(context.dots()),
                _ => replaced = None,
            }
        }
        if ranges(&writes) > MAX_LINEAGE_RANGES {
            let gaps = without_gaps(&writes).intersection(&self.clock.dots().base());
            writes.union_with(&gaps.difference(&listed));
        }
        let until = earlier.and_then(Summary::first_deadline);
        let merged = merged.map(|MergeResult { function, inputs, value, dots }| MergedValue {
            function,
            listed: listed.clone(),
            value,
            dots,
            stamp: inputs.iter().map(|it| it.stamp).max().unwrap_or_default(),
            expires: inputs.iter().map(|it| it.expires).reduce(later_deadline).flatten(),
            until: inputs.iter().filter_map(|it| it.expires).chain(until).min(),
        });
        Some(Summary {
            seen,
            digest: sum_of(older.clone()).wrapping_add(earlier.map_or(0, |it| it.digest)),
            writes,
            replaced,
            extent: earlier.map(|it| it.extent).unwrap_or_default().and(Extent::of_entries(older)),
            ends: ends_of(row, &listed, since),
            merged,
        })
    }
}

/// The oldest and the newest value of a row or an outline that is live at `cut` and not `listed`.
fn ends_of(row: &Row, listed: &DotSet, cut: Millis) -> Vec<Entry> {
    let (renewed, earlier) = (row.renewed(), row.summary().map_or(&[][..], Summary::ends));
    let values = renewed.entries().iter().chain(earlier);
    let values = values.filter(|it| it.is_visible(cut) && !listed.contains(it.dot));
    let ends = [values.clone().min_by_key(|it| it.stamp), values.max_by_key(|it| it.stamp)];
    ends.into_iter().flatten().map(|it| Entry { value: Some(Bytes::new()), ..*it }).collect()
}
