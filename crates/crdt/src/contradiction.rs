//! Two versions of a row that cannot both be right: what clocks do not explain.
//!
//! Replicas differ all the time, by writes that are under way, and their clocks say so. What they
//! must never do is differ *against* their clocks. Let replica A be read first and B later, when
//! B's clock has everything that A covered. Whatever took an entry away from A is then known to B
//! as well, and has taken it away there, too. So a live entry that B shows and that A had seen must
//! have been in A's row. If it was not, one of the two rows is not what its clock stands for: it was
//! lost, or changed, or came back.
//!
//! This holds while both take writes; equal clocks are the case in which it holds both ways at
//! once. Of entries that show nothing any more it says nothing: markers and what has expired leave
//! replicas at different times (rules 8 and 12).

use bytes::Bytes;
use meridian_types::{Hlc, Millis};
use xxhash_rust::xxh3::xxh3_128;

use crate::renewal::Renewals;
use crate::{ConflictPolicy, Covers, Dot, DotSet, Entry, Row, RowVersion};

/// Names a live entry of one replica, so that another one can check that it has not lost it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LiveEntry {
    /// The row's name within its table.
    pub row: Bytes,
    /// The entry's dot.
    pub dot: Dot,
    /// The entry's timestamp.
    pub stamp: Hlc,
}

impl LiveEntry {
    /// The entries of the row `name` that are live at `cut`. An outline has only some of them.
    pub fn of<'r>(name: &'r Bytes, row: &'r Row, cut: Millis) -> impl Iterator<Item = Self> + 'r {
        let ends = row.summary().into_iter().flat_map(|it| it.ends());
        let live = ends.filter(move |it| it.is_visible(cut)).chain(row.live(cut));
        live.map(|entry| Self { row: name.clone(), dot: entry.dot, stamp: entry.stamp })
    }
}

impl Row {
    /// The entries that are live at a cut: values that do not expire before it, or at it.
    pub fn live(&self, cut: Millis) -> impl Iterator<Item = &Entry> {
        let renewals = Renewals::of(self);
        self.entries().iter().filter(move |entry| renewals.shows(entry, cut))
    }

    /// A digest of the entries that are live at a cut; `None` where there are none. As fixed as
    /// [`Row::digest`].
    #[must_use]
    pub fn live_digest(&self, cut: Millis) -> Option<u128> {
        self.live(cut).fold(None, |before, entry| Some(entry.digest_after(before.unwrap_or(0))))
    }

    /// Whether this row, which lacks `entry`, shows a write that may have replaced it and that the
    /// entry's `holder` has yet to apply. If not, the write was a tombstone that has been collected,
    /// or one of the two replicas is damaged.
    #[must_use]
    pub fn may_have_replaced(
        &self,
        policy: ConflictPolicy,
        entry: &Entry,
        holder: &impl Covers,
    ) -> bool {
        let can_win = |own: &Entry| match policy {
            ConflictPolicy::Lww => (own.stamp, own.dot) > (entry.stamp, entry.dot),
            ConflictPolicy::Siblings | ConflictPolicy::Typed => {
                !self.was_written_without(own.dot, entry.dot)
            }
        };
        self.context().contains(entry.dot)
            || self
                .entries()
                .iter()
                .any(|own| !holder.covers(own.dot) && can_win(own) && !own.is_renewal())
    }
}

impl Row {
    /// The part of this row that [`Self::may_have_replaced`] looks at for one holder. Asking it about
    /// many entries spares a pass over the whole row for each.
    #[doc(hidden)]
    #[must_use]
    pub fn unseen_by(&self, holder: &impl Covers) -> Self {
        let unseen = self.entries().iter().filter(|it| !holder.covers(it.dot) && !it.is_renewal());
        let mut unseen = Self::new(unseen.cloned(), self.context().clone());
        unseen.copy_write_contexts(self);
        unseen
    }
}

