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

    /// The latest reading of each run that had certainly passed by a local time.
    pub(super) fn passed_by(&self, until: Millis) -> BTreeMap<(NodeId, u64), Millis> {
        let latest = |run: &Run| {
            if run.ended.is_some_and(|ended| ended.plus(2) <= until) {
                return Some(Millis(u64::MAX));
            }
            let late = run.heard.plus(2).since(until);
            run.latest.time.0.checked_sub(late + late.div_ceil(DRIFT - 1)).map(Millis)
        };
        let runs = self.0.iter().flat_map(|(node, runs)| runs.iter().map(move |run| (*node, run)));
        runs.filter_map(|(node, run)| Some(((node, run.latest.process), latest(run)?))).collect()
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

    #[test]
    fn the_readings_that_have_passed_agree_with_the_time_of_each() {
        let (mut moments, node) = (Moments::default(), NodeId(1));
        moments.heard(node, Moment { process: 7, time: Millis(90_000) }, Millis(5_000));
        moments.heard(node, Moment { process: 8, time: Millis(9_000) }, Millis(6_000));
        for until in (10..6_100).map(Millis) {
            let passed = moments.passed_by(until);
            assert_eq!(passed.len(), 2);
            for ((node, process), time) in passed {
                let after = |time| moments.after(node, Moment { process, time });
                assert!(after(time).is_some_and(|it| it <= until), "{until:?}");
                let later = time.0.checked_add(3).map(Millis).and_then(after);
                assert!(later.is_none_or(|it| it > until), "{until:?}");
            }
        }
    }
}
