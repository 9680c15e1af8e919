//! Watches over the changes of a datacenter: asks the nodes how far they are, has the register decide
//! what has moved, and says what is waited for.
//!
//! Every node has one, and the first that is up in the datacenter acts. Where two believe that they are,
//! the register takes what follows its epoch and refuses the rest, so nothing depends on there being one.
//! It keeps nothing durable: what is ready is asked again.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use meridian_topology::Transition;
use meridian_types::{Epoch, KeyspaceId, Millis, NodeId, VnodeId};

use super::moves::{Report, Targets};
use super::tenure::may_move_without;
use crate::limits::{DECIDE_AGAIN_MS, PACE_SAMPLES, REPORTS_EVERY_MS, REPORTS_SOON_MS};

/// What happened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StewardEvent {
    /// The newest layout that is known of this datacenter.
    Learned {
        /// For which keyspace.
        keyspace: KeyspaceId,
        /// The layout.
        layout: Arc<Transition>,
    },
    /// A node can be reached.
    PeerUp {
        /// Who.
        node: NodeId,
    },
    /// A node cannot be reached.
    PeerDown {
        /// Who.
        node: NodeId,
    },
    /// [`StewardAction::Ask`]: a node's answer.
    Reported {
        /// Who.
        node: NodeId,
        /// Of which keyspace.
        keyspace: KeyspaceId,
        /// What it says.
        report: Report,
    },
    /// [`StewardAction::Decide`] has to wait: clients would notice it.
    PutOff {
        /// Of which keyspace.
        keyspace: KeyspaceId,
    },
    /// Time has passed: [`Steward::next_wakeup`] is due. Too early does no harm.
    TimePassed,
}

/// What is to be done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StewardAction {
    /// Ask a node, which may be this one, how far it is.
    Ask {
        /// Whom.
        node: NodeId,
        /// Of which keyspace.
        keyspace: KeyspaceId,
    },
    /// Propose to the register that these vnodes have moved: [`Transition::moved`] of the newest layout.
    /// If somebody else was first, learn that layout; this is asked for again.
    Decide {
        /// Of which keyspace.
        keyspace: KeyspaceId,
        /// What has arrived at which target.
        arrived: Targets,
    },
}

/// How far a change is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The layout's epoch.
    pub epoch: Epoch,
    /// How many vnodes were to move.
    pub planned: usize,
    /// How many of them have.
    pub moved: usize,
    /// Vnodes that are being copied or wait for that, counted for each new owner.
    pub copying: usize,
    /// Vnodes that are copied, up to the last writes.
    pub catching_up: usize,
    /// Copies that nobody owns any more and that are not dropped yet.
    pub leaving: usize,
    /// Vnodes that move a minute, lately; `None` before that can be said.
    pub a_minute: Option<u64>,
    /// How long it takes at that pace, in milliseconds.
    pub left_ms: Option<u64>,
    /// Nodes that are waited for because they cannot be reached, with how many vnodes.
    pub missing: BTreeMap<NodeId, usize>,
    /// Vnodes of which too few of those that held them are left: only an operator who accepts the loss ends
    /// that.
    pub lost: usize,
}

/// Watches over the changes of one datacenter.
#[derive(Clone, Debug)]
pub struct Steward {
    me: NodeId,
    up: BTreeSet<NodeId>,
    changes: BTreeMap<KeyspaceId, Change>,
    next_round: Millis,
    /// The pause after that round.
    pause_ms: u64,
}

#[derive(Clone, Debug)]
struct Change {
    layout: Arc<Transition>,
    /// When that was learned.
    learned: Millis,
    /// Who owns something. The first of them that is up acts: others may remember other former owners.
    owners: BTreeSet<NodeId>,
    /// These, and who may still have what it owned.
    nodes: BTreeSet<NodeId>,
    reports: BTreeMap<NodeId, Report>,
    /// Who has reported since the layout was learned.
    heard: BTreeSet<NodeId>,
    /// When the register was asked last.
    decided: Option<Millis>,
    /// How many vnodes were still to move, and when.
    pace: VecDeque<(Millis, usize)>,
}

