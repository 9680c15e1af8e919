//! Finds the values that a watcher must merge into its copy of a lattice to get the row's value.

use std::collections::BTreeMap;

use meridian_types::Millis;

use super::{Record, Records};
use crate::{Context, DotSet, Entry, Row, VnodeClock};

/// What a watcher has of a row, and the removals that the row does not show.
#[derive(Clone, Copy, Debug)]
pub struct Baseline<'a> {
    /// The watcher has the row's value as of this clock.
    pub seen: &'a VnodeClock,
    /// For an item, the writes that range deletes have hidden. The watcher has had those deletes.
    pub hidden: Option<&'a DotSet>,
    /// A fold of writes up to this time may be concurrent with a delete that has been collected.
    pub collected_until: Millis,
    /// The wall clock.
    pub now: Millis,
}

impl Row {
    /// Those of the `visible` entries that a watcher lacks. `None` if an unseen write may have
    /// removed data or changed a TTL, so that the watcher needs the whole value.
    #[must_use]
    pub fn additions<'r>(
        &self,
        visible: &[&'r Entry],
        baseline: &Baseline<'_>,
    ) -> Option<Vec<&'r Entry>> {
        let (records, seen) = (Records::of(self), baseline.seen.dots());
        let is_known = |fold: &Record| fold.inputs.is_subset(seen) || fold.sources.is_subset(seen);
        let by_dot = BTreeMap::from_iter(visible.iter().map(|it| (it.dot, *it)));
        let mut added = Vec::new();
        for entry in self.entries().iter().filter(|it| !seen.contains(it.dot)) {
            if entry.describes_fold().is_some() {
                continue;
            }
            let value = *by_dot.get(&entry.dot)?;
            match records.get(entry.dot) {
                Some(fold) if baseline.may_supersede(&records, entry, fold) => return None,
                Some(fold) if is_known(fold) => {
                    added.extend(baseline.may_revive(self, &records, entry, fold).then_some(value));
                }
                Some(_) => added.push(value),
                None if self.write_contexts.get(entry.dot)?.is_empty() => added.push(value),
                None => return None,
            }
        }
        Some(added)
    }
}

impl Baseline<'_> {
    /// Whether a fold may end a value that the watcher has. It can hold an unseen replacement, or
    /// several that together supersede another fold.
    fn may_supersede(&self, records: &Records, value: &Entry, fold: &Record) -> bool {
        fold.inputs.contains(fold.value)
            || !fold.replaced.is_empty()
                && (!fold.inputs.is_subset(self.seen.dots())
                    || value.stamp.millis() <= self.collected_until
                    || records.all.iter().any(|(_, other)| other.sources.is_subset(&fold.replaced)))
    }

    /// Whether a folded value may bring back a write that the watcher has seen removed or expired.
    fn may_revive(&self, row: &Row, records: &Records, value: &Entry, fold: &Record) -> bool {
        let overlaps = |dots: &DotSet| fold.overlaps(dots);
        let may_remove = |other: &Entry| match records.get(other.dot) {
            Some(_) if other.dot == value.dot => false,
            Some(other) => overlaps(&other.replaced),
            None if other.is_renewal() => !fold.renewals.contains(other.dot),
            None if other.describes_fold().is_some() => false,
            None => row.write_contexts.get(other.dot).map(Context::dots).is_none_or(overlaps),
        };
        value.stamp.millis() <= self.collected_until
            || value.expires.is_some() && fold.lifetime.first_deadline <= self.now
            || self.hidden.is_some_and(overlaps)
            || row.entries().iter().any(may_remove)
    }
}
