//! Decides when a row is folded, and which of its values.
//!
//! A context that covers only some writes of a final fold replaces none of them. Folds therefore stay
//! provisional until their writes are settled, or the row runs out of room.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_crdt::typed::items;
use meridian_crdt::{Context, Dot, DotSet, FoldedValue, Row};
use meridian_types::{Hlc, Millis};

/// A row with fewer values starts no background folds.
pub(super) const MIN_VALUES: usize = 8;

/// A row with this many unfolded writes, or bytes, is folded before the next write.
const FULL_VALUES: usize = 100;
const FULL_BYTES: usize = 16 << 20;

/// How much of a full row stays unfolded, because a client may be about to replace it.
const RECENT_VALUES: usize = 50;
const RECENT_BYTES: usize = 4 << 20;

/// The room in a row for older writes that stay separable.
pub(super) const SEPARABLE_BYTES: usize = 8 << 20;

/// The dot, timestamp and length of a part.
const PART_OVERHEAD: usize = 22;

/// Such a row would soon refuse writes, so it has no room for parts.
const CROWDED_FOLDS: usize = 250;
const CROWDED_BYTES: usize = 24 << 20;

/// A separable value of this size is left as it is.
const LARGE_BYTES: usize = 256 << 10;

/// Folded values wait until this many of a similar size can be merged, because each fold replicates
/// its whole content again.
const FAN_IN: usize = 8;

/// A final fold of this size is not merged with small changes.
const LARGE_FINAL_BYTES: usize = 64 << 10;

/// A large document stays full, so a fold waits for this much new data.
const WORTHWHILE_BYTES: usize = 1 << 20;

/// Values to fold together.
#[derive(Debug, PartialEq)]
pub(super) struct Choice {
    pub(super) dots: Context,
    pub(super) is_provisional: bool,
}

impl Choice {
    /// `None` if the fold would change nothing.
    fn of(values: &[&Value], is_provisional: bool) -> Option<Self> {
        let is_change = values.len() > 1 || values.iter().any(|it| it.is_provisional());
        is_change.then(|| Self { dots: values.iter().map(|it| it.dot).collect(), is_provisional })
    }
}

struct Value {
    dot: Dot,
    stamp: Hlc,
    /// Including the parts.
    bytes: usize,
    fold: Option<FoldedValue>,
}

impl Value {
    fn is_provisional(&self) -> bool {
        self.fold.as_ref().is_some_and(|it| it.part_bytes > 0)
    }

    fn is_final(&self) -> bool {
        self.fold.is_some() && !self.is_provisional()
    }

    fn is_split(&self) -> bool {
        self.fold.as_ref().is_some_and(|it| it.is_split)
    }

    /// A final fold counts by its own dot, or replicas behind a slow link would keep merging each other's.
    fn is_in(&self, writes: &DotSet) -> bool {
        let provisional = self.fold.as_ref().filter(|_| self.is_provisional());
        writes.contains(self.dot) || provisional.is_some_and(|it| it.sources.is_subset(writes))
    }

    /// What it takes to keep this value's writes separable.
    fn cost(&self) -> usize {
        match self.fold {
            None if self.bytes < LARGE_BYTES => 2 * self.bytes + PART_OVERHEAD,
            _ if self.is_final() => 0,
            _ => self.bytes,
        }
    }
}

/// The live values of a row that can be folded, oldest first.
pub(super) struct Values {
    values: Vec<Value>,
    /// The size of the parts that wait for collection or expiry.
    dead_bytes: usize,
}

impl Values {
    /// `deleted` is what range tombstones hide of an item, and the parts that have expired.
    pub(super) fn of(row: &Row, deleted: &DotSet, now: Millis) -> Self {
        let mut hidden = items::hidden_in(row, deleted);
        let mut folds =
            BTreeMap::from_iter(row.folded_values(deleted).into_iter().map(|it| (it.dot, it)));
        folds.values().filter(|it| it.is_uneven).for_each(|it| _ = hidden.to_mut().insert(it.dot));
        let values = row.live(now).filter(|entry| !hidden.contains(entry.dot)).map(|entry| {
            let fold = folds.remove(&entry.dot);
            let bytes = entry.value.as_ref().map_or(0, Bytes::len)
                + fold.as_ref().map_or(0, |it| it.part_bytes);
            Value { dot: entry.dot, stamp: entry.stamp, bytes, fold }
        });
        let mut values = Vec::from_iter(values);
        values.sort_by_key(|value| value.stamp);
        Self { values, dead_bytes: folds.values().map(|it| it.part_bytes).sum() }
    }

    pub(super) const fn len(&self) -> usize {
        self.values.len()
    }

    pub(super) fn dots(&self) -> DotSet {
        self.values.iter().map(|value| value.dot).collect()
    }

    pub(super) fn has_parts(&self) -> bool {
        self.values.iter().any(Value::is_provisional)
    }

    pub(super) fn are_in(&self, writes: &DotSet) -> bool {
        self.values.iter().all(|value| value.is_in(writes))
    }

    /// Whether background folds continue. Those of two replicas can each hold a part of a document's
    /// history, and only the whole can be compacted.
    pub(super) fn is_due(&self) -> bool {
        let folds = self.values.iter().filter(|value| value.fold.is_some());
        self.len() >= MIN_VALUES || self.has_parts() || folds.count() > 1
    }

    /// What to fold in the background. Every read of a split fold merges its parts, so it does not wait.
    pub(super) fn settle(&self, settled: &DotSet) -> Vec<Choice> {
        let (settled, others): (Vec<_>, Vec<_>) =
            self.values.iter().partition(|it| it.is_in(settled));
        Choice::of(&settled, false).into_iter().chain(split_folds(&others)).collect()
    }

