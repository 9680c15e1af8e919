//! Counts the operations that a checker judged, and decides whether they are enough for a pass.

use std::collections::{BTreeMap, BTreeSet};

use crate::run::Verdict;
use crate::scenario::InvariantName;

/// A check that judged a smaller share of its operations is inconclusive. A share, unlike a number,
/// does not depend on the speed of the machine.
const MIN_JUDGED_PERCENT: u64 = 10;

/// What a checker did with an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Treatment {
    Judged,
    /// The checker could have missed a wrong result, for this reason.
    Unjudged(&'static str),
    /// The guarantee is not about this operation.
    Exempt,
}

impl Treatment {
    pub(super) const BELOW_QUORUM: Self = Self::Unjudged("read or written below a quorum");
    pub(super) const SEARCH_LIMIT: Self = Self::Unjudged("too many unknown outcomes to search");
}

/// The operations that a checker met. It is empty for a checker that never skips one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Coverage {
    /// Operations that were held to the guarantee.
    pub judged: u64,
    /// Operations that could not be judged, by reason.
    pub reasons: BTreeMap<&'static str, u64>,
    /// Operations that the guarantee is not about.
    pub exempt: u64,
}

impl Coverage {
    pub(super) fn count(&mut self, treatment: Treatment, operations: usize) {
        let counter = match treatment {
            _ if operations == 0 => return,
            Treatment::Judged => &mut self.judged,
            Treatment::Unjudged(reason) => self.reasons.entry(reason).or_default(),
            Treatment::Exempt => &mut self.exempt,
        };
        *counter += operations as u64;
    }

    pub(crate) fn join(&mut self, other: &Self) {
        self.judged += other.judged;
        self.exempt += other.exempt;
        for (reason, operations) in &other.reasons {
            *self.reasons.entry(reason).or_default() += operations;
        }
    }

    /// The number of operations that could not be judged.
    #[must_use]
    pub fn unjudged(&self) -> u64 {
        self.reasons.values().sum()
    }

    /// Whether no operation was counted.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The judged, unjudged and exempt operations as table cells, which are blank if it is empty.
    #[must_use]
    pub fn cells(&self) -> [String; 3] {
        let cell = |count: u64| if self.is_empty() { String::new() } else { count.to_string() };
        [self.judged, self.unjudged(), self.exempt].map(cell)
    }

    /// The verdict of a check that found no violation. The `waived` ones need not judge anything.
    pub(super) fn verdict(
        &self,
        check: InvariantName,
        waived: &BTreeSet<InvariantName>,
    ) -> Verdict {
        let (judged, all) = (self.judged, self.judged + self.unjudged());
        if judged * 100 >= all * MIN_JUDGED_PERCENT || waived.contains(&check) {
            return Verdict::Pass;
        }
        let reasons = self.reasons.iter().map(|(reason, count)| format!("{reason} ({count})"));
        Verdict::Unknown(format!(
            "`{check}` judged {judged} of {all} operations, under {MIN_JUDGED_PERCENT}%: {}; \
             change the scenario, or list the check in `expect.unjudged`",
            Vec::from_iter(reasons).join(", ")
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tenth_must_be_judged_however_many_are_exempt() {
        for (judged, unjudged, passes) in
            [(0, 0, true), (0, 1, false), (1, 9, true), (1, 10, false)]
        {
            let mut coverage = Coverage::default();
            coverage.count(Treatment::Judged, judged);
            coverage.count(Treatment::BELOW_QUORUM, unjudged);
            coverage.count(Treatment::Exempt, 1_000);
            let waiving = |other| coverage.verdict(InvariantName::Order, &[other].into());
            assert_eq!(waiving(InvariantName::Regular) == Verdict::Pass, passes, "{coverage:?}");
            assert_eq!(waiving(InvariantName::Order), Verdict::Pass);
        }
    }
}
