//! Verification: whether replicas differ against their clocks, and which entries to restore.
//!
//! A join takes an entry that a replica has received and lacks for deleted. A lost entry is
//! therefore not joined, but restored under its own dot, if it wins [its vote](Liveness::disputes).
//!
//! An entry that loses the vote was deleted and came back, or was lost by most replicas. It is
//! removed only together with the restoration of a write that replaced it. Otherwise nothing that
//! is stored can tell, and an operator settles the key with a put or a delete.

use std::sync::Arc;

use meridian_crdt::{Context, Dispute, Dot, Entry, Liveness, Row, RowVersion, Ruling, VnodeClock};
use meridian_types::NodeId;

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
/// that is enough.
#[must_use]
pub fn judge(earlier: &[Held], later: &[Held], liveness: &Liveness) -> Verdict {
    let mut verdict = Verdict::Explained;
    for (node, now) in later {
        for (_, before) in earlier.iter().filter(|(other, _)| other != node) {
            match liveness.contradictions(now, before) {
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

/// The replicas that vote on the entries of a row.
pub struct Voters<'a> {
    /// The versions of those that have answered.
    pub held: &'a [Held],
    /// How many there are. One that has not answered counts against an entry.
    pub replicas: usize,
    /// The replica that leads the verification.
    pub leader: NodeId,
    /// Whether the leader may have copied its lack of a dot from another replica.
    pub is_copied: &'a dyn Fn(Dot) -> bool,
}

impl Voters<'_> {
    /// The leader abstains on a lack that it may have copied, unless it has a write that the entry's
    /// holders lack.
    fn on(&self, entry: &Entry) -> usize {
        let own = self.held.iter().find(|(node, _)| *node == self.leader);
        let abstains = own.is_some_and(|(_, own)| {
            let has_all_of_own = |(_, holder): &Held| {
                let has = |dot| holder.row.entry(dot).is_some();
                has(entry.dot) && own.row.entries().iter().all(|other| has(other.dot))
            };
            own.has_dropped(entry.dot)
                && (self.is_copied)(entry.dot)
                && self.held.iter().any(has_all_of_own)
        });
        self.replicas.saturating_sub(usize::from(abstains))
    }

    /// Of the live values that replicas store differently under one dot, the version that most have,
    /// if that is at least half of them.
    fn corrections(&self, liveness: &Liveness) -> Vec<Entry> {
        let rows = || self.held.iter().map(|(_, version)| &version.row);
        let holders =
            |entry: &Entry| rows().filter(|it| it.entry(entry.dot) == Some(entry)).count();
        let mut right: Vec<Entry> = Vec::new();
        for entry in rows().flat_map(|row| liveness.live(row)) {
            let rivals = rows().filter_map(|row| row.entry(entry.dot)).filter(|it| *it != entry);
            let count = holders(entry);
            let is_most = rivals.map(holders).max().is_some_and(|rivals| rivals < count);
            if is_most && 2 * count >= self.replicas && !right.contains(entry) {
                right.push(entry.clone());
            }
        }
        right
    }
}

/// What to restore of a row that is a contradiction.
#[must_use]
pub fn put_back(voters: &Voters<'_>, liveness: &Liveness) -> Vec<PutBack> {
    let versions = Vec::from_iter(voters.held.iter().map(|(_, version)| version));
    let (mut wanted, mut outvoted) = (voters.corrections(liveness), Vec::new());
    for Dispute { entry, ruling } in liveness.disputes(&versions, |entry| voters.on(entry)) {
        match ruling {
            // The damaged replica rules out a delete itself, by the donor's clock.
            Ruling::Lost | Ruling::Unproven => wanted.push(entry),
            Ruling::Outvoted => outvoted.push(entry),
        }
    }
    let for_replica = |(node, version): &Held| {
        let lacks = |entry: &&Entry| {
            version.clock.contains(entry.dot) && version.row.entry(entry.dot) != Some(*entry)
        };
        let missing = Vec::from_iter(wanted.iter().filter(lacks));
        let has_all = |it: &&RowVersion| missing.iter().all(|e| it.row.entry(e.dot) == Some(*e));
        let donor = versions.iter().copied().find(has_all).filter(|_| !missing.is_empty())?;
        let is_old = |old: &&Entry| {
            version.row.entry(old.dot).is_some()
                && missing.iter().any(|write| liveness.may_have_ended(donor, write, old))
        };
        let gone: Context = outvoted.iter().filter(is_old).map(|entry| entry.dot).collect();
        let mut whole = Row::new(missing.iter().copied().cloned(), gone);
        whole.copy_write_contexts(&donor.row);
        Some(PutBack { node: *node, whole, clock: donor.clock.clone() })
    };
    voters.held.iter().filter_map(for_replica).collect()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use meridian_crdt::{Actor, ConflictPolicy, Dot};
    use meridian_types::{Hlc, Incarnation, Millis};

    use super::*;

    fn rules() -> Liveness {
        Liveness::of(ConflictPolicy::Siblings, b"key", Millis(0))
    }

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
        let voters = Voters { held, replicas, leader: NodeId(1), is_copied: &|_| false };
        put_back(&voters, &rules()).into_iter().map(back).collect()
    }

    #[test]
    fn what_most_have_the_others_get_back() {
        let a = entry(1, "a");
        let all = held(1, &[&[&a], &[], &[&a]]);
        assert_eq!(judge(&all, &all, &rules()), Verdict::Contradiction);
        assert_eq!(backs(&all, 3), [(2, vec![a.clone()], 0)]);
        let two = held(1, &[&[&a], &[]]);
        assert_eq!(backs(&two, 2), [(2, vec![a], 0)], "of two, the one that has it is believed");
    }

    #[test]
    fn what_few_have_stays_where_it_is() {
        let a = entry(1, "a");
        let all = held(1, &[&[&a], &[], &[]]);
        assert_eq!(judge(&all, &all, &rules()), Verdict::Contradiction);
        assert_eq!(backs(&all, 3), []);
        let one_is_away = held(1, &[&[&a], &[]]);
        assert_eq!(backs(&one_is_away, 3), [], "it may be the third that knows of a deletion");
    }

    #[test]
    fn a_replica_that_copied_a_gap_has_no_vote_on_it() {
        let (old, new) = (entry(1, "old"), entry(2, "new"));
        let restored = |all: &[Held], is_copied: bool| {
            let is_copied = &|_| is_copied;
            let voters = Voters { held: all, replicas: 3, leader: NodeId(3), is_copied };
            let backs = put_back(&voters, &rules());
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
    fn of_two_replicas_the_one_with_the_later_write_is_right() {
        let (old, new) = (entry(1, "old"), entry(2, "new"));
        let tombstone = Entry { value: None, ..entry(2, "") };
        for later in [new, tombstone] {
            assert_eq!(backs(&held(2, &[&[&later], &[&old]]), 2), [(2, vec![later], 1)]);
        }
    }

    #[test]
    fn of_two_values_under_one_dot_the_more_frequent_is_right() {
        let (right, wrong) = (entry(1, "right"), entry(1, "wrong"));
        let all = held(1, &[&[&right], &[&wrong], &[&right]]);
        assert_eq!(judge(&all, &all, &rules()), Verdict::Contradiction);
        assert_eq!(backs(&all, 3), [(2, vec![right.clone()], 0)]);
        assert_eq!(backs(&held(1, &[&[&right], &[&wrong]]), 2), [], "nobody can tell");
    }

    #[test]
    fn what_is_under_way_is_looked_at_again() {
        let (old, new) = (entry(1, "old"), entry(2, "new"));
        let before = held(1, &[&[&old]]);
        let mut all = held(2, &[&[], &[&new]]);
        all[0] = before[0].clone();
        assert_eq!(judge(&all, &all, &rules()), Verdict::Open, "2 may have replaced 1");
        let later = held(2, &[&[&new], &[&new]]);
        assert_eq!(judge(&all, &later, &rules()), Verdict::Explained);
    }
}
