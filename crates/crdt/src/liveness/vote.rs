//! Lets replicas vote on the entries that some of them lack without an explanation.
//!
//! A live value wins if at least half of the voters hold it. Evidence in the rows comes first: a
//! value never wins against a write that has replaced it, and a replica that shows that it has lost
//! a write has no vote on that write.

use std::collections::BTreeMap;

use super::{Fate, Liveness};
use crate::{Dot, DotSet, Entry, RowVersion};

/// An entry that a join would drop although nothing explains that.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Dispute {
    /// The entry.
    pub entry: Entry,
    /// The result of the vote.
    pub ruling: Ruling,
}

/// The result of the vote on a disputed entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ruling {
    /// The replicas without the entry lost it.
    Lost,
    /// The entry wins the vote, but its holders may have missed a delete.
    Unproven,
    /// The entry loses the vote.
    Outvoted,
}

/// A replica's version with its live values.
struct Voter<'a> {
    version: &'a RowVersion,
    live: Vec<&'a Entry>,
}

/// A disputed entry before the vote.
struct Case<'a> {
    entry: &'a Entry,
    holder: &'a Voter<'a>,
    is_proven: bool,
}

impl Liveness {
    /// The disputed entries of some replicas' versions of a row, in dot order. `voters` counts the
    /// replicas that have a vote on an entry; those that do not hold it count against it.
    #[must_use]
    pub fn disputes(
        &self,
        versions: &[&RowVersion],
        voters: impl Fn(&Entry) -> usize,
    ) -> Vec<Dispute> {
        let voter = |&version| Voter { version, live: self.live(&version.row).collect() };
        let all = Vec::from_iter(versions.iter().map(voter));
        let cases = self.cases(&all);
        let is_live = |case: &Case<'_>| case.holder.has_live(case.entry.dot);
        let wins = |case: &&Case<'_>| self.wins(case, &all, voters(case.entry));
        let winners = DotSet::from_iter(cases.iter().filter(wins).map(|case| case.entry.dot));
        // A value returns with the ended entries of its rows, one of which may limit its lifetime.
        let returns = |case: &&Case<'_>| is_live(case) && winners.contains(case.entry.dot);
        let returning = Vec::from_iter(cases.iter().filter(returns).map(|case| case.entry.dot));
        let ruling = |case: &Case<'_>| {
            let has_returning = || returning.iter().any(|dot| case.holder.has_live(*dot));
            let follows = || !is_live(case) && has_returning() && !self.is_replaced(case, &all);
            match winners.contains(case.entry.dot) || follows() {
                true if case.is_proven => Ruling::Lost,
                true => Ruling::Unproven,
                false => Ruling::Outvoted,
            }
        };
        cases
            .iter()
            .map(|case| Dispute { entry: case.entry.clone(), ruling: ruling(case) })
            .collect()
    }

    /// Whether `write`, an entry of `holder`, may be the reason why that replica lacks `old`.
    #[must_use]
    pub fn may_have_ended(&self, holder: &RowVersion, write: &Entry, old: &Entry) -> bool {
        holder.has_dropped(old.dot) && holder.row.may_end(self.policy, write, old)
    }

    fn cases<'a>(&self, all: &'a [Voter<'a>]) -> Vec<Case<'a>> {
        let mut cases = BTreeMap::<Dot, Case<'a>>::new();
        for holder in all {
            let fates = all.iter().flat_map(|other| self.fates(holder.version, other.version));
            let fates = Vec::from_iter(fates);
            let replaced = fates.iter().filter(|(_, fate)| *fate == Fate::Replaced);
            let replaced = DotSet::from_iter(replaced.map(|(entry, _)| entry.dot));
            for (entry, fate) in fates {
                if fate.is_disputed() && !replaced.contains(entry.dot) {
                    let new = Case { entry, holder, is_proven: false };
                    cases.entry(entry.dot).or_insert(new).is_proven |= fate == Fate::Lost;
                }
            }
        }
        cases.into_values().collect()
    }

    /// A tie goes to the holders unless they lack a later entry of the others, which suggests that
    /// their row is an old one.
    fn wins(&self, case: &Case<'_>, all: &[Voter<'_>], voters: usize) -> bool {
        let entry = case.entry;
        let holders = || all.iter().filter(|it| it.version.row.entry(entry.dot) == Some(entry));
        let lackers = || all.iter().filter(|it| it.version.has_dropped(entry.dot));
        let is_outdated = lackers().any(|Voter { version, .. }| {
            version.row.entries().iter().any(|later| {
                version.row.may_end(self.policy, later, entry)
                    && holders().all(|it| it.version.row.entry(later.dot).is_none())
            })
        });
        let damaged = lackers().filter(|lacker| self.shows_loss(case, lacker)).count();
        2 * holders().count() + damaged >= voters + usize::from(is_outdated)
            && !self.is_replaced(case, all)
    }

    /// Whether a replica stores a write that has certainly replaced the entry.
    fn is_replaced(&self, Case { entry, .. }: &Case<'_>, all: &[Voter<'_>]) -> bool {
        let mut rows = all.iter().map(|it| &it.version.row);
        rows.any(|row| row.entries().iter().any(|it| row.has_replaced(self.policy, it, entry)))
    }

    /// Whether a replica has a live value that it could not have kept without the entry.
    fn shows_loss(&self, Case { entry, holder, .. }: &Case<'_>, lacker: &Voter<'_>) -> bool {
        let (row, theirs) = (&holder.version.row, || lacker.live.iter().copied());
        theirs().any(|value| row.has_replaced(self.policy, entry, value))
            || !holder.has_live(entry.dot) && self.deciding(row, theirs()).contains(entry.dot)
    }
}

impl Voter<'_> {
    fn has_live(&self, dot: Dot) -> bool {
        self.live.binary_search_by_key(&dot, |entry| entry.dot).is_ok()
    }
}