    /// What to fold before a write with the context `replaced`; nothing unless the row is full.
    ///
    /// Without `room` for all separable writes, those from before `exchanged_until` get a final fold,
    /// and then the newest ones, which the other side of a partition has not seen.
    pub(super) fn overflow(
        &self,
        replaced: &Context,
        room: usize,
        exchanged_until: impl FnOnce() -> Millis,
    ) -> Vec<Choice> {
        let mut values = Vec::from_iter(self.values.iter().filter(|it| !replaced.contains(it.dot)));
        let bytes = size(&values);
        let folds = values.iter().filter(|it| it.fold.is_some()).count();
        let is_crowded = folds >= CROWDED_FOLDS || bytes >= CROWDED_BYTES;
        let is_urgent = is_crowded || values.len() - folds >= FULL_VALUES;
        if !is_urgent && bytes < FULL_BYTES {
            return Vec::new();
        }
        let recent = values.iter().rev().take(RECENT_VALUES).scan(RECENT_BYTES, |left, value| {
            left.checked_sub(value.bytes).map(|rest| *left = rest)
        });
        values.truncate(values.len() - recent.count());

        let mut room = if is_crowded { 0 } else { room.saturating_sub(self.dead_bytes) };
        let is_short = values.iter().map(|it| it.cost()).sum::<usize>() >= room;
        let cut = if is_short { exchanged_until() } else { Millis(0) };
        let (old, newer) = values.split_at(values.partition_point(|it| it.stamp.millis() < cut));
        let kept = newer.iter().take_while(|value| {
            let has_room = room > 0;
            room = room.saturating_sub(value.cost());
            has_room
        });
        let (kept, newest) = newer.split_at(kept.count());
        let mut choices = provisional_folds(kept);
        choices.extend([old, newest].into_iter().flat_map(|it| final_folds(it, bytes)));
        values.retain(|it| {
            !it.is_final() && choices.iter().any(|choice| choice.dots.contains(it.dot))
        });
        if is_urgent || size(&values) >= WORTHWHILE_BYTES { choices } else { Vec::new() }
    }
}

fn size(values: &[&Value]) -> usize {
    values.iter().map(|value| value.bytes).sum()
}

fn split_folds(values: &[&Value]) -> impl Iterator<Item = Choice> {
    values.iter().filter(|it| it.is_split()).filter_map(|it| Choice::of(&[it], true))
}

fn provisional_folds(values: &[&Value]) -> Vec<Choice> {
    let mut tiers: BTreeMap<Option<u32>, Vec<&Value>> = BTreeMap::new();
    for value in
        values.iter().filter(|it| it.bytes < LARGE_BYTES && !it.is_final() && !it.is_split())
    {
        tiers
            .entry(value.is_provisional().then(|| value.bytes.ilog(FAN_IN)))
            .or_default()
            .push(value);
    }
    let due = tiers.values().filter(|values| values.len() >= FAN_IN);
    due.filter_map(|values| Choice::of(values, true)).chain(split_folds(values)).collect()
}

fn final_folds(values: &[&Value], row_bytes: usize) -> impl Iterator<Item = Choice> {
    let is_large =
        |it: &&Value| it.is_final() && it.bytes >= LARGE_FINAL_BYTES && row_bytes < CROWDED_BYTES;
    let (large, others): (Vec<_>, Vec<_>) = values.iter().copied().partition(is_large);
    let is_due = large.len() >= FAN_IN || row_bytes >= FULL_BYTES;
    Choice::of(&others, false).into_iter().chain(Choice::of(&large, false).filter(|_| is_due))
}

#[cfg(test)]
mod tests {
    use std::ops::RangeInclusive;

    use meridian_crdt::Actor;
    use meridian_types::{Incarnation, NodeId};

    use super::*;

    fn dot(counter: u64) -> Dot {
        Dot::new(Actor { node: NodeId(1), incarnation: Incarnation(1) }, counter)
    }

    fn choice(counters: RangeInclusive<u64>, is_provisional: bool) -> Choice {
        Choice { dots: counters.map(dot).collect(), is_provisional }
    }

    /// The folds of a row with one write for each millisecond.
    fn choices(writes: u64, bytes: usize, room: usize, cut: u64) -> Vec<Choice> {
        let value = |n| Value { dot: dot(n), stamp: Hlc::new(Millis(n), 0), bytes, fold: None };
        let values = Values { values: (1..=writes).map(value).collect(), dead_bytes: 0 };
        values.overflow(&Context::default(), room, || Millis(cut))
    }

    #[test]
    fn folds_are_final_only_when_room_runs_out() {
        assert_eq!(choices(99, 1, SEPARABLE_BYTES, 11), []);
        assert_eq!(choices(100, 1, SEPARABLE_BYTES, 11), [choice(1..=50, true)]);
        assert_eq!(choices(500, 1, SEPARABLE_BYTES, 11), [choice(1..=450, true)]);
        assert_eq!(
            choices(100, 0, 20 * PART_OVERHEAD, 11),
            [choice(11..=30, true), choice(1..=10, false), choice(31..=50, false)]
        );
    }

    #[test]
    fn a_crowded_row_is_not_folded_across_the_lag() {
        assert_eq!(
            choices(5, 5 << 20, SEPARABLE_BYTES, 3),
            [choice(1..=2, false), choice(3..=5, false)]
        );
    }
}