impl RowVersion {
    /// The dots of live entries that this version has and that speak against an `earlier` one of
    /// another replica: that one had seen them and lacks them without a reason, or has something
    /// else under the same dot. `None` where the clocks do not tell yet: the earlier version covers
    /// something that this one does not. Then read this one again.
    ///
    /// Both replicas must be able to prove what their clocks say (rule 10), and the cut must not be
    /// before the wall clock of either, so that neither has forgotten what is live at it.
    #[must_use]
    pub fn contradictions(&self, earlier: &Self, cut: Millis) -> Option<Vec<Dot>> {
        let mut against = Vec::new();
        let mut lacking = Vec::new();
        for entry in self.row.live(cut) {
            match earlier.row.entry(entry.dot) {
                Some(theirs) if theirs == entry => {}
                Some(_) => against.push(entry.dot),
                None if earlier.has_seen(entry.dot) => lacking.push(entry.dot),
                None => {}
            }
        }
        if !lacking.is_empty() && !self.knows_all_of(earlier) {
            return (!against.is_empty()).then_some(against);
        }
        against.append(&mut lacking);
        Some(against)
    }

    /// Whether the replica covers this dot and does not store its entry.
    #[must_use]
    pub fn has_dropped(&self, dot: Dot) -> bool {
        self.row.entry(dot).is_none() && self.has_seen(dot)
    }

    fn has_seen(&self, dot: Dot) -> bool {
        self.clock.contains(dot) || self.row.context().contains(dot)
    }

    /// Whether the clock has all that another version covers: the row's context is part of that,
    /// because a pull that is under way may have taken away what only the peer's clock names.
    ///
    /// A life that is closed here and was counted there tells nothing: the clock has also what that
    /// life wrote and nobody has any more (rule 13), and the earlier version may be from before that
    /// was lost.
    fn knows_all_of(&self, earlier: &Self) -> bool {
        let mine = self.clock.dots();
        let is_known = |dots: &DotSet| {
            dots.is_subset(mine) && !dots.actors().any(|(life, _)| mine.is_closed(life))
        };
        is_known(earlier.clock.dots()) && is_known(earlier.row.context().dots())
    }
}

/// A digest over the live rows of a range, in its order: equal ranges have equal digests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RangeDigest(u128);

impl RangeDigest {
    /// Adds the next row: its table, its key, and [`Row::live_digest`].
    pub fn add(&mut self, table: u32, key: &[u8], row: u128) {
        let mut fields = [0; 52];
        fields[..4].copy_from_slice(&table.to_be_bytes());
        fields[4..20].copy_from_slice(&xxh3_128(key).to_be_bytes());
        fields[20..36].copy_from_slice(&row.to_be_bytes());
        fields[36..].copy_from_slice(&self.0.to_be_bytes());
        self.0 = xxh3_128(&fields);
    }

