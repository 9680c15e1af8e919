//! Decides which values of a row have left its history, and so are folded.
//!
//! A fold is for good: a context that covers only some of its writes replaces none of them, and no
//! other version of the function can redo it.

use std::collections::BTreeSet;

use bytes::Bytes;
use meridian_crdt::summary::Extent;
use meridian_crdt::typed::items;
use meridian_crdt::{Context, Dot, DotSet, Row};
use meridian_types::{Hlc, Millis};

/// A background fold waits until one in so many of the leaving writes has settled. On a busy key, each
/// replica's pass would otherwise make all replicas rewrite the row for the last second's writes.
const SETTLED_SHARE: usize = 3;

/// What a write counts beyond its size. It bounds the number of entries in a row.
pub(super) const WRITE_OVERHEAD: usize = 256;

/// The room in a row for the writes that some replica may still lack.
const ROOM: usize = 8 << 20;

/// A row of this size is folded before the next write.
const FULL_BYTES: usize = 16 << 20;

/// How much of a full row stays unfolded, because a client may be about to replace it.
const RECENT_VALUES: usize = 50;
const RECENT_BYTES: usize = 4 << 20;

/// Such a row would soon refuse writes, so it has no room for a history.
const CROWDED_FOLDS: usize = 250;
const CROWDED_BYTES: usize = 24 << 20;

/// A fold of this size is not merged with small changes, but waits for so many others.
const LARGE_FOLD_BYTES: usize = 64 << 10;
const LARGE_FOLDS: usize = 8;

/// A large document stays full, so a fold waits for this much new data.
const WORTHWHILE_BYTES: usize = 1 << 20;

/// Which original writes a table keeps at one time.
#[derive(Clone, Copy, Debug)]
pub(super) struct History {
    /// Those after this time. `None` keeps all, because the function may still be rolled back.
    pub(super) since: Option<Millis>,
    /// Of those, the newest that fit in so many bytes.
    pub(super) bytes: usize,
    pub(super) overhead: usize,
}

/// Each fold rewrites the row, so it waits until a bound is exceeded by half.
const fn exceeds(bytes: usize, bound: usize) -> bool {
    bytes > bound + bound / 2
}

impl History {
    const fn cost(&self, extent: Extent) -> usize {
        extent.bytes + extent.values * self.overhead
    }

    fn has_ended(&self, written: Millis) -> bool {
        self.since.is_some_and(|since| written <= since)
    }

    /// Whether a row of this extent may hold more writes than the history has room for.
    pub(super) const fn may_overflow(&self, extent: Extent) -> bool {
        extent.values > 1 && exceeds(self.cost(extent), self.bytes)
    }

    /// Whether a row of this extent may need a fold before the next write.
    pub(super) const fn may_be_full(&self, extent: Extent) -> bool {
        exceeds(self.cost(extent), ROOM)
    }
}

struct Value {
    dot: Dot,
    stamp: Hlc,
    bytes: usize,
    /// The size of the original writes in it: its own, those in a provisional fold, or none.
    original: Option<usize>,
    is_fold: bool,
}

/// The live values of a row that can be folded, oldest first.
pub(super) struct Values(Vec<Value>);

impl Values {
    /// `deleted` is what range tombstones hide of an item, and the parts that have expired.
    pub(super) fn of(row: &Row, deleted: &DotSet, now: Millis) -> Self {
        let (mut hidden, folds) = (items::hidden_in(row, deleted), row.folded_values(deleted));
        folds.iter().filter(|it| it.is_uneven).for_each(|it| _ = hidden.to_mut().insert(it.dot));
        let folded = BTreeSet::from_iter(folds.iter().map(|it| it.dot));
        let values = row.live(now).filter(|entry| !hidden.contains(entry.dot)).map(|entry| {
            let (bytes, is_fold) =
                (entry.value.as_ref().map_or(0, Bytes::len), folded.contains(&entry.dot));
            let parts = || folds.iter().find(|it| it.dot == entry.dot).map(|it| it.part_bytes);
            let original = if is_fold { parts().filter(|it| *it > 0) } else { Some(bytes) };
            Value { dot: entry.dot, stamp: entry.stamp, bytes, original, is_fold }
        });
        let mut values = Vec::from_iter(values);
        values.sort_by_key(|value| value.stamp);
        Self(values)
    }

