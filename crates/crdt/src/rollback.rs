//! Finds the values that keep a result of a merge function's version after its rollback.
//!
//! Readers get the restored version applied to the live values. That undoes the other version
//! unless one of those values has replaced original writes by their merge.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use meridian_types::{Millis, ModuleId};

use crate::fold::Record;
use crate::renewal::Renewals;
use crate::typed::items::hidden_in;
use crate::{DotSet, Entry, Row};

/// Why a rollback may not restore a key, from the surest reason to the weakest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Reason {
    /// The version made a fold, or one of its inputs.
    Folded,
    /// A client wrote with a context while the version was active.
    WrittenBack,
    /// A fold does not name all its makers, and its last write is from that time.
    MaybeFolded,
    /// Such a fold is from another time, a later write has replaced whatever there was to see, or
    /// the value may be an imported one.
    Unknown,
}

impl Reason {
    /// Its name in answers.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Folded => "folded",
            Self::WrittenBack => "written_back",
            Self::MaybeFolded => "maybe_folded",
            Self::Unknown => "unknown",
        }
    }
}

/// The versions of a merge function that a rollback has replaced.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct RolledBack {
    /// Their modules.
    pub modules: BTreeSet<ModuleId>,
    /// When they answered readers.
    pub active: RangeInclusive<Millis>,
    /// When the table received values that were stored elsewhere before, and so lost their origin.
    pub imported: Option<Millis>,
}

impl RolledBack {
    /// A module that was active in this period.
    #[must_use]
    pub fn new(module: ModuleId, active: RangeInclusive<Millis>) -> Self {
        Self { modules: [module].into(), active, imported: None }
    }

    /// The versions of both, with a period that covers both periods.
    #[must_use]
    pub fn and(mut self, other: Self) -> Self {
        let ((start, end), theirs) = (self.active.into_inner(), other.active);
        self.active = start.min(*theirs.start())..=end.max(*theirs.end());
        self.modules.extend(other.modules);
        self
    }

