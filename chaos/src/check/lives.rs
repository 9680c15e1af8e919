//! Clocks, and what readers hold, do not grow with the restarts of nodes.
//!
//! Property (rule 13): in the end no sound replica counts a life that ended a while ago, neither in a
//! clock nor in what a reader is given. The last life of a node ends when the node is forgotten.
//!
//! Excused: the lives that ended within that while, which is what closing takes where nodes come
//! back. Where nodes do not forget they close no lives, and nothing is checked.

use std::collections::BTreeMap;

use meridian_crdt::Actor;
use meridian_types::{Incarnation, NodeId};

use super::{Invariant, Report, Violation};
use crate::history::{Final, Observation, Oracle, What, moment};
use crate::sim::Micros;

const NAME: &str = "lives";

/// See the module.
#[derive(Clone, Debug, Default)]
pub struct Lives {
    /// When each life began, in their order.
    began: BTreeMap<NodeId, Vec<(Incarnation, Micros)>>,
}

impl Lives {
    /// When a life ended: the next one began. `None` for one that goes on, or was never told of.
    fn ended(&self, actor: Actor) -> Option<Micros> {
        let lives = self.began.get(&actor.node)?;
        let at = lives.iter().position(|(life, _)| *life == actor.incarnation)?;
        lives.get(at + 1).map(|(_, began)| *began)
    }
}

impl Invariant for Lives {
    fn name(&self) -> &'static str {
        NAME
    }

    fn observe(&mut self, observation: &Observation) {
        let (node, incarnation) = match observation.what {
            What::Started { node, incarnation } => (node, incarnation),
            // As if there were another one.
            What::Forgotten { node } => (node, Incarnation(u64::MAX)),
            _ => return,
        };
        let lives = self.began.entry(node).or_default();
        if lives.last().is_none_or(|(last, _)| *last != incarnation) {
            lives.push((incarnation, observation.at));
        }
    }

    fn finish(&mut self, oracle: &Oracle, end: &Final) -> Result<Report, Violation> {
        let mut report = Report::default();
        let setting = oracle.setting();
        let Some(closes_within) = setting.closes_within else { return Ok(report) };
        // A node begins when it has waited out by how much clocks may differ.
        let closes_within = closes_within + Micros::from_millis(2 * setting.skew_ms);
        for (node, replica) in end.replicas.iter().filter(|(_, replica)| replica.sound) {
            report.checked += replica.vnodes.len() as u64;
            for (place, actor) in &replica.counted {
                let Some(ended) = self.ended(*actor) else { continue };
                if ended + closes_within >= end.at {
                    report.excuse("the incarnation ended too recently");
                    continue;
                }
                let table = setting.tables.iter().find(|(_, table)| table.keyspace == place.0);
                let table = table.map_or_else(
                    || format!("keyspace {}", place.0),
                    |(id, _)| setting.labels.table(*id),
                );
                return Err(Violation {
                    invariant: NAME,
                    property: "ended incarnations are retired",
                    key: None,
                    writes: Vec::new(),
                    at: end.at,
                    what: format!(
                        "{} still tracks an incarnation of {} in vnode {} of {table}, although it ended at {}",
                        setting.labels.node(*node),
                        setting.labels.node(actor.node),
                        place.1,
                        moment(ended)
                    ),
                });
            }
        }
        Ok(report)
    }
}
