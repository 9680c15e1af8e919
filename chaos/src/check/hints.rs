//! Every hint is accounted for.
//!
//! Property (design 6.3), per life of a node, whenever none of its hint work is under way:
//! (a) found + stored = delivered + superseded + expired + dropped + damaged + pending; (b) what
//! counts as delivered was taken by its target, which said so: so no hint is removed before.

use std::collections::BTreeMap;

use meridian_types::NodeId;

use super::{Invariant, Report, Violation};
use crate::history::{Final, HintTally, Observation, Oracle, What};
use crate::sim::Micros;

const NAME: &str = "hints";

/// See the module.
#[derive(Clone, Debug, Default)]
pub struct Hints {
    checked: u64,
    /// How many hints of its present life each node was told of that their targets took them.
    taken: BTreeMap<NodeId, u64>,
    wrong: Option<Miscount>,
}

/// The first count that did not add up.
#[derive(Clone, Debug)]
struct Miscount {
    property: &'static str,
    at: Micros,
    node: NodeId,
    target: NodeId,
    tally: HintTally,
    taken: u64,
}

impl Hints {
    fn counted(&mut self, at: Micros, node: NodeId, target: NodeId, tally: &HintTally) {
        self.checked += 1;
        let HintTally { found, stored, delivered, superseded, expired, dropped, .. } = tally;
        let ended = delivered + superseded + expired + dropped + tally.damaged;
        let taken = self.taken.get(&node).copied().unwrap_or_default();
        let property = if found + stored != ended + tally.pending {
            "every hint is accounted for"
        } else if *delivered > taken {
            "a hint is removed only after delivery"
        } else {
            return;
        };
        self.wrong.get_or_insert(Miscount { property, at, node, target, tally: *tally, taken });
    }
}

impl Invariant for Hints {
    fn name(&self) -> &'static str {
        NAME
    }

    fn observe(&mut self, observation: &Observation) {
        match &observation.what {
            What::HintTaken { holder, known: false, .. } => {
                *self.taken.entry(*holder).or_default() += 1;
            }
            What::Started { node, .. } => drop(self.taken.remove(node)),
            What::HintsCounted { node, target, tally } => {
                self.counted(observation.at, *node, *target, tally);
            }
            _ => {}
        }
    }

    fn finish(&mut self, oracle: &Oracle, _: &Final) -> Result<Report, Violation> {
        let Some(Miscount { property, at, node, target, tally, taken }) = self.wrong.take() else {
            return Ok(Report { checked: self.checked, ..Report::default() });
        };
        let (node, target) = (oracle.labels().node(node), oracle.labels().node(target));
        let what = format!(
            "hints on {node} for {target}: {tally:?}; {taken} deliveries were acknowledged"
        );
        Err(Violation { invariant: NAME, property, key: None, writes: Vec::new(), at, what })
    }
}
