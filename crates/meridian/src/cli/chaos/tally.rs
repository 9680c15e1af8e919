//! What came of many seeds.

use std::collections::BTreeMap;

use meridian_chaos::run::{Checked, Meetings, Outcome, Seeds, Verdict, Violation};
use meridian_chaos::scenario::{InvariantName, Scenario};

use crate::cli::output::Failure;

/// What came of all seeds so far.
#[derive(Debug, Default)]
pub(super) struct Tally {
    pub(super) passed: u64,
    pub(super) failed: BTreeMap<u64, (Violation, Outcome)>,
    pub(super) unknown: BTreeMap<u64, String>,
    pub(super) checked: BTreeMap<InvariantName, Checked>,
    pub(super) met: Meetings,
    /// Of a single seed: the hash of its trace.
    pub(super) trace_hash: u64,
}

impl Tally {
    /// Seeds that were run.
    pub(super) fn run(&self) -> u64 {
        self.passed + (self.failed.len() + self.unknown.len()) as u64
    }

    /// Those that were not, after an interruption: they are the last ones, since seeds are begun in
    /// order and those that have begun are ended.
    pub(super) fn rest(&self, seeds: Seeds) -> Option<Seeds> {
        let first = seeds.first.checked_add(self.run())?;
        (first <= seeds.last).then_some(Seeds { first, ..seeds })
    }

    pub(super) fn count(&mut self, seed: u64, outcome: Outcome) {
        self.trace_hash = outcome.trace_hash;
        self.met.join(&outcome.met);
        for (invariant, checked) in &outcome.checked {
            self.checked.entry(*invariant).or_default().join(checked);
        }
        match &outcome.verdict {
            Verdict::Pass => self.passed += 1,
            Verdict::Unknown(why) => drop(self.unknown.insert(seed, why.clone())),
            Verdict::Fail(violation) => {
                drop(self.failed.insert(seed, (violation.clone(), outcome)));
            }
        }
    }

    /// The verdict over all seeds; 0, 1 and 2 as exit codes.
    pub(super) fn end(&self, scenario: &Scenario, seeds: Seeds) -> Result<(), Failure> {
        let wanted = |violation: &Violation| Some(violation.invariant) == scenario.expect.violation;
        let others = self.failed.values().filter(|(violation, _)| !wanted(violation)).count();
        if others > 0 {
            return Err(Failure::Partial(format!("{others} of {} seeds failed", seeds.count())));
        }
        if let Some(invariant) = scenario.expect.violation.filter(|_| self.failed.is_empty()) {
            let what = format!("{invariant} was expected to fail, but held for every seed");
            return Err(Failure::Partial(what));
        }
        for (invariant, checked) in &self.checked {
            let (times, excused) = (checked.times, checked.excused());
            if excused * 1_000 > times * u64::from(scenario.expect.excused_max_permille) {
                let excuses = checked.excuses.iter().map(|(why, times)| format!("{why} ({times})"));
                let why = excuses.collect::<Vec<_>>().join(", ");
                let what = format!("{invariant}: {excused} of {times} checks were excused: {why}");
                return Err(Failure::Partial(what));
            }
        }
        let unknown = self.unknown.len() as u64;
        if unknown * 100 > seeds.count() * u64::from(scenario.expect.unknown_max_percent) {
            let what = format!("{unknown} of {} seeds were inconclusive", seeds.count());
            return Err(Failure::Undecided(what));
        }
        if let Some((fault, operation, tries)) = self.met.never() {
            let what = format!(
                "none of {} attempts at {operation} succeeded during fault `{fault}`",
                tries.asked
            );
            return Err(Failure::Undecided(what));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_not_run_is_the_end() {
        let seeds = Seeds { first: 5, last: 104 };
        let mut tally = Tally { passed: 98, ..Tally::default() };
        tally.unknown.insert(7, "nothing happened".to_owned());
        assert_eq!(tally.rest(seeds), Some(Seeds { first: 104, last: 104 }));
        tally.passed += 1;
        assert_eq!(tally.rest(seeds), None);
        let last = Seeds { first: u64::MAX, last: u64::MAX };
        assert_eq!(Tally { passed: 1, ..Tally::default() }.rest(last), None);
    }
}
