//! Relates the monotonic clocks of other processes to this one's. Only their rates need to be similar.

use std::collections::{BTreeMap, VecDeque};

use meridian_crdt::Moment;
use meridian_types::{Millis, NodeId};

/// How many runs of each node are remembered.
const MAX_RUNS: usize = 4;

/// Two clocks may drift apart by one part in so many. NTP slews each by at most 1 in 2,000.
const DRIFT: u64 = 100;

/// The latest reading of each recent run of each peer.
#[derive(Default)]
pub(super) struct Moments(BTreeMap<NodeId, VecDeque<Run>>);

struct Run {
    latest: Moment,
    heard: Millis,
    /// When a later run was first heard.
    ended: Option<Millis>,
}

impl Moments {
    /// Notes a reading that has just arrived.
    pub(super) fn heard(&mut self, node: NodeId, moment: Moment, now: Millis) {
        let runs = self.0.entry(node).or_default();
        if let Some(run) = runs.iter_mut().find(|it| it.latest.process == moment.process) {
            (run.latest, run.heard) = (moment, now);
            return;
        }
        if let Some(previous) = runs.front_mut() {
            previous.ended = Some(now);
        }
        runs.push_front(Run { latest: moment, heard: now, ended: None });
        runs.truncate(MAX_RUNS);
    }

    pub(super) fn knows(&self, node: NodeId, moment: Moment) -> bool {
        self.run(node, moment).is_some()
    }

    /// A local time by which the moment had certainly passed.
    pub(super) fn after(&self, node: NodeId, moment: Moment) -> Option<Millis> {
        let run = self.run(node, moment)?;
        let earlier = run.latest.time.0.checked_sub(moment.time.0);
        let time = earlier.map(|ms| Millis(run.heard.0.saturating_sub(ms - ms / DRIFT)));
        // Both readings are rounded down.
        Some(time.or(run.ended)?.plus(2))
    }

    fn run(&self, node: NodeId, moment: Moment) -> Option<&Run> {
        self.0.get(&node)?.iter().find(|run| run.latest.process == moment.process)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_moment_has_passed_once_a_later_one_or_a_later_run_was_heard() {
        let (mut moments, node) = (Moments::default(), NodeId(1));
        let at = |process, time| Moment { process, time: Millis(time) };
        moments.heard(node, at(7, 90_000), Millis(5_000));
        assert_eq!(moments.after(node, at(7, 89_000)), Some(Millis(4_012)));
        assert_eq!(moments.after(node, at(7, 90_001)), None);
        assert_eq!(moments.after(node, at(8, 1)), None);
        moments.heard(node, at(8, 10), Millis(6_000));
        assert_eq!(moments.after(node, at(7, 90_001)), Some(Millis(6_002)));
    }
}
