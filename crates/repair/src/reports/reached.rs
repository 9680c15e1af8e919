//! How far a datacenter has the writes of another, in a form that outlives a process.
//!
//! Marks are times on one process's clock. A session's position is a reading of another's, and only
//! reports from that process relate the two. When they stop, the result is restated in those readings.
//! A node can then store it, and pass it to the others of its datacenter.

use std::collections::{BTreeMap, BTreeSet};

use meridian_crdt::Position;
use meridian_types::{DcId, Incarnation, KeyspaceId, Millis, NodeId};

/// The most runs of one node that a join accumulates.
const MAX_RUNS: usize = 8;

/// The state of a datacenter when it was found to have the writes of another.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Premise {
    /// The keyspaces that the two did not share. A new one has no earlier writes.
    pub unshared: BTreeSet<KeyspaceId>,
    /// A node that has lost data has another incarnation. One that is not listed counts as such.
    pub incarnations: BTreeMap<NodeId, Incarnation>,
}

/// The session positions in one datacenter whose writes a local quorum has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reached {
    /// That datacenter.
    pub source: DcId,
    /// What this depends on.
    pub premise: Premise,
    /// The latest such reading of each process, by its node and number.
    pub runs: BTreeMap<(NodeId, u64), Millis>,
}

impl Reached {
    /// Whether it includes a position.
    #[must_use]
    pub fn covers(&self, Position { dc, node, moment, .. }: &Position) -> bool {
        *dc == self.source && self.runs.get(&(*node, moment.process)) >= Some(&moment.time)
    }

    /// The positions of both. Its premise fails whenever that of either does.
    #[must_use]
    pub fn join(&self, newer: &Self) -> Self {
        debug_assert_eq!(self.source, newer.source);
        let mut joined = newer.clone();
        let Premise { unshared, incarnations } = &mut joined.premise;
        unshared.extend(&self.premise.unshared);
        incarnations.retain(|node, it| self.premise.incarnations.get(node) == Some(&*it));
        for (&run, &time) in &self.runs {
            let has_room = joined.runs.range((run.0, 0)..=(run.0, u64::MAX)).count() < MAX_RUNS;
            if has_room || joined.runs.contains_key(&run) {
                let latest = joined.runs.entry(run).or_insert(time);
                *latest = time.max(*latest);
            }
        }
        joined
    }
}

#[cfg(test)]
mod tests {
    use meridian_crdt::Moment;

    use super::*;

    fn reached(process: u64, time: u64, incarnation: u64) -> Reached {
        let incarnations = [(NodeId(2), Incarnation(1)), (NodeId(3), Incarnation(incarnation))];
        Reached {
            source: DcId(1),
            premise: Premise { incarnations: incarnations.into(), ..Premise::default() },
            runs: [((NodeId(1), process), Millis(time))].into(),
        }
    }

    #[test]
    fn a_join_has_the_later_readings_and_only_the_common_premise() {
        let joined = reached(7, 50, 1).join(&reached(7, 40, 2)).join(&reached(8, 10, 2));
        for (dc, process, time, is_covered) in [
            (1, 7, 50, true),
            (1, 7, 51, false),
            (1, 8, 9, true),
            (1, 9, 0, false),
            (2, 7, 0, false),
        ] {
            let (dc, moment) = (DcId(dc), Moment { process, time: Millis(time) });
            let position = Position { dc, node: NodeId(1), moment, reached: dc };
            assert_eq!(joined.covers(&position), is_covered, "{position:?}");
        }
        assert_eq!(joined.premise.incarnations, [(NodeId(2), Incarnation(1))].into());
        let many = (10..40).fold(joined, |all, process| all.join(&reached(process, 1, 2)));
        assert!(many.runs.len() == MAX_RUNS && many.runs.contains_key(&(NodeId(1), 39)));
    }
}
