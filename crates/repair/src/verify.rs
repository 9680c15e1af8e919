//! Verification: whether replicas differ against their clocks, and who gets what back.
//!
//! What a replica lacks and has seen is a deletion to everybody who joins its row. So a row that was
//! lost must not be joined: it is given back, by the dots that it had. Who is right is decided by
//! how many have it:
//!
//! * what at least half of the replicas have was lost by the others, and they get it back;
//! * what fewer have, and the others have seen, is left as it is: it was deleted and came back, or
//!   was lost by most, and nothing that is stored can tell. An operator can, who writes or deletes
//!   the key;
//! * it goes only from a replica that lacks what most others have, and by that has shown that its
//!   row is an old one.

use std::sync::Arc;

use meridian_crdt::{Context, Dot, Entry, Row, RowVersion, VnodeClock};
use meridian_types::{Millis, NodeId};

/// What a replica has of a row.
pub type Held = (NodeId, RowVersion);

/// Whether replicas differ for a reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// They show the same, or writes are under way that say why not.
    Explained,
    /// Their clocks do not tell yet: look again.
    Open,
    /// One of them stores what its clock does not stand for.
    Contradiction,
}

/// Compares what replicas had with what they have now. The two may be the same: with equal clocks
/// that is enough. No wall clock of theirs is beyond the cut.
#[must_use]
pub fn judge(earlier: &[Held], later: &[Held], cut: Millis) -> Verdict {
    let mut verdict = Verdict::Explained;
    for (node, now) in later {
        for (_, before) in earlier.iter().filter(|(other, _)| other != node) {
            match now.contradictions(before, cut) {
                Some(dots) if dots.is_empty() => {}
                Some(_) => return Verdict::Contradiction,
                None => verdict = Verdict::Open,
            }
        }
    }
    verdict
}

/// What a replica gets back.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PutBack {
    /// The replica.
    pub node: NodeId,
    /// The entries that it lacks or has differently, and in the context what it must not have.
    pub whole: Row,
    /// The clock of a replica that has the row so.
    pub clock: Arc<VnodeClock>,
}

/// What is to be put back of a row that is a contradiction, by what all have of it that can be
/// asked, of so many replicas in all.
#[must_use]
pub fn put_back(held: &[Held], replicas: usize, cut: Millis) -> Vec<PutBack> {
    restore(held, &wanted(held, |_| replicas, cut), cut)
}

/// As [`put_back`], where `node` may have copied its lack of some dots from another replica. It has
/// no vote on those entries, unless it has a write that their holders lack.
#[must_use]
pub fn put_back_with_abstention(
    held: &[Held],
    replicas: usize,
    cut: Millis,
    (node, is_copied): (NodeId, impl Fn(Dot) -> bool),
) -> Vec<PutBack> {
    let own = held.iter().find(|(other, _)| *other == node).map(|(_, version)| version);
    let abstains = |entry: &Entry, own: &RowVersion| {
        let has_all_of_own = |(_, holder): &Held| {
            let has = |dot| holder.row.entry(dot).is_some();
            has(entry.dot) && own.row.entries().iter().all(|other| has(other.dot))
        };
        own.has_dropped(entry.dot) && is_copied(entry.dot) && held.iter().any(has_all_of_own)
    };
    let voters = |entry: &Entry| {
        replicas.saturating_sub(usize::from(own.is_some_and(|own| abstains(entry, own))))
    };
    restore(held, &wanted(held, voters, cut), cut)
}

fn restore(held: &[Held], wanted: &[Entry], cut: Millis) -> Vec<PutBack> {
    held.iter().filter_map(|(node, version)| missing(*node, version, held, wanted, cut)).collect()
}

/// The live entries that at least half of the voters have. Of two that have the same dot the one
/// that more have; neither, where these are as many.
fn wanted(held: &[Held], voters: impl Fn(&Entry) -> usize, cut: Millis) -> Vec<Entry> {
    let holders = |entry: &Entry| {
        held.iter().filter(|(_, it)| it.row.entry(entry.dot) == Some(entry)).count()
    };
    let mut wanted: Vec<Entry> = Vec::new();
    for entry in held.iter().flat_map(|(_, version)| version.row.live(cut)) {
        let rivals = held.iter().filter_map(|(_, version)| version.row.entry(entry.dot));
        let mut rivals = rivals.filter(|other| *other != entry);
        let count = holders(entry);
        let is_most = 2 * count >= voters(entry) && rivals.all(|other| holders(other) < count);
        if is_most && !wanted.contains(entry) {
            wanted.push(entry.clone());
        }
    }
    wanted
}

