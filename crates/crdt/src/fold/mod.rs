//! Replaces siblings by their merged value without changing what a client's context replaces.
//!
//! A folded value has a new dot, which earlier readers have not seen. Its record lists the client
//! writes that went into it. The value is *superseded*, and counts as expired, once clients have
//! replaced them all. A *provisional* fold, which only earlier releases make, also keeps those
//! writes as *parts*. If clients replace only some, it is *split*, and readers get the others. Joins know nothing of this: see
//! `docs/internals/folding.md`.

mod additions;
mod partial;
mod plan;
mod record;

use std::borrow::Cow;

use meridian_types::{Hlc, Millis, Mutation, broken};

use crate::renewal::Renewals;
use crate::{Context, Dot, DotSet, Entry, Row};
pub use additions::Baseline;
pub use plan::Fold;
pub(crate) use record::Record;

/// What a row's record says about a folded value.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct FoldedValue {
    /// The dot of the value.
    pub dot: Dot,
    /// Covers the client writes in it.
    pub sources: DotSet,
    /// The size of its parts; 0 for a final fold.
    pub part_bytes: usize,
    /// Whether some of its parts are replaced, and others are not.
    pub is_split: bool,
    /// Whether its remaining parts have different deadlines. It must not be folded then.
    pub is_uneven: bool,
}

/// The fold records of one row, decoded once.
#[derive(Clone, Default)]
pub(crate) struct Records {
    /// With their dots.
    all: Vec<(Dot, Record)>,
    /// What clients have replaced. Only parts need it, so it is empty without them.
    replaced: DotSet,
}

impl Records {
    pub(crate) fn of(row: &Row) -> Self {
        let all = row.entries().iter().filter_map(|it| Some((it.dot, Record::of(it)?))).collect();
        let (records, mut replaced) = (Self { all, ..Self::default() }, DotSet::default());
        if records.all.iter().any(|(_, it)| it.is_provisional()) {
            records.replacements(row).for_each(|(_, dots)| replaced.union_with(dots));
        }
        Self { replaced, ..records }
    }

    /// Also counts the writes that range tombstones hide as replaced.
    fn hiding(&self, hidden: &DotSet) -> Cow<'_, Self> {
        let mut records = Cow::Borrowed(self);
        if !self.is_empty() && !hidden.is_empty() {
            records.to_mut().replaced.union_with(hidden);
        }
        records
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// The record of the folded value with this dot.
    pub(crate) fn get(&self, value: Dot) -> Option<&Record> {
        self.all.iter().map(|(_, record)| record).find(|record| record.value == value)
    }

    /// What the client writes in each entry have replaced.
    fn replacements<'a>(&'a self, row: &'a Row) -> impl Iterator<Item = (Dot, &'a DotSet)> {
        let writes = row.write_contexts.nonempty();
        let writes =
            writes.filter(|(dot, _)| row.entry(*dot).is_some() && self.get(*dot).is_none());
        writes.chain(self.all.iter().map(|(dot, record)| (*dot, &record.replaced)))
    }

    /// The entries that show that clients have replaced a final fold, or parts of a provisional one.
    fn replacing<'a>(&'a self, row: &'a Row, fold: &'a Record) -> impl Iterator<Item = Dot> {
        let has_lost_parts = fold.remainder(&self.replaced).is_some();
        self.replacements(row)
            .filter(move |(_, it)| {
                fold.sources.is_subset(it) || has_lost_parts && fold.overlaps(it)
            })
            .map(|(dot, _)| dot)
    }

    /// The record of a folded value, and the entries that have replaced the value or its parts.
    pub(crate) fn deciding<'a>(&'a self, row: &'a Row, value: Dot) -> impl Iterator<Item = Dot> {
        let own = self.all.iter().filter(move |(_, record)| record.value == value);
        own.flat_map(|(dot, record)| self.replacing(row, record).chain([*dot]))
    }

    pub(crate) fn remaining_parts(&self, fold: &Record) -> Option<Vec<Entry>> {
        fold.remainder(&self.replaced).or_else(|| fold.parts())
    }

    fn has_no_part_left(&self, fold: &Record) -> bool {
        fold.remainder(&self.replaced).is_some_and(|parts| parts.is_empty())
    }

    pub(crate) fn is_superseded(&self, row: &Row, fold: &Record) -> bool {
        match fold.is_provisional() {
            true => self.has_no_part_left(fold),
            false if broken(Mutation::KeepSupersededFold) => false,
            false => self.replacing(row, fold).next().is_some(),
        }
    }

    /// The dots that a context must keep, or the folded writes that it replaces would return.
    pub(crate) fn replaced_by(&self, context: &DotSet) -> DotSet {
        let mut needed = DotSet::default();
        for (_, fold) in &self.all {
            match fold.parts() {
                Some(parts) => needed.union_with(&parts.iter().map(|part| part.dot).collect()),
                None if fold.sources.is_subset(context) => needed.union_with(&fold.sources),
                None => {}
            }
        }
        needed.intersection(context)
    }

    /// Covers the folded writes that were made after `stamp`, or are inseparable from such a write.
    pub(crate) fn sources_after(&self, row: &Row, stamp: Hlc) -> DotSet {
        let later = row.entries().iter().filter(|entry| entry.stamp > stamp);
        let mut sources = DotSet::default();
        for fold in later.filter_map(|it| self.get(it.dot)) {
            let after = |parts: Vec<Entry>| {
                parts.iter().filter(|it| it.stamp > stamp).map(|it| it.dot).collect()
            };
            sources.union_with(fold.parts().map(after).as_ref().unwrap_or(&fold.sources));
        }
        sources
    }
}

