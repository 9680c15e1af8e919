//! Replicas become equal.
//!
//! Property (crdt model, check C): (a) in the end all sound replicas of a vnode show the same of
//! every key, at one time; (b) whenever two sound replicas have equal clocks, they do; (c) nodes
//! that compare what they store find no contradiction that is none.
//!
//! Excused: a difference in what was overwritten by a write that was lost when nobody else had it
//! (rule 10: verification closes that gap); and before the end rows that a replica lost unseen.

use std::collections::{BTreeMap, BTreeSet};

use meridian_crdt::{Dot, Row};
use meridian_types::{KeyspaceId, Millis, NodeId, VnodeId};

use super::{Invariant, Report, Violation};
use crate::history::{Final, Key, Observation, Oracle, VnodeState, What};
use crate::sim::Micros;

const NAME: &str = "convergence";

const ALWAYS: &str = "equal clocks mean equal rows";

/// Differences that are kept until it is known whether they are excused.
const MAX_KEPT: usize = 1_000;

/// See the module.
#[derive(Clone, Debug, Default)]
pub struct Convergence {
    compared: u64,
    differ: Vec<Difference>,
    /// Rows that a replica lost without a trace.
    lost: BTreeSet<Key>,
    alarms: Vec<(Micros, NodeId)>,
}

#[derive(Clone, Debug)]
struct Difference {
    at: Micros,
    property: &'static str,
    key: Key,
    nodes: (NodeId, NodeId),
    /// Whether their clocks are equal.
    clocks: bool,
    dots: BTreeSet<Dot>,
}

/// The dots that a reader at `wall` sees.
pub(super) fn shown(row: Option<&Row>, wall: Millis) -> BTreeSet<Dot> {
    row.into_iter().flat_map(|row| row.live(wall)).map(|entry| entry.dot).collect()
}

impl Convergence {
    fn compare(
        &mut self,
        (at, wall): (Micros, Millis),
        one: (NodeId, &VnodeState),
        other: (NodeId, &VnodeState),
        property: &'static str,
    ) {
        if one.1.rows == other.1.rows {
            self.compared += one.1.rows.len() as u64;
            return;
        }
        let keys: BTreeSet<Key> = one.1.rows.keys().chain(other.1.rows.keys()).copied().collect();
        for key in keys {
            if property == ALWAYS && self.lost.contains(&key) {
                continue;
            }
            self.compared += 1;
            let of = |vnode: &VnodeState| shown(vnode.rows.get(&key), wall);
            let dots: BTreeSet<Dot> =
                of(one.1).symmetric_difference(&of(other.1)).copied().collect();
            if !dots.is_empty() && self.differ.len() < MAX_KEPT {
                let (nodes, clocks) = ((one.0, other.0), one.1.clock == other.1.clock);
                self.differ.push(Difference { at, property, key, nodes, clocks, dots });
            }
        }
    }
}

impl Invariant for Convergence {
    fn name(&self) -> &'static str {
        NAME
    }

    fn observe(&mut self, observation: &Observation) {
        let sample = match &observation.what {
            What::Sampled(sample) => sample,
            What::RowLost { key, .. } => {
                self.lost.insert(*key);
                return;
            }
            What::Alarmed { node, .. } => return self.alarms.push((observation.at, *node)),
            _ => return,
        };
        for replicas in sample.vnodes.values() {
            for (one, other) in pairs(replicas.iter()) {
                if one.1.clock == other.1.clock {
                    let time = (observation.at, sample.wall);
                    self.compare(time, (*one.0, one.1), (*other.0, other.1), ALWAYS);
                }
            }
        }
    }

    fn finish(&mut self, oracle: &Oracle, end: &Final) -> Result<Report, Violation> {
        let mut by_vnode: BTreeMap<(KeyspaceId, VnodeId), Vec<(NodeId, &VnodeState)>> =
            BTreeMap::new();
        for (node, replica) in end.replicas.iter().filter(|(_, replica)| replica.sound) {
            for (place, vnode) in &replica.vnodes {
                by_vnode.entry(*place).or_default().push((*node, vnode));
            }
        }
        for replicas in by_vnode.values() {
            for (one, other) in pairs(replicas.iter()) {
                let property = "all intact replicas converge";
                self.compare((end.at, end.wall), *one, *other, property);
            }
        }
        let mut report = Report { checked: self.compared, ..Report::default() };
        if let Some(&(at, node)) = self.alarms.first().filter(|_| self.lost.is_empty()) {
            return Err(Violation {
                invariant: NAME,
                property: "verification raises no false alarm",
                key: None,
                writes: Vec::new(),
                at,
                what: format!(
                    "{} reported inconsistent rows, although no row was lost",
                    oracle.labels().node(node)
                ),
            });
        }
        for difference in &self.differ {
            let Difference { at, property, key, nodes, clocks, dots } = difference;
            if dots.iter().all(|dot| only_the_lost_knew(oracle, *key, *dot)) {
                report.excuse("the only copy of the overwriting write was lost");
                continue;
            }
            return Err(Violation {
                invariant: NAME,
                property,
                key: Some(*key),
                writes: dots.iter().filter_map(|d| oracle.mint(*key, *d)?.write).collect(),
                at: *at,
                what: format!(
                    "{} and {} disagree on {}; their vnode clocks {}",
                    oracle.labels().node(nodes.0),
                    oracle.labels().node(nodes.1),
                    dots.iter().map(|dot| oracle.labels().dot(*dot)).collect::<Vec<_>>().join(", "),
                    if *clocks { "are equal" } else { "also differ" },
                ),
            });
        }
        Ok(report)
    }
}

/// Whether a value was overwritten, and only by writes that were lost when nobody else had them.
pub(super) fn only_the_lost_knew(oracle: &Oracle, key: Key, dot: Dot) -> bool {
    let mut by = oracle
        .covering(key)
        .filter(|mint| oracle.covers(mint, dot) > crate::history::Sure::No)
        .peekable();
    by.peek().is_some() && by.all(|mint| oracle.is_fragile(key, mint.dot))
}

fn pairs<T: Copy>(items: impl Iterator<Item = T> + Clone) -> impl Iterator<Item = (T, T)> {
    let later = items.clone();
    items.enumerate().flat_map(move |(n, one)| later.clone().skip(n + 1).map(move |o| (one, o)))
}
