//! Decides when a row is folded, and which of its values.
//!
//! A context that covers only a part of a folded value replaces none of it. Recent values therefore
//! stay separate: a client may be about to write back what it read before they arrived.

use std::cmp::Reverse;

use bytes::Bytes;
use meridian_crdt::{Context, Entry, Row};
use meridian_types::Millis;

/// A row with fewer values starts no background folds.
pub(super) const MIN_VALUES: usize = 8;

/// A row with this many values, or bytes, is folded before the next write.
const FULL_VALUES: usize = 100;
const FULL_BYTES: usize = 16 << 20;

/// How much of a full row stays separate.
const RECENT_VALUES: usize = 50;
const RECENT_BYTES: usize = 4 << 20;

/// Below this many values, none after the earliest cut is folded.
const EXACT_VALUES: usize = 400;

/// How much stays separate after the cuts. One cut gets at most a third.
const UNCERTAIN_VALUES: usize = 300;
const UNCERTAIN_BYTES: usize = 3 << 20;

/// A row of this size keeps only its earliest cut, because it would soon refuse writes.
const CROWDED_BYTES: usize = 24 << 20;

/// A writer leaves a folded value of this size to the background, so that a burst of small changes
/// does not merge and replicate the whole document every 50 writes.
const LARGE_FOLD_BYTES: usize = 64 << 10;

fn size(entry: &Entry) -> usize {
    entry.value.as_ref().map_or(0, Bytes::len)
}

fn folded_values(row: &Row) -> Context {
    row.entries().iter().filter_map(Entry::describes_fold).collect()
}

fn large_folds(row: &Row) -> impl Fn(&Entry) -> bool {
    let folded = folded_values(row);
    move |entry| size(entry) >= LARGE_FOLD_BYTES && folded.contains(entry.dot)
}

/// Whether background folds continue. Those of two replicas can each hold a part of a document's
/// history, and only the whole can be compacted.
pub(super) fn is_due(row: &Row, now: Millis) -> bool {
    let folded = folded_values(row);
    row.live(now).count() >= MIN_VALUES
        || row.live(now).filter(|entry| folded.contains(entry.dot)).count() > 1
}

/// Divides values into the groups that may be folded, oldest first, and leaves out the others.
///
/// A delete in another datacenter covers the values up to some time soon after one of the cuts, so no
/// fold may span that time.
fn divide<'r>(mut values: Vec<&'r Entry>, cuts: &[Millis]) -> Vec<Vec<&'r Entry>> {
    values.sort_by_key(|entry| entry.stamp);
    let passed = |entry: &Entry| cuts.iter().filter(|cut| **cut <= entry.stamp.millis()).count();
    let shares = cuts.len().max(3);
    let foldable = |run: &[&'r Entry]| {
        let limits = (UNCERTAIN_VALUES / shares, UNCERTAIN_BYTES / shares);
        let kept = if passed(run[0]) == 0 { 0 } else { count_within(run.iter().copied(), limits) };
        run[kept..].to_vec()
    };
    values.chunk_by(|one, other| passed(one) == passed(other)).map(foldable).collect()
}

/// How many of the first values stay within a number and a size.
fn count_within<'r>(
    values: impl Iterator<Item = &'r Entry>,
    (count, bytes): (usize, usize),
) -> usize {
    let rooms = values.take(count).scan(bytes, |room, entry| {
        *room = room.checked_sub(size(entry))?;
        Some(())
    });
    rooms.count()
}

fn contexts(groups: Vec<Vec<&Entry>>) -> Vec<Context> {
    let groups = groups.into_iter().filter(|group| group.len() > 1);
    groups.map(|group| group.iter().map(|entry| entry.dot).collect()).collect()
}

/// The values that writers left to the background, if there are many. They are folded even while a
/// replica is unreachable, because every read and every checked write loads them.
pub(super) fn backlog(row: &Row, cuts: &[Millis], now: Millis) -> Option<Vec<Context>> {
    let is_large_fold = large_folds(row);
    let values = Vec::from_iter(row.live(now).filter(|entry| is_large_fold(entry)));
    (values.len() >= MIN_VALUES).then(|| contexts(divide(values, cuts)))
}

/// The groups to fold before a write with the context `replaced`; none unless the row is full.
pub(super) fn overflow(
    row: &Row,
    replaced: &Context,
    cuts: impl FnOnce() -> Vec<Millis>,
    now: Millis,
) -> Vec<Context> {
    let mut values = Vec::from_iter(row.live(now).filter(|entry| !replaced.contains(entry.dot)));
    let bytes: usize = values.iter().copied().map(size).sum();
    let is_small = bytes < FULL_BYTES;
    if is_small {
        let is_large_fold = large_folds(row);
        values.retain(|entry| !is_large_fold(entry));
        if values.len() < FULL_VALUES {
            return Vec::new();
        }
    }
    values.sort_by_key(|entry| Reverse(entry.stamp));
    let recent = count_within(values.iter().copied(), (RECENT_VALUES, RECENT_BYTES));
    let mut cuts = cuts();
    if bytes >= CROWDED_BYTES {
        cuts = Vec::from_iter(cuts.into_iter().min());
    }
    let is_exact = is_small && row.live(now).count() < EXACT_VALUES;
    let mut older = values.split_off(recent);
    older.retain(|entry| !is_exact || cuts.iter().all(|cut| entry.stamp.millis() < *cut));
    let groups = divide(older, &cuts);
    if is_small && recent + groups.iter().map(Vec::len).sum::<usize>() < FULL_VALUES {
        return Vec::new();
    }
    contexts(groups)
}

#[cfg(test)]
mod tests {
    use meridian_crdt::{Actor, Dot};
    use meridian_types::{Hlc, Incarnation, NodeId};

    use super::*;

    fn dot(counter: u64) -> Dot {
        Dot::new(Actor { node: NodeId(1), incarnation: Incarnation(1) }, counter)
    }

    /// The groups of a row with one value for each millisecond.
    fn groups(values: u64, bytes: usize, cuts: &[u64]) -> Vec<Context> {
        let value = Some(Bytes::from(vec![0; bytes]));
        let entry = |n| Entry {
            dot: dot(n),
            stamp: Hlc::new(Millis(n), 0),
            expires: None,
            value: value.clone(),
        };
        let row = Row::new((1..=values).map(entry), Context::default());
        overflow(
            &row,
            &Context::default(),
            || cuts.iter().copied().map(Millis).collect(),
            Millis(values),
        )
    }

    #[test]
    fn values_after_a_cut_are_folded_only_when_room_runs_out() {
        assert_eq!(groups(399, 1, &[61]), [(1..=60).map(dot).collect()]);
        assert_eq!(
            groups(400, 1, &[61]),
            [1..=60, 161..=350].map(|it| it.map(dot).collect::<Context>())
        );
    }

    #[test]
    fn a_crowded_row_is_not_folded_across_its_earliest_cut() {
        assert_eq!(
            groups(5, 5 << 20, &[5, 3]),
            [1..=2, 3..=5].map(|it| it.map(dot).collect::<Context>())
        );
    }
}
