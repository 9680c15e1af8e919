//! Tells when a context cannot remove what it saw, because a final fold cannot be divided.

use meridian_types::Millis;

use super::{Record, Records};
use crate::{Context, DotSet, Row};

impl Row {
    /// Whether a live final fold has a client write that `context` covers, and would survive a write
    /// with that context. `hidden` is what range tombstones hide of an item.
    #[must_use]
    pub fn is_partly_covered_by(&self, context: &Context, hidden: &DotSet, now: Millis) -> bool {
        let survives = |fold: &Record| {
            [context.dots(), hidden]
                .iter()
                .all(|dots| !dots.contains(fold.value) && !fold.sources.is_subset(dots))
        };
        // Closed gaps put replaced writes among the sources. One that its replacer could not remove
        // is left out too, but that write has been reported.
        let has_seen_write =
            |fold: &Record| !fold.sources.intersection(context.dots()).is_subset(&fold.replaced);
        Records::of(self).all.iter().any(|(_, fold)| {
            !fold.is_provisional()
                && survives(fold)
                && has_seen_write(fold)
                && self.live(now).any(|entry| entry.dot == fold.value)
        })
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use meridian_types::{ConflictPolicy, Hlc, Incarnation, NodeId};

    use super::*;
    use crate::{Actor, Delta, Dot, Entry, RowVersion, VnodeClock};

    const NOW: Millis = Millis(1_000);
    const DEADLINE: Millis = Millis(1_000_000);

    fn dot(counter: u64) -> Dot {
        Dot::new(Actor { node: NodeId(1), incarnation: Incarnation(7) }, counter)
    }

    fn context(counters: &[u64]) -> Context {
        counters.iter().copied().map(dot).collect()
    }

    fn put(row: &mut Row, counter: u64, seen: &[u64]) {
        let (value, expires) = (Some(Bytes::from(counter.to_string())), Some(DEADLINE));
        let entry = Entry { dot: dot(counter), stamp: Hlc(counter), expires, value };
        row.apply_keeping_context(
            ConflictPolicy::Siblings,
            Delta { entry, context: context(seen) },
        );
    }

    /// Folds all values on a replica that has every earlier dot. The record takes the next dot.
    fn fold(row: &mut Row, counter: u64) {
        let mut clock = VnodeClock::default();
        (1..counter).for_each(|it| _ = clock.insert(dot(it)));
        let all = clock.to_context();
        let version = RowVersion { row: row.clone(), clock: clock.into() };
        let fold = version.plan_folds(&all, 0, NOW).remove(0);
        let value = fold.value_delta(dot(counter), Bytes::from_static(b"merged"));
        for delta in [fold.record_delta(dot(counter + 1), dot(counter)), value] {
            row.apply_keeping_context(ConflictPolicy::Siblings, delta);
        }
    }

    /// The writes 2, 4 and 5, folded under the dot 6. Other keys have taken 1 and 3.
    fn folded() -> Row {
        let mut row = Row::default();
        for counter in [2, 4, 5] {
            put(&mut row, counter, &[]);
        }
        fold(&mut row, 6);
        row
    }

    fn is_partial(row: &Row, seen: &[u64]) -> bool {
        row.is_partly_covered_by(&context(seen), &DotSet::default(), NOW)
    }

    #[test]
    fn a_context_is_partial_if_it_covers_some_writes_of_a_final_fold() {
        let row = folded();
        for seen in [&[1, 2][..], &[1, 2, 3, 4], &[5]] {
            assert!(is_partial(&row, seen), "{seen:?}");
        }
        for seen in [&[][..], &[1], &[3], &[2, 4, 5], &[2, 6]] {
            assert!(!is_partial(&row, seen), "{seen:?}");
        }
    }

    #[test]
    fn a_fold_that_readers_do_not_see_keeps_nothing() {
        let (mut row, seen) = (folded(), context(&[2]));
        assert!(!row.is_partly_covered_by(&seen, &DotSet::default(), DEADLINE));
        for hidden in [&[6][..], &[2, 4, 5]] {
            assert!(!row.is_partly_covered_by(&seen, context(hidden).dots(), NOW), "{hidden:?}");
        }
        put(&mut row, 8, &[2, 4, 5]);
        assert!(!is_partial(&row, &[2]));
    }

    #[test]
    fn a_replaced_write_in_a_closed_gap_is_no_part_of_the_fold() {
        let mut row = Row::default();
        put(&mut row, 1, &[]);
        put(&mut row, 2, &[]);
        put(&mut row, 3, &[2]);
        fold(&mut row, 4);
        put(&mut row, 6, &[]);
        fold(&mut row, 7);
        let folds = row.folded_values(&DotSet::default());
        assert!(folds[0].sources.contains(dot(2)), "the gap is closed");
        assert!(!is_partial(&row, &[2]));
        assert!(is_partial(&row, &[1, 2]));
        assert!(is_partial(&row, &[2, 3]));
    }
}