/// What one replica lacks of what is wanted, as somebody has it who lacks nothing of that.
fn missing(
    node: NodeId,
    version: &RowVersion,
    held: &[Held],
    wanted: &[Entry],
    cut: Millis,
) -> Option<PutBack> {
    let lacks = |entry: &&Entry| {
        version.clock.contains(entry.dot) && version.row.entry(entry.dot) != Some(*entry)
    };
    let missing: Vec<Entry> = wanted.iter().filter(lacks).cloned().collect();
    if missing.is_empty() {
        return None;
    }
    let has_all =
        |(_, other): &&Held| missing.iter().all(|entry| other.row.entry(entry.dot) == Some(entry));
    let (_, donor) = held.iter().find(has_all)?;
    let is_old = |entry: &&Entry| {
        let is_wanted = wanted.iter().any(|other| other.dot == entry.dot);
        !is_wanted && donor.row.entry(entry.dot).is_none() && donor.clock.contains(entry.dot)
    };
    let gone: Context = version.row.live(cut).filter(is_old).map(|entry| entry.dot).collect();
    Some(PutBack { node, whole: Row::new(missing, gone), clock: donor.clock.clone() })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use meridian_crdt::{Actor, Dot};
    use meridian_types::{Hlc, Incarnation};

    use super::*;

    const CUT: Millis = Millis(0);

    fn entry(counter: u64, value: &'static str) -> Entry {
        let dot = Dot::new(Actor { node: NodeId(1), incarnation: Incarnation(7) }, counter);
        let value = Some(Bytes::from_static(value.as_bytes()));
        Entry { dot, stamp: Hlc(counter), expires: None, value }
    }

    /// Replicas 1, 2, ... with these entries, all of which have seen the first `seen` writes.
    fn held(seen: u64, rows: &[&[&Entry]]) -> Vec<Held> {
        let mut clock = VnodeClock::default();
        (1..=seen).for_each(|counter| _ = clock.insert(entry(counter, "").dot));
        let clock = Arc::new(clock);
        let version = |row: &&[&Entry]| RowVersion {
            row: Row::new(row.iter().copied().cloned(), Context::default()),
            clock: clock.clone(),
        };
        (1..).map(NodeId).zip(rows.iter().map(version)).collect()
    }

    /// Who gets which entries back, and loses how many.
    fn backs(held: &[Held], replicas: usize) -> Vec<(u32, Vec<Entry>, u64)> {
        let back = |back: PutBack| {
            let gone = back.whole.context().dots().len();
            (back.node.0, back.whole.entries().to_vec(), gone)
        };
        put_back(held, replicas, CUT).into_iter().map(back).collect()
    }

    #[test]
    fn what_most_have_the_others_get_back() {
        let a = entry(1, "a");
        let all = held(1, &[&[&a], &[], &[&a]]);
        assert_eq!(judge(&all, &all, CUT), Verdict::Contradiction);
        assert_eq!(backs(&all, 3), [(2, vec![a.clone()], 0)]);
        let two = held(1, &[&[&a], &[]]);
        assert_eq!(backs(&two, 2), [(2, vec![a], 0)], "of two, the one that has it is believed");
    }

    #[test]
    fn what_few_have_stays_where_it_is() {
        let a = entry(1, "a");
        let all = held(1, &[&[&a], &[], &[]]);
        assert_eq!(judge(&all, &all, CUT), Verdict::Contradiction);
        assert_eq!(backs(&all, 3), []);
        let one_is_away = held(1, &[&[&a], &[]]);
        assert_eq!(backs(&one_is_away, 3), [], "it may be the third that knows of a deletion");
    }

    #[test]
    fn a_replica_that_copied_a_gap_has_no_vote_on_it() {
        let (old, new) = (entry(1, "old"), entry(2, "new"));
        let restored = |all: &[Held], is_copied: bool| {
            let backs = put_back_with_abstention(all, 3, CUT, (NodeId(3), |_| is_copied));
            let back = |back: PutBack| (back.node.0, back.whole.entries().to_vec());
            backs.into_iter().map(back).collect::<Vec<_>>()
        };
        let copied = held(1, &[&[&old], &[], &[]]);
        assert_eq!(restored(&copied, true), [(2, vec![old.clone()]), (3, vec![old.clone()])]);
        assert_eq!(restored(&copied, false), []);
        let reverted = held(2, &[&[&old], &[&new], &[&new]]);
        assert_eq!(restored(&reverted, true), [(1, vec![new])], "it has the overwrite");
    }

    #[test]
    fn an_old_row_becomes_the_present_one() {
        let (old, new) = (entry(1, "old"), entry(2, "new"));
        let all = held(2, &[&[&new], &[&old], &[&new]]);
        assert_eq!(backs(&all, 3), [(2, vec![new], 1)]);
    }

    #[test]
    fn of_two_values_under_one_dot_the_more_frequent_is_right() {
        let (right, wrong) = (entry(1, "right"), entry(1, "wrong"));
        let all = held(1, &[&[&right], &[&wrong], &[&right]]);
        assert_eq!(judge(&all, &all, CUT), Verdict::Contradiction);
        assert_eq!(backs(&all, 3), [(2, vec![right.clone()], 0)]);
        assert_eq!(backs(&held(1, &[&[&right], &[&wrong]]), 2), [], "nobody can tell");
    }

    #[test]
    fn what_is_under_way_is_looked_at_again() {
        let (old, new) = (entry(1, "old"), entry(2, "new"));
        let before = held(1, &[&[&old]]);
        let mut all = held(2, &[&[], &[&new]]);
        all[0] = before[0].clone();
        assert_eq!(judge(&all, &all, CUT), Verdict::Open, "2 may have replaced 1");
        let later = held(2, &[&[&new], &[&new]]);
        assert_eq!(judge(&all, &later, CUT), Verdict::Explained);
    }
}