    pub(super) fn dots(&self) -> DotSet {
        let mut dots = Vec::from_iter(self.0.iter().map(|value| value.dot));
        dots.sort_unstable();
        dots.into_iter().collect()
    }

    /// The values that a background fold takes, as far as they are `settled`.
    pub(super) fn leaving(&self, history: &History, settled: Option<&DotSet>) -> Option<Context> {
        let all = Vec::from_iter(&self.0);
        let aged = all.partition_point(|it| history.has_ended(it.stamp.millis()));
        let originals =
            |values: &[&Value]| values.iter().filter(|it| it.original.is_some()).count();
        let folds = all.len() - originals(&all);
        let is_due = exceeds(cost(&all, history), history.bytes)
            || originals(&all[..aged]) > 0
            // Those of two replicas can each hold a part of a document, and only the whole can be compacted.
            || folds > 1 && history.since.is_some();
        let end = aged.max(beyond_bytes(&all, history));
        let leaves = |(at, it): &(usize, &&Value)| *at < end || it.original.is_none();
        let mut leaving = Vec::from_iter(all.iter().enumerate().filter(leaves).map(|(_, it)| *it));
        let waiting = cost(&leaving, history);
        leaving.retain(|it| settled.is_none_or(|dots| dots.contains(it.dot)));
        let is_worthwhile = cost(&leaving, history) >= waiting / SETTLED_SHARE;
        (is_due && is_worthwhile).then(|| fold_of(&leaving)).flatten()
    }

    /// How many milliseconds the row takes to gain so many bytes, at the rate of its newest writes.
    /// `None` if it has too few to tell.
    pub(super) fn time_to_gain(&self, bytes: usize, history: &History, now: Millis) -> Option<u64> {
        let mut gained = 0;
        let first = self.0.iter().rev().find(|value| {
            gained += cost(&[value], history);
            gained >= bytes / 2
        });
        Some(2 * now.since(first?.stamp.millis()))
    }

    /// What to fold before a write with the context `replaced`; nothing unless the row is full.
    ///
    /// The writes from before `exchanged_until` go first, except for the history. If that leaves no
    /// room, the newest ones follow, which the other side of a partition has not seen.
    pub(super) fn overflow(
        &self,
        replaced: &Context,
        history: &History,
        exchanged_until: impl FnOnce() -> Millis,
    ) -> Vec<Context> {
        let mut values = Vec::from_iter(self.0.iter().filter(|it| !replaced.contains(it.dot)));
        let bytes = size(&values);
        let folds = values.iter().filter(|it| it.is_fold).count();
        let is_crowded = folds >= CROWDED_FOLDS || bytes >= CROWDED_BYTES;
        let recent = values.iter().rev().take(RECENT_VALUES).scan(RECENT_BYTES, |left, value| {
            left.checked_sub(value.bytes).map(|rest| *left = rest)
        });
        values.truncate(values.len() - recent.count());
        let is_urgent = is_crowded || exceeds(cost(&values, history), ROOM);
        if !is_urgent && bytes < FULL_BYTES {
            return Vec::new();
        }
        let cut = exchanged_until();
        let exchanged = values.partition_point(|it| it.stamp.millis() < cut);
        let unneeded = if is_crowded { values.len() } else { beyond_bytes(&values, history) };
        let (old, newer) = values.split_at(exchanged.min(unneeded));
        let mut room = if is_crowded { 0 } else { ROOM };
        let kept = newer.iter().take_while(|value| {
            let has_room = room > 0;
            room = room.saturating_sub(cost(&[value], history));
            has_room
        });
        let (kept, newest) = newer.split_at(kept.count());
        // Earlier folds need no room, and would pile up among the writes that stay.
        let (earlier, later): (Vec<_>, Vec<_>) =
            kept.iter().filter(|it| it.original.is_none()).partition(|it| it.stamp.millis() < cut);
        let groups = [[old, &earlier].concat(), [&later, newest].concat()];
        let new = groups.iter().flatten().filter(|it| it.original.is_some());
        let is_worthwhile = is_urgent || new.map(|it| it.bytes).sum::<usize>() >= WORTHWHILE_BYTES;
        groups.iter().filter(|_| is_worthwhile).flat_map(|it| folds_of(it, bytes)).collect()
    }
}

fn size(values: &[&Value]) -> usize {
    values.iter().map(|value| value.bytes).sum()
}

/// What the original writes among these values count towards a bound.
fn cost(values: &[&Value], history: &History) -> usize {
    values.iter().filter_map(|value| value.original).map(|bytes| bytes + history.overhead).sum()
}