impl Steward {
    /// Knows nobody and nothing yet.
    #[must_use]
    pub fn new(me: NodeId) -> Self {
        let (up, changes) = (BTreeSet::from([me]), BTreeMap::new());
        Self { me, up, changes, next_round: Millis(0), pause_ms: REPORTS_SOON_MS }
    }

    /// Takes note of an event, and says what is to be done.
    pub fn step(&mut self, event: StewardEvent, now: Millis, out: &mut Vec<StewardAction>) {
        match event {
            StewardEvent::Learned { keyspace, layout } => self.learned(keyspace, layout, now),
            StewardEvent::PeerUp { node } => drop(self.up.insert(node)),
            StewardEvent::PeerDown { node } => drop(self.up.remove(&node)),
            StewardEvent::Reported { node, keyspace, report } => {
                if let Some(change) = self.changes.get_mut(&keyspace) {
                    change.heard.insert(node);
                    change.reports.insert(node, report);
                }
            }
            StewardEvent::PutOff { keyspace } => {
                if let Some(change) = self.changes.get_mut(&keyspace) {
                    change.decided = None;
                }
            }
            StewardEvent::TimePassed if self.next_round <= now => {
                self.next_round = now.plus(self.pause_ms);
                self.pause_ms = REPORTS_EVERY_MS.min(2 * self.pause_ms);
                self.round(now, out);
            }
            StewardEvent::TimePassed => {}
        }
    }

    /// When [`StewardEvent::TimePassed`] is due; `None` while nothing changes.
    #[must_use]
    pub fn next_wakeup(&self) -> Option<Millis> {
        let is_open = self.changes.values().any(|change| change.is_open(&self.up));
        is_open.then_some(self.next_round)
    }

    /// How far a keyspace's change is, as far as this node has asked; `None` if it never heard of it.
    #[must_use]
    pub fn progress(&self, keyspace: KeyspaceId) -> Option<Progress> {
        self.changes.get(&keyspace).map(|change| change.progress(&self.up))
    }

    fn learned(&mut self, keyspace: KeyspaceId, layout: Arc<Transition>, now: Millis) {
        let is_known = |known: &Change| known.layout.epoch() >= layout.epoch();
        if self.changes.get(&keyspace).is_some_and(is_known) {
            return;
        }
        self.next_round = self.next_round.min(now.plus(REPORTS_SOON_MS));
        self.pause_ms = REPORTS_SOON_MS;
        let change = self.changes.entry(keyspace).or_insert_with(|| Change {
            layout: Arc::clone(&layout),
            learned: now,
            owners: owners(&layout),
            nodes: owners(&layout),
            reports: BTreeMap::new(),
            heard: BTreeSet::new(),
            decided: None,
            pace: VecDeque::new(),
        });
        if change.layout.epoch() < layout.epoch() {
            change.owners = owners(&layout);
            change.nodes.extend(&change.owners);
            change.heard.clear();
            (change.layout, change.learned, change.decided) = (layout, now, None);
            change.note_pace(now);
        }
    }

    fn round(&mut self, now: Millis, out: &mut Vec<StewardAction>) {
        for (&keyspace, change) in &mut self.changes {
            let first = change.owners.iter().find(|node| self.up.contains(node));
            if !change.is_open(&self.up) || first != Some(&self.me) {
                continue;
            }
            change.note_pace(now);
            let arrived = change.arrived(&self.up);
            let is_due = match change.decided {
                Some(at) => at.plus(DECIDE_AGAIN_MS) <= now,
                None => change.learned.plus(REPORTS_EVERY_MS) <= now || !change.is_copying(),
            };
            if !arrived.is_empty() && is_due {
                change.decided = Some(now);
                out.push(StewardAction::Decide { keyspace, arrived });
            }
            let up = change.nodes.intersection(&self.up);
            out.extend(up.map(|node| StewardAction::Ask { node: *node, keyspace }));
        }
    }
}