    /// The digest of what was added.
    #[must_use]
    pub const fn get(self) -> u128 {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use meridian_types::{Incarnation, NodeId};

    use super::*;
    use crate::{Actor, Context, VnodeClock};

    const CUT: Millis = Millis(100);

    fn dot(counter: u64) -> Dot {
        Dot::new(Actor { node: NodeId(1), incarnation: Incarnation(7) }, counter)
    }

    fn entry(counter: u64, value: &'static str) -> Entry {
        let value = Some(Bytes::from_static(value.as_bytes()));
        Entry { dot: dot(counter), stamp: Hlc(counter), expires: None, value }
    }

    fn version(entries: &[Entry], context: &[u64], seen: &[u64]) -> RowVersion {
        let mut clock = VnodeClock::default();
        seen.iter().for_each(|counter| _ = clock.insert(dot(*counter)));
        let context: Context = context.iter().copied().map(dot).collect();
        RowVersion { row: Row::new(entries.iter().cloned(), context), clock: Arc::new(clock) }
    }

    #[test]
    fn a_row_that_is_gone_is_seen_from_the_other_side() {
        let (whole, lost) = (version(&[entry(1, "a")], &[], &[1]), version(&[], &[], &[1]));
        assert_eq!(whole.contradictions(&lost, CUT), Some(vec![dot(1)]));
        assert_eq!(lost.contradictions(&whole, CUT), Some(vec![]));
        assert_eq!(whole.contradictions(&whole, CUT), Some(vec![]));
    }

    #[test]
    fn what_is_under_way_is_no_contradiction() {
        let whole = version(&[entry(1, "a")], &[], &[1]);
        let not_there_yet = version(&[], &[], &[]);
        assert_eq!(whole.contradictions(&not_there_yet, CUT), Some(vec![]));
        let overwritten = version(&[entry(2, "b")], &[], &[1, 2]);
        assert_eq!(whole.contradictions(&overwritten, CUT), None, "2 may have replaced 1");
        assert_eq!(overwritten.contradictions(&whole, CUT), Some(vec![]));
        let by_a_pull = version(&[], &[2], &[1]);
        assert_eq!(whole.contradictions(&by_a_pull, CUT), None, "only its context names 2");
    }

    #[test]
    fn what_was_read_before_a_life_was_closed_is_read_again() {
        let closed = |mut version: RowVersion| {
            Arc::make_mut(&mut version.clock).close(NodeId(1), Incarnation(7));
            version
        };
        let whole = closed(version(&[entry(1, "a")], &[], &[1]));
        let overwritten = version(&[entry(2, "b")], &[], &[1, 2]);
        assert_eq!(whole.contradictions(&overwritten, CUT), None, "2 may have been lost, and void");
        let by_a_pull = version(&[], &[1, 2], &[]);
        assert_eq!(whole.contradictions(&by_a_pull, CUT), None);
        assert_eq!(whole.contradictions(&closed(overwritten), CUT), Some(vec![dot(1)]));
    }

    #[test]
    fn a_dot_names_one_write_whatever_the_clocks_say() {
        let (one, other) =
            (version(&[entry(1, "a")], &[], &[1]), version(&[entry(1, "b")], &[], &[1, 2]));
        assert_eq!(one.contradictions(&other, CUT), Some(vec![dot(1)]));
        assert_eq!(other.contradictions(&one, CUT), Some(vec![dot(1)]));
    }

    #[test]
    fn what_shows_nothing_at_the_cut_does_not_count() {
        let expiring = |at| Entry { expires: Some(Millis(at)), ..entry(1, "a") };
        let gone = version(&[], &[], &[1]);
        let marker = version(&[Entry { value: None, ..entry(1, "") }], &[], &[1]);
        assert_eq!(marker.contradictions(&gone, CUT), Some(vec![]));
        assert_eq!(marker.row.live_digest(CUT), None);
        let expired = version(&[expiring(100)], &[], &[1]);
        assert_eq!(expired.contradictions(&gone, CUT), Some(vec![]));
        let live = version(&[expiring(101)], &[], &[1]);
        assert_eq!(live.contradictions(&gone, CUT), Some(vec![dot(1)]));
        assert_eq!(live.row.live_digest(CUT), Some(live.row.digest()));
    }

    #[test]
    fn a_range_digest_depends_on_every_part_and_is_fixed() {
        let digest = |rows: &[(u32, &str, u128)]| {
            let mut digest = RangeDigest::default();
            rows.iter().for_each(|(table, key, row)| digest.add(*table, key.as_bytes(), *row));
            digest.get()
        };
        let all = digest(&[(1, "a", 5), (2, "b", 6)]);
        for other in [
            digest(&[(1, "a", 5)]),
            digest(&[(2, "a", 5), (2, "b", 6)]),
            digest(&[(1, "c", 5), (2, "b", 6)]),
            digest(&[(1, "a", 7), (2, "b", 6)]),
            digest(&[(2, "b", 6), (1, "a", 5)]),
        ] {
            assert_ne!(all, other);
        }
        assert_eq!(digest(&[]), 0);
        assert_eq!(all, GOLDEN);
    }

    const GOLDEN: u128 = 0xc52b_f613_0d90_61af_a8f9_8881_ceb9_1612;
}