/// The number of the oldest values that do not fit in the history's bytes.
fn beyond_bytes(values: &[&Value], history: &History) -> usize {
    let fitting = values.iter().rev().scan(history.bytes, |left, value| {
        left.checked_sub(cost(&[value], history)).map(|rest| *left = rest)
    });
    values.len() - fitting.count()
}

/// The dots of these values; `None` if their fold would change nothing.
fn fold_of(values: &[&Value]) -> Option<Context> {
    let is_change = values.len() > 1 || values.iter().any(|it| it.is_fold && it.original.is_some());
    let mut dots = Vec::from_iter(values.iter().map(|it| it.dot));
    dots.sort_unstable();
    is_change.then(|| dots.into_iter().collect())
}

fn folds_of(values: &[&Value], row_bytes: usize) -> impl Iterator<Item = Context> + use<> {
    let is_large = |it: &&Value| {
        it.original.is_none() && it.bytes >= LARGE_FOLD_BYTES && row_bytes < CROWDED_BYTES
    };
    let (large, others): (Vec<_>, Vec<_>) = values.iter().copied().partition(is_large);
    let is_due = large.len() >= LARGE_FOLDS || row_bytes >= FULL_BYTES;
    fold_of(&others).into_iter().chain(fold_of(&large).filter(|_| is_due))
}

#[cfg(test)]
mod tests {
    use std::ops::RangeInclusive;

    use meridian_crdt::Actor;
    use meridian_types::{Incarnation, NodeId};

    use super::*;

    /// An overhead by which the room holds 100 writes.
    const UNIT: usize = ROOM / 100 + 1;

    fn dot(counter: u64) -> Dot {
        Dot::new(Actor { node: NodeId(1), incarnation: Incarnation(1) }, counter)
    }

    fn dots(counters: RangeInclusive<u64>) -> Context {
        counters.map(dot).collect()
    }

    /// A row with one write for each millisecond.
    fn row(writes: u64, bytes: usize) -> Values {
        let value = |n| {
            let stamp = Hlc::new(Millis(n), 0);
            Value { dot: dot(n), stamp, bytes, original: Some(bytes), is_fold: false }
        };
        Values((1..=writes).map(value).collect())
    }

    fn history(since: Option<u64>, writes: usize) -> History {
        History { since: since.map(Millis), bytes: writes * UNIT, overhead: UNIT }
    }

    #[test]
    fn writes_leave_the_history_by_age_or_by_bytes_once_they_are_settled() {
        let leaving = |writes, history| row(writes, 0).leaving(&history, None);
        assert_eq!(leaving(2, history(Some(1), 100)), None, "one value is no fold");
        assert_eq!(leaving(2, history(Some(2), 100)), Some(dots(1..=2)));
        assert_eq!(leaving(80, history(Some(10), 100)), Some(dots(1..=10)));
        assert_eq!(leaving(30, history(None, 20)), None);
        assert_eq!(leaving(31, history(None, 20)), Some(dots(1..=11)));
        let settled = dots(1..=5);
        assert_eq!(row(31, 0).leaving(&history(None, 20), Some(settled.dots())), Some(settled));
        assert_eq!(
            row(31, 0).leaving(&history(None, 20), Some(dots(1..=3).dots())),
            None,
            "too few"
        );
    }

    #[test]
    fn the_newest_writes_tell_how_fast_a_row_grows() {
        let time =
            |writes, now| row(writes, 0).time_to_gain(20 * UNIT, &history(None, 20), Millis(now));
        assert_eq!([time(9, 10), time(50, 51), time(50, 141)], [None, Some(20), Some(200)]);
    }

    #[test]
    fn a_full_row_keeps_its_history_and_what_a_partition_may_still_replace() {
        let overflow = |writes, cut| {
            row(writes, 0).overflow(&Context::default(), &history(None, 20), || Millis(cut))
        };
        assert_eq!(overflow(199, 11), []);
        assert_eq!(overflow(200, 200), [dots(1..=130)]);
        assert_eq!(overflow(200, 11), [dots(1..=10), dots(111..=150)]);
    }

    #[test]
    fn a_crowded_row_is_not_folded_across_the_lag() {
        let folds = row(5, 5 << 20).overflow(&Context::default(), &history(None, 20), || Millis(3));
        assert_eq!(folds, [dots(1..=2), dots(3..=5)]);
    }
}