impl Change {
    /// Whether something moves, or a copy may wait to be dropped.
    fn is_open(&self, up: &BTreeSet<NodeId>) -> bool {
        let leaves = |node| self.reports.get(node).is_none_or(|report| report.leaving > 0);
        let may_leave = |node| !self.heard.contains(node) || leaves(node);
        !self.layout.is_settled() || self.nodes.intersection(up).any(may_leave)
    }

    /// Whether more will have arrived soon.
    fn is_copying(&self) -> bool {
        self.reports.values().any(|report| report.copying + report.catching_up > 0)
    }

    /// Vnodes whose new owners are ready, or are down and not needed.
    fn arrived(&self, up: &BTreeSet<NodeId>) -> Targets {
        let mut ready: BTreeMap<(VnodeId, Epoch), Vec<NodeId>> = BTreeMap::new();
        for (node, report) in &self.reports {
            report.ready.iter().for_each(|vnode| ready.entry(*vnode).or_default().push(*node));
        }
        ready.retain(|&(vnode, since), nodes| {
            let ownership = self.layout.ownership(vnode);
            let unready = Vec::from_iter(ownership.arriving().filter(|node| !nodes.contains(node)));
            ownership.target.is_some_and(|target| target.since == since)
                && !unready.iter().any(|node| up.contains(node))
                && may_move_without(ownership, &unready)
        });
        ready.into_keys().collect()
    }

    fn note_pace(&mut self, now: Millis) {
        let left = self.layout.moving().count();
        // Another target was set: what was before says nothing.
        if self.pace.back().is_some_and(|(_, before)| *before < left) {
            self.pace.clear();
        }
        if self.pace.len() == PACE_SAMPLES {
            self.pace.pop_front();
        }
        self.pace.push_back((now, left));
    }

    fn progress(&self, up: &BTreeSet<NodeId>) -> Progress {
        let left = self.layout.moving().count();
        let mut progress = Progress {
            epoch: self.layout.epoch(),
            planned: self.layout.planned(),
            moved: self.layout.planned().saturating_sub(left),
            ..Progress::default()
        };
        for (node, report) in self.reports.iter().filter(|(node, _)| up.contains(node)) {
            progress.copying += report.copying;
            progress.catching_up += report.catching_up;
            progress.leaving += report.leaving;
            progress.lost += report.lost;
            debug_assert!(!report.missing.contains_key(node), "nobody waits for itself");
            for (missing, vnodes) in &report.missing {
                *progress.missing.entry(*missing).or_default() += vnodes;
            }
        }
        for (vnode, ..) in self.layout.moving() {
            let ownership = self.layout.ownership(vnode);
            let down = Vec::from_iter(ownership.arriving().filter(|node| !up.contains(node)));
            if !may_move_without(ownership, &down) {
                down.into_iter().for_each(|node| *progress.missing.entry(node).or_default() += 1);
            }
        }
        if let (Some((from, before)), Some((to, after))) = (self.pace.front(), self.pace.back()) {
            let (moved, took) = ((before - after) as u64, to.0.saturating_sub(from.0));
            progress.a_minute = (moved * 60_000).checked_div(took);
            progress.left_ms = (left as u64 * took).checked_div(moved);
        }
        progress
    }
}

/// All nodes that own something by a layout.
fn owners(layout: &Transition) -> BTreeSet<NodeId> {
    let of = |vnode| {
        let ownership = layout.ownership(vnode);
        let target = ownership.target.map_or(&[][..], |target| target.nodes);
        ownership.held.nodes.iter().chain(target).copied()
    };
    layout.vnode_count().vnodes().flat_map(of).collect()
}

#[cfg(test)]
mod tests;