impl Entry {
    /// The dot of the folded value that this entry describes, if it is a fold record.
    #[must_use]
    pub fn describes_fold(&self) -> Option<Dot> {
        Record::of(self).map(|record| record.value)
    }
}

impl Row {
    /// The row's folded values, live or not. `hidden` is what range tombstones hide of an item.
    #[must_use]
    pub fn folded_values(&self, hidden: &DotSet) -> Vec<FoldedValue> {
        let renewals = Renewals::of(self);
        let Records { all, replaced } = &*renewals.folds().hiding(hidden);
        let describe = |(_, record): &(Dot, Record)| FoldedValue {
            dot: record.value,
            part_bytes: record.parts.len(),
            is_split: record.remainder(replaced).is_some_and(|parts| !parts.is_empty()),
            is_uneven: self.shortened(&renewals, record.value, hidden).is_some_and(|parts| {
                let last = self.entry(record.value).and_then(|it| renewals.expiry_of(it));
                parts.iter().any(|part| part.expires != last)
            }),
            sources: record.sources.clone(),
        };
        all.iter().map(describe).collect()
    }

    fn shortened(
        &self,
        renewals: &Renewals<'_>,
        value: Dot,
        hidden: &DotSet,
    ) -> Option<Vec<Entry>> {
        let mut parts = renewals.shortened_parts(self.entry(value)?)?;
        parts.retain(|part| !hidden.contains(part.dot));
        Some(parts)
    }

    /// Whether a live value is split. Whatever replaced its parts must stay until it is folded again.
    #[must_use]
    pub fn has_split_fold(&self, hidden: &DotSet, now: Millis) -> bool {
        let mut folds = self.folded_values(hidden).into_iter();
        folds.any(|fold| fold.is_split && self.live(now).any(|it| it.dot == fold.dot))
    }

    /// The view that readers take their values from: [`Self::renewed`], with the remaining parts of
    /// each split or uneven fold in its place.
    #[must_use]
    pub fn for_readers(&self) -> Cow<'_, Self> {
        let renewals = Renewals::of(self);
        let Some(values) = renewals.values() else { return Cow::Borrowed(self) };
        let values = self.unfold(&renewals, values, &DotSet::default());
        Cow::Owned(Self::new(values, self.context().clone()))
    }

    /// Replaces split and uneven folds among some [renewed](Self::renewed) values with their parts.
    pub(crate) fn unfold(
        &self,
        renewals: &Renewals<'_>,
        mut values: Vec<Entry>,
        hidden: &DotSet,
    ) -> Vec<Entry> {
        let (records, mut parts) = (renewals.folds().hiding(hidden), Vec::new());
        values.retain(|&Entry { dot, expires, .. }| {
            let Some(fold) = records.get(dot) else { return true };
            let left = self.shortened(renewals, dot, hidden).or_else(|| {
                let parts = fold.remainder(&records.replaced)?.into_iter();
                Some(parts.map(|part| Entry { expires, ..part }).collect())
            });
            let is_whole = left.is_none();
            parts.extend(left.into_iter().flatten());
            is_whole
        });
        values.append(&mut parts);
        // Concurrent folds share parts, and the longest deadline counts.
        values.sort_by_key(|it| (it.dot, it.expires.map(std::cmp::Reverse)));
        values.dedup_by_key(|it| it.dot);
        values
    }

    /// The dots of the folded values of which nothing is left without these writes, and of their records.
    pub(crate) fn folds_of(&self, writes: &DotSet) -> Vec<Dot> {
        let records = Records::of(self);
        let records = records.hiding(writes);
        let is_gone = |it: &Record| {
            it.sources.is_subset(writes) || it.overlaps(writes) && records.has_no_part_left(it)
        };
        let gone = records.all.iter().filter(|(_, it)| is_gone(it));
        gone.flat_map(|(dot, it)| [*dot, it.value]).collect()
    }

    /// The dots of the superseded and split values, their records and the writes that made them so.
    /// Collecting only some of these entries could make a value visible again.
    #[must_use]
    pub fn superseded_folds(&self) -> Vec<Dot> {
        let (records, mut dots) = (Records::of(self), Vec::new());
        for (dot, record) in records.all.iter().filter(|(_, it)| self.entry(it.value).is_some()) {
            let mut writes = records.replacing(self, record).peekable();
            if writes.peek().is_some() {
                dots.extend(writes.chain([*dot, record.value]));
            }
        }
        dots
    }

    /// A context that drops these values with their parts, and revives no part that they had replaced.
    #[must_use]
    pub fn context_dropping(&self, values: &DotSet) -> Context {
        let (records, mut dots) = (Records::of(self), values.clone());
        for (dot, record) in records.all.iter().filter(|(_, it)| it.is_provisional()) {
            if values.contains(record.value) {
                dots.insert(*dot);
            } else if !values.is_empty() {
                dots.union_with(&record.sources.intersection(&records.replaced));
            }
        }
        dots.into()
    }
}
