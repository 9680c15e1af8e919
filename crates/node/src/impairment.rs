//! Decides from probes and reports whether a node is *impaired*: reachable, but much slower than the
//! other nodes of its datacenter (`docs/internals/membership.md`).

use std::collections::BTreeMap;

use meridian_types::{Millis, NodeId};

/// The reports that exclude a node everywhere. A single one may come from the faulty end of a link.
const REPORTS_NEEDED: usize = 2;

/// How often a report is repeated.
const REPORT_EVERY_MS: u64 = 1_000;

/// How long a report counts. It outlasts the loss and return of a link.
const REPORT_LASTS_MS: u64 = 8_000;

/// How long a node must pass every probe before it returns. Each relapse doubles that.
const MIN_PROBATION_MS: u64 = 1_000;
const MAX_PROBATION_MS: u64 = 64_000;

/// A node that fails within this time of its return has relapsed.
const RELAPSE_WITHIN_MS: u64 = 60_000;

/// The result of a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Probed {
    /// It was answered in time, or the other nodes were as slow.
    Passed,
    /// Other nodes were much faster.
    Slow,
    /// The link is down.
    Unreachable,
}

#[derive(Clone, Copy, Debug)]
struct Probation {
    last_slow: Millis,
    last_failed: Millis,
    reported: Option<Millis>,
}

/// What one node knows about the progress of another, or of itself.
#[derive(Debug, Default)]
pub struct Impairment {
    probation: Option<Probation>,
    probation_ms: u64,
    returned: Option<Millis>,
    /// When each peer last reported the node as slow.
    reports: BTreeMap<NodeId, Millis>,
}

impl Impairment {
    /// Takes the result of an own probe. Returns the report to send, if one is due: whether the node is slow.
    pub fn probed(&mut self, result: Probed, now: Millis) -> Option<bool> {
        if self.probation.is_none() && result == Probed::Slow {
            let has_relapsed = self.returned.is_some_and(|at| now.since(at) < RELAPSE_WITHIN_MS);
            let doubled = if has_relapsed { 2 * self.probation_ms } else { 0 };
            self.probation_ms = doubled.clamp(MIN_PROBATION_MS, MAX_PROBATION_MS);
            self.probation = Some(Probation { last_slow: now, last_failed: now, reported: None });
        }
        let probation = self.probation.as_mut()?;
        debug_assert!(self.probation_ms >= MIN_PROBATION_MS, "one probe does not end a probation");
        let has_ended = match result {
            Probed::Passed => now.since(probation.last_failed) >= self.probation_ms,
            Probed::Slow => {
                (probation.last_slow, probation.last_failed) = (now, now);
                false
            }
            // A node that stays unreachable is left to the failure detector.
            Probed::Unreachable => {
                probation.last_failed = now;
                now.since(probation.last_slow) >= REPORT_LASTS_MS
            }
        };
        if has_ended {
            (self.probation, self.returned) = (None, Some(now));
            return Some(false);
        }
        let is_due = probation.reported.is_none_or(|at| now.since(at) >= REPORT_EVERY_MS);
        is_due.then(|| probation.reported = Some(now)).map(|()| true)
    }

    /// Takes a peer's report.
    pub fn reported(&mut self, by: NodeId, is_slow: bool, now: Millis) {
        self.reports.retain(|peer, at| *peer != by && now.since(*at) < REPORT_LASTS_MS);
        self.reports.extend(is_slow.then_some((by, now)));
    }

    /// Whether own probes have found the node slow, and must continue.
    #[must_use]
    pub const fn is_on_probation(&self) -> bool {
        self.probation.is_some()
    }

    /// Whether requests should do without the node.
    #[must_use]
    pub fn is_impaired(&self, now: Millis) -> bool {
        let current = self.reports.values().filter(|at| now.since(**at) < REPORT_LASTS_MS);
        self.is_on_probation() || current.count() >= REPORTS_NEEDED
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails one probe, and returns after how many seconds with `result` the report is withdrawn.
    fn excluded_for(node: &mut Impairment, now: &mut Millis, result: Probed) -> u64 {
        assert_eq!(node.probed(Probed::Slow, *now), Some(true));
        let seconds = (1..100).find(|_| {
            assert!(node.is_impaired(*now));
            *now = now.plus(1_000);
            !node.probed(result, *now).unwrap()
        });
        assert!(!node.is_impaired(*now));
        seconds.unwrap()
    }

    #[test]
    fn each_relapse_doubles_the_probation_until_the_node_stays_healthy() {
        let (node, now) = (&mut Impairment::default(), &mut Millis(0));
        let times = [(); 8].map(|()| excluded_for(node, now, Probed::Passed));
        assert_eq!(times, [1, 2, 4, 8, 16, 32, 64, 64]);
        assert_eq!(excluded_for(node, &mut now.plus(RELAPSE_WITHIN_MS), Probed::Passed), 1);
    }

    #[test]
    fn a_lost_link_neither_begins_an_exclusion_nor_ends_it_at_once() {
        let node = &mut Impairment::default();
        assert_eq!(node.probed(Probed::Unreachable, Millis(0)), None);
        assert_eq!(excluded_for(node, &mut Millis(0), Probed::Unreachable), 8);
    }

    #[test]
    fn it_takes_current_reports_of_two_peers() {
        let mut node = Impairment::default();
        for (peer, is_slow, expected) in [
            (1, true, false),
            (1, true, false),
            (2, true, true),
            (1, false, false),
            (3, true, true),
        ] {
            node.reported(NodeId(peer), is_slow, Millis(0));
            assert_eq!(node.is_impaired(Millis(1)), expected);
        }
        assert!(!node.is_impaired(Millis(REPORT_LASTS_MS)));
    }
}
