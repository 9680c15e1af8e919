//! After the faults everything works again.
//!
//! Property: from the time that the scenario allows for healing after the last fault, or from when
//! everything came to rest before that, (a) every request succeeds, at every level; (b) no node has
//! anything left to do; (c) every node is sound, and
//! answers who asks it for what it has; (d) if garbage collection is on and no node has left, no plain
//! row keeps a tombstone or an expired value for longer than it takes to retire an incarnation.

use std::collections::{BTreeMap, BTreeSet};

use meridian_crdt::{Entry, Renewal};
use meridian_types::NodeId;

use super::{Invariant, Report, Violation};
use crate::history::{
    Answer, Attempt, Backlog, Final, Key, KeyRow, Observation, Oracle, What, WriteAnswer,
};
use crate::sim::Micros;

const NAME: &str = "liveness";

/// See the module.
#[derive(Clone, Debug, Default)]
pub struct Liveness {
    over: Option<Micros>,
    healed: Option<Micros>,
    backlogs: BTreeMap<NodeId, (Micros, Backlog)>,
    /// What nodes that do not start or are not sound said last.
    said: BTreeMap<NodeId, String>,
    asked: BTreeMap<Attempt, Micros>,
    failed: BTreeSet<Attempt>,
    /// A node that did not answer a reader in the end.
    silent: Option<(Micros, NodeId, Key)>,
}

impl Invariant for Liveness {
    fn name(&self) -> &'static str {
        NAME
    }

    fn observe(&mut self, observation: &Observation) {
        match &observation.what {
            What::FaultsOver => self.over = Some(observation.at),
            What::Healed => self.healed = Some(observation.at),
            What::BacklogSeen { node, backlog } => {
                self.backlogs.insert(*node, (observation.at, *backlog));
            }
            What::StartRefused { node, why } | What::Unsound { node, why } => {
                self.said.insert(*node, why.clone());
            }
            What::Started { node, .. } => drop(self.said.remove(node)),
            What::Invoked(asked) if self.over.is_some() => {
                self.asked.insert(asked.attempt, observation.at);
            }
            What::Returned { attempt, answer }
                if self.asked.contains_key(attempt) && has_failed(answer) =>
            {
                self.failed.insert(*attempt);
            }
            What::Shown { node, key, shown: None } => {
                self.silent.get_or_insert((observation.at, *node, *key));
            }
            What::Abandoned { attempt } if self.asked.contains_key(attempt) => {
                self.failed.insert(*attempt);
            }
            _ => {}
        }
    }

    fn finish(&mut self, oracle: &Oracle, end: &Final) -> Result<Report, Violation> {
        let violation = |property, at, what| Violation {
            invariant: NAME,
            property,
            key: None,
            writes: Vec::new(),
            at,
            what,
        };
        let allowed = self.over.map(|over| over + oracle.setting().heal);
        let Some(healed) = self.healed.or(allowed) else {
            return Ok(Report::default());
        };
        // First, because what others have left to do follows from it. Who says why comes before who
        // only waits for that one.
        let mut unsound = end.replicas.iter().filter(|(_, it)| !it.sound).map(|(node, _)| node);
        let first = unsound.clone().find(|node| self.said.contains_key(node));
        if end.at >= healed
            && let Some(node) = first.or_else(|| unsound.next())
        {
            let why = self.said.get(node).map_or("no reason was reported", String::as_str);
            return Err(violation(
                "every node recovers",
                end.at,
                format!("{} has not recovered: {why}", oracle.labels().node(*node)),
            ));
        }
        let late = self.failed.iter().find(|attempt| self.asked[attempt] >= healed);
        if let Some(attempt) = late {
            let what = format!("{} failed", attempt.op);
            return Err(violation(
                "every request succeeds after recovery",
                self.asked[attempt],
                what,
            ));
        }
        if let Some((at, node, key)) = self.silent {
            return Err(violation(
                "every node serves reads after recovery",
                at,
                format!(
                    "{} failed to read {}",
                    oracle.labels().node(node),
                    oracle.labels().key(key)
                ),
            ));
        }
        for (node, (at, backlog)) in &self.backlogs {
            // Requests under way are no sign: replicas never stop comparing their clocks.
            let left = Backlog { requests: 0, ..*backlog };
            if *at >= healed && !left.is_empty() {
                let what = format!("{} still has {backlog:?}", oracle.labels().node(*node));
                return Err(violation("all background work finishes", *at, what));
            }
        }
        if let Some(over) = self.over {
            check_collection(oracle, over, end)?;
        }
        let checked = self.asked.len() + self.backlogs.len() + end.replicas.len();
        Ok(Report { checked: checked as u64, ..Report::default() })
    }
}

/// Requires that the garbage is gone, if the faults have been `over` for long enough.
fn check_collection(oracle: &Oracle, over: Micros, end: &Final) -> Result<(), Violation> {
    let setting = oracle.setting();
    let Some(within) = setting.closes_within else { return Ok(()) };
    // A deadline is final only once it has passed on every clock.
    let within_ms = within.to_millis() + 2 * setting.skew_ms;
    if end.replicas.len() < setting.nodes.len() || end.at < over + Micros::from_millis(within_ms) {
        return Ok(());
    }
    let is_overdue = |entry: &&Entry| {
        let written = entry.stamp.millis();
        let deadline = entry.expires.filter(|it| *it != Renewal::EXPIRES);
        let dead_since = if entry.value.is_none() { Some(written) } else { deadline };
        dead_since.is_some_and(|it| it.max(written).plus(within_ms) < end.wall)
    };
    for (node, replica) in &end.replicas {
        let rows = replica.vnodes.values().flat_map(|vnode| &vnode.rows);
        for (key, row) in rows.filter(|(key, _)| key.row == KeyRow::Only) {
            let Some(entry) = row.entries().iter().find(is_overdue) else { continue };
            let labels = oracle.labels();
            return Err(Violation {
                invariant: NAME,
                property: "tombstones and expired values are collected",
                key: Some(*key),
                writes: Vec::from_iter(oracle.mint(*key, entry.dot).and_then(|it| it.write)),
                at: end.at,
                what: format!("{} still stores {}", labels.node(*node), labels.dot(entry.dot)),
            });
        }
    }
    Ok(())
}

fn has_failed(answer: &Answer) -> bool {
    match answer {
        Answer::Failed(_) => true,
        Answer::Written(all) => all.iter().any(|one| matches!(one, WriteAnswer::Failed(_))),
        Answer::Read(all) => all.iter().any(|one| one.result.is_err()),
        Answer::Register(_) => false,
    }
}