    /// The surest reason why a row is not restored, and the latest live value that has it. `deleted`
    /// is what range tombstones hide of an item.
    #[must_use]
    pub fn unrestored<'r>(
        &self,
        row: &'r Row,
        deleted: &DotSet,
        now: Millis,
    ) -> Option<(Reason, &'r Entry)> {
        let records = row.entries().iter().filter_map(Record::of);
        let records = BTreeMap::from_iter(records.map(|it| (it.value, it)));
        let suspect = |it: &'r Entry| Some((self.reason(row, it, records.get(&it.dot))?, it));
        let mut suspects = Vec::from_iter(row.entries().iter().filter_map(suspect));
        suspects.sort_unstable_by_key(|(reason, it)| (*reason, Reverse((it.stamp, it.dot))));
        let (renewals, hidden) = (Renewals::of(row), hidden_in(row, deleted));
        suspects.into_iter().find(|(_, it)| !hidden.contains(it.dot) && renewals.shows(it, now))
    }

    /// Whether one of the versions made the fold; `None` if its record does not say.
    fn has_made(&self, fold: &Record) -> Option<bool> {
        let mut made = Some(false);
        for module in &self.modules {
            match fold.is_made_by(*module) {
                Some(true) => return Some(true),
                Some(false) => {}
                None => made = None,
            }
        }
        made
    }

    fn reason(&self, row: &Row, entry: &Entry, fold: Option<&Record>) -> Option<Reason> {
        let made = fold.map_or(Some(false), |it| self.has_made(it));
        // A fold keeps what its writes had replaced, and the timestamp of the last one.
        let has_context = match fold {
            Some(fold) => !fold.replaced.is_empty(),
            None => row.write_contexts.get(entry.dot).is_none_or(|it| !it.is_empty()),
        };
        let written = entry.stamp.millis();
        let is_during = self.active.contains(&written);
        match made {
            Some(true) => Some(Reason::Folded),
            _ if is_during && has_context => Some(Reason::WrittenBack),
            None if is_during => Some(Reason::MaybeFolded),
            None => Some(Reason::Unknown),
            Some(false) if self.imported >= Some(*self.active.start()) => Some(Reason::Unknown),
            Some(false) => (has_context && written > *self.active.end()).then_some(Reason::Unknown),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use meridian_types::{ConflictPolicy, Hlc, Incarnation, NodeId};

    use super::*;
    use crate::{Actor, Context, Delta, Dot, Fold, RowVersion};

    const WRONG: ModuleId = ModuleId([1; 32]);
    const RIGHT: ModuleId = ModuleId([2; 32]);
    const ACTOR: Actor = Actor { node: NodeId(1), incarnation: Incarnation(1) };

    /// The wrong version is active from 100 to 200.
    const BEFORE: u64 = 50;
    const DURING: u64 = 150;
    const AFTER: u64 = 250;
    const NOW: Millis = Millis(300);

    #[derive(Default)]
    struct Key(RowVersion);

    impl Key {
        fn dot(&mut self) -> Dot {
            let dot = Dot::new(ACTOR, self.0.clock.highest(ACTOR) + 1);
            Arc::make_mut(&mut self.0.clock).insert(dot);
            dot
        }

        fn apply(mut self, delta: Delta) -> Self {
            self.0.row.apply_keeping_context(ConflictPolicy::Siblings, delta);
            self
        }

        fn context(&self) -> Context {
            self.0.row.reader_context(&self.0.clock)
        }

        fn write(mut self, at: u64, context: Context, edit: fn(&mut Entry)) -> Self {
            let (dot, stamp) = (self.dot(), Hlc::new(Millis(at), 0));
            let value = Some(dot.counter.to_string().into());
            let mut entry = Entry { dot, stamp, expires: None, value };
            edit(&mut entry);
            self.apply(Delta { entry, context })
        }

        fn add(self, at: u64) -> Self {
            self.write(at, Context::default(), |_| {})
        }

        fn replace(self, at: u64, edit: fn(&mut Entry)) -> Self {
            let context = self.context();
            self.write(at, context, edit)
        }

        fn fold(mut self, mark: fn(Fold) -> Fold) -> Self {
            let fold = mark(self.0.plan_folds(&self.context(), 0, NOW).remove(0));
            let (record, value) = (self.dot(), self.dot());
            self.apply(fold.record_delta(record, value)).apply(fold.value_delta(value, "m".into()))
        }

        fn found(&self, deleted: &DotSet) -> Option<(Reason, u64)> {
            let version = RolledBack::new(WRONG, Millis(100)..=Millis(200));
            let (reason, entry) = version.unrestored(&self.0.row, deleted, NOW)?;
            Some((reason, entry.stamp.millis().0))
        }

        fn reason(&self) -> Option<Reason> {
            self.found(&DotSet::default()).map(|(reason, _)| reason)
        }
    }

    fn two(at: u64) -> Key {
        Key::default().add(at).add(at)
    }

    fn wrong(fold: Fold) -> Fold {
        fold.made_by(Some(WRONG))
    }

    fn right(fold: Fold) -> Fold {
        fold.made_by(Some(RIGHT))
    }

    #[test]
    fn original_writes_and_folds_of_other_functions_are_restored() {
        assert_eq!(two(BEFORE).add(DURING).add(AFTER).reason(), None);
        assert_eq!(two(DURING).fold(right).reason(), None);
        assert_eq!(two(DURING).fold(|it| it.made_by(None)).reason(), None);
    }

    #[test]
    fn a_fold_of_the_version_counts_at_any_time_and_through_later_folds() {
        assert_eq!(two(BEFORE).fold(wrong).reason(), Some(Reason::Folded));
        assert_eq!(two(DURING).fold(wrong).add(AFTER).fold(right).reason(), Some(Reason::Folded));
    }

    #[test]
    fn a_fold_of_equal_values_holds_no_result_of_the_function() {
        let add =
            |key: Key| key.write(DURING, Context::default(), |it| it.value = Some("v".into()));
        assert_eq!(add(add(Key::default())).fold(wrong).reason(), None);
    }

    #[test]
    fn a_write_with_a_context_counts_by_its_timestamp_even_inside_a_fold() {
        let written = |at| two(BEFORE).replace(at, |_| {});
        let expected = [None, Some(Reason::WrittenBack), Some(Reason::Unknown)];
        assert_eq!([BEFORE, DURING, AFTER].map(|at| written(at).reason()), expected);
        let folded = |at| written(at).add(at).fold(right).reason();
        assert_eq!([BEFORE, DURING, AFTER].map(folded), expected);
    }

    #[test]
    fn the_latest_value_with_the_surest_reason_is_named() {
        let key = two(BEFORE);
        let context = key.context();
        let key =
            [120, 180, AFTER].iter().fold(key, |key, &at| key.write(at, context.clone(), |_| {}));
        assert_eq!(key.found(&DotSet::default()), Some((Reason::WrittenBack, 180)));
    }

    #[test]
    fn values_that_no_reader_gets_do_not_count() {
        assert_eq!(two(BEFORE).replace(DURING, |it| it.value = None).reason(), None);
        assert_eq!(two(BEFORE).replace(DURING, |it| it.expires = Some(NOW)).reason(), None);
        let context = two(DURING).context();
        let folded = two(DURING).fold(wrong);
        assert_eq!(folded.found(context.dots()), None, "a range tombstone hides its writes");
        let superseded = folded.write(DURING, context, |it| it.value = None);
        assert_eq!(superseded.reason(), None);
        assert_eq!(superseded.add(AFTER).add(AFTER).fold(right).reason(), None);
    }
}
