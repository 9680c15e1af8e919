//! Replaces siblings by their merged value without changing what a client's context replaces.
//!
//! A folded value has a new dot, which earlier readers have not seen. Its record lists the client
//! writes that went into it. The value is *superseded*, and counts as expired, once its row has a
//! write whose context covers them all. Joins know nothing of this: see
//! `docs/internals/folding.md`.

mod additions;
mod plan;
mod record;

use meridian_types::Hlc;

use crate::{Dot, DotSet, Entry, Row};
pub use additions::Baseline;
pub use plan::Fold;
pub(crate) use record::Record;

/// The fold records of one row by their dots, decoded once.
#[derive(Clone)]
pub(crate) struct Records(Vec<(Dot, Record)>);

impl Records {
    pub(crate) const NONE: Self = Self(Vec::new());

    pub(crate) fn of(row: &Row) -> Self {
        Self(row.entries().iter().filter_map(|it| Some((it.dot, Record::of(it)?))).collect())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The record of the folded value with this dot.
    pub(crate) fn get(&self, value: Dot) -> Option<&Record> {
        self.0.iter().map(|(_, record)| record).find(|record| record.value == value)
    }

    /// The entries that show that clients have replaced every source of a fold.
    pub(crate) fn superseding<'a>(
        &'a self,
        row: &'a Row,
        fold: &'a Record,
    ) -> impl Iterator<Item = Dot> + 'a {
        let writes = row.entries().iter().filter(|entry| self.get(entry.dot).is_none());
        let writes = writes.filter_map(|it| Some((it.dot, row.write_contexts.get(it.dot)?.dots())));
        let folded_writes = self.0.iter().map(|(dot, record)| (*dot, &record.replaced));
        let all = writes.chain(folded_writes);
        all.filter(|(_, replaced)| fold.sources.is_subset(replaced)).map(|(dot, _)| dot)
    }

    /// The sources of the folded values that include a write made after `stamp`.
    pub(crate) fn sources_after(&self, row: &Row, stamp: Hlc) -> DotSet {
        let later = row.entries().iter().filter(|entry| entry.stamp > stamp);
        let mut sources = DotSet::default();
        later.filter_map(|it| self.get(it.dot)).for_each(|it| sources.union_with(&it.sources));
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
    /// The dots of the folded values that consist only of these writes, and of their records.
    pub(crate) fn folds_of(&self, writes: &DotSet) -> impl Iterator<Item = Dot> {
        let records = Records::of(self).0.into_iter();
        records.filter(|(_, it)| it.sources.is_subset(writes)).flat_map(|(dot, it)| [dot, it.value])
    }

    /// The dots of the superseded folded values, their records and the writes that supersede them.
    /// Collecting only some of these entries could make a value visible again.
    #[must_use]
    pub fn superseded_folds(&self) -> Vec<Dot> {
        let (records, mut dots) = (Records::of(self), Vec::new());
        for (dot, record) in records.0.iter().filter(|(_, it)| self.entry(it.value).is_some()) {
            let mut writes = records.superseding(self, record).peekable();
            if writes.peek().is_some() {
                dots.extend(writes.chain([*dot, record.value]));
            }
        }
        dots
    }
}
