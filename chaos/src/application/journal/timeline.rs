//! What the faults of a run prove about the ways between its datacenters.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use meridian_topology::Topology;
use meridian_types::{DcId, NodeId};
use tokio::time::Instant;

use super::{Attempt, Entry};
use crate::fault::{Fault, NodeFault, WayFault};
use crate::live::Start;
use crate::report::duration;

/// How long a node may take to run the requests that a fault has held back.
const BACKLOG: Duration = Duration::from_secs(1);

/// A fault with the times at which it began and ended.
type Window<'a> = (&'a Fault, Instant, Instant);

/// See the module.
pub(crate) struct Timeline<'a> {
    pub(crate) start: &'a Start,
    topology: &'a Topology,
    faults: Vec<Window<'a>>,
    /// The times at which a cut began or ended.
    edges: Vec<Instant>,
    /// For what a datacenter sends after an edge, the first edge from which it can reach another.
    opens: BTreeMap<(usize, DcId, DcId), Instant>,
}

/// Whether a fault can make the clients of a datacenter leave it.
fn may_move_clients(fault: &Fault, dc: DcId, topology: &Topology) -> bool {
    let is_here = |node| topology.dc_of(node) == Some(dc);
    match fault {
        Fault::Node {
            what: NodeFault::ClockStep { .. } | NodeFault::ClockDrift { .. }, ..
        } => false,
        Fault::Node { node, .. } => is_here(*node),
        Fault::Ways { ways, .. } => ways.pairs().any(|(from, to)| is_here(from) && is_here(to)),
    }
}

impl<'a> Timeline<'a> {
    pub(crate) fn new(start: &'a Start, topology: &'a Topology, faults: Vec<Window<'a>>) -> Self {
        let cuts = faults.iter().filter_map(|&(fault, began, ended)| match fault {
            Fault::Ways { ways, what: WayFault::Cut {} } => Some((ways, began, ended)),
            _ => None,
        });
        let edges = BTreeSet::from_iter(cuts.clone().flat_map(|(_, began, ended)| [began, ended]));
        let edges = Vec::from_iter(edges);
        let cut_at = |at: &Instant| {
            let active = cuts.clone().filter(|(_, began, ended)| (began..ended).contains(&at));
            BTreeSet::from_iter(active.flat_map(|(ways, ..)| ways.pairs()))
        };
        let (cut, mut opens) = (Vec::from_iter(edges.iter().map(cut_at)), BTreeMap::new());
        for (first, dc) in
            (0..edges.len()).flat_map(|n| topology.dcs().iter().map(move |it| (n, it)))
        {
            let mut reached = Vec::from_iter(topology.nodes_in(dc.id).map(|node| node.id));
            for (at, cut) in edges.iter().zip(&cut).skip(first) {
                spread(&mut reached, cut, topology);
                for target in reached.iter().filter_map(|node| topology.dc_of(*node)) {
                    opens.entry((first, dc.id, target)).or_insert(*at);
                }
            }
        }
        Self { start, topology, faults, edges, opens }
    }

    pub(super) fn dc_of(&self, node: NodeId) -> Option<DcId> {
        self.topology.dc_of(node)
    }

    pub(in crate::application) fn dc(&self, request: impl AsRef<Attempt>) -> DcId {
        self.dc_of(request.as_ref().node).unwrap_or(DcId(0))
    }

    pub(in crate::application) fn dc_name(&self, request: impl AsRef<Attempt>) -> &str {
        self.topology.dc_name(self.dc(request)).unwrap_or_default()
    }

    /// Where and when two requests began.
    pub(in crate::application) fn both(&self, pair: [impl AsRef<Attempt>; 2]) -> String {
        let place = |it: &Attempt| {
            format!("in {} at {}", self.dc_name(it), duration(self.start.at(it.began)))
        };
        pair.map(|it| place(it.as_ref())).join(" and ")
    }

    /// The time until which cuts keep a write from another datacenter.
    pub(super) fn opens(&self, write: impl AsRef<Attempt>, target: DcId) -> Instant {
        let (began, source) = (write.as_ref().began, self.dc(write.as_ref()));
        let edge = self.edges.partition_point(|edge| *edge <= began).checked_sub(1);
        let opens = edge.and_then(|edge| self.opens.get(&(edge, source, target)));
        opens.map_or(began, |at| began.max(*at))
    }

    /// The earliest time at which the datacenters of two writes can both have had both.
    pub(super) fn meet(&self, [a, b]: [&Entry; 2]) -> Instant {
        let reaches = |a: &Entry, b| self.opens(a, self.dc(b));
        reaches(a, b).max(reaches(b, a)).max(a.attempt.ended).max(b.attempt.ended)
    }

    /// Whether `later` may have run where `write` was known. It may have begun first, as a blocking
    /// pop does.
    pub(super) fn may_follow(&self, later: &Entry, write: &Entry) -> bool {
        let is_near = self.dc(later) == self.dc(write);
        let is_of_one_request = later.attempt.began == write.attempt.began;
        match later.is_acknowledged() {
            _ if is_near && is_of_one_request => later.number > write.number,
            true if is_near => write.attempt.began < later.attempt.ended,
            true => !self.has_missed(later, write),
            false => self.lands_by(later).is_some_and(|until| {
                let known =
                    if is_near { write.attempt.began } else { self.opens(write, self.dc(later)) };
                known <= until
            }),
        }
    }

    /// Whether `write` certainly ran without knowing `other`.
    pub(super) fn has_missed(&self, write: &Entry, other: &Entry) -> bool {
        let source = self.dc(other);
        let targets = self.topology.dcs().iter().filter(|dc| dc.id != source);
        let links = targets.filter_map(|dc| self.topology.link(source, dc.id));
        let delay = links.map(|link| link.latency.saturating_sub(link.jitter)).min();
        write.attempt.ended < other.attempt.began + delay.unwrap_or_default()
            || self.is_cut_off(&write.attempt, &other.attempt)
    }

    /// Whether `write` ended before `other` began, or before cuts let `other` through.
    pub(in crate::application) fn is_cut_off(&self, write: &Attempt, other: &Attempt) -> bool {
        write.ended < self.opens(other, self.dc(write))
    }

    /// Whether no fault can have held up the replication from one request to a later one.
    pub(in crate::application) fn is_calm(&self, from: &Attempt, to: &Attempt) -> bool {
        let way = (Some(self.dc(from)), Some(self.dc(to)));
        let delays = |fault: &Fault| match fault {
            Fault::Node {
                what:
                    NodeFault::ClockStep { .. }
                    | NodeFault::ClockDrift { .. }
                    | NodeFault::CutClients {},
                ..
            } => false,
            Fault::Node { node, .. } => [way.0, way.1].contains(&self.dc_of(*node)),
            Fault::Ways { ways, .. } => {
                ways.pairs().any(|(a, b)| (self.dc_of(a), self.dc_of(b)) == way)
            }
        };
        !self
            .faults
            .iter()
            .any(|&(fault, began, ended)| began <= to.ended && from.began <= ended && delays(fault))
    }

    /// Whether a fault may have made a client leave a datacenter in the given time, or may have
    /// brought it there earlier, so that it can return.
    pub(super) fn may_have_left(&self, dc: &str, after: Instant, before: Option<Instant>) -> bool {
        self.faults.iter().any(|&(fault, began, ended)| {
            let mut hit = self
                .topology
                .dcs()
                .iter()
                .filter(|it| may_move_clients(fault, it.id, self.topology));
            before.is_none_or(|before| began <= before)
                && hit.any(|it| it.name != dc || after <= ended)
        })
    }

    /// Whether a fault may have driven a client away between two of its writes.
    pub(in crate::application) fn explains_move(
        &self,
        from: impl AsRef<Attempt>,
        to: impl AsRef<Attempt>,
    ) -> bool {
        let (from, to) = (from.as_ref(), to.as_ref());
        self.may_move(self.dc(from), from.ended, to.began)
    }

    /// Whether a fault that can drive clients from a datacenter was active between two times.
    pub(super) fn may_move(&self, dc: DcId, after: Instant, before: Instant) -> bool {
        self.faults.iter().any(|&(fault, began, ended)| {
            began <= before && after <= ended && may_move_clients(fault, dc, self.topology)
        })
    }

    /// Whether no fault can have moved any client before this time.
    pub(super) fn precedes_moves(&self, at: Instant) -> bool {
        !self.topology.dcs().iter().any(|dc| self.may_move(dc.id, self.start.instant, at))
    }

    /// Whether a process sent `next` while a fault kept it waiting for the reply to `write`.
    pub(super) fn is_overtaken(&self, write: &Entry, next: &Entry) -> bool {
        next.has_process_of(write)
            && next.attempt.began < write.attempt.ended
            && self.may_move(self.dc(write), write.attempt.began, next.attempt.began)
    }

    /// Whether a fault kept `write` from its node until after `other`, so that it is the later one.
    pub(super) fn ran_after(&self, write: &Entry, other: &Entry) -> bool {
        let Attempt { node: target, began: sent, ended: answered, .. } = write.attempt;
        let mut is_held = false;
        for &(fault, began, ended) in &self.faults {
            match fault {
                Fault::Node {
                    what: NodeFault::ClockStep { .. } | NodeFault::ClockDrift { .. },
                    ..
                } => return false,
                Fault::Node { node, what: NodeFault::CutClients {} | NodeFault::Pause {} } => {
                    is_held |= *node == target
                        && began <= sent
                        && other.attempt.ended < ended.min(answered);
                }
                _ => {}
            }
        }
        is_held
    }

    /// The time until which a write may have been on its way. `None` if it was answered, and no
    /// fault can have held it back. A node that goes down loses its requests.
    pub(super) fn lands_by(&self, write: &Entry) -> Option<Instant> {
        let holds = |fault: &Fault| match fault {
            Fault::Node { node, what: NodeFault::CutClients {} } => *node == write.attempt.node,
            Fault::Node { what: NodeFault::Pause {}, .. } | Fault::Ways { .. } => {
                may_move_clients(fault, self.dc(write), self.topology)
            }
            _ => false,
        };
        let Attempt { began: sent, ended: answered, .. } = write.attempt;
        let mut held = Vec::from_iter(self.faults.iter().filter(|it| sent <= it.2 && holds(it.0)));
        if write.is_acknowledged() {
            return held.iter().any(|it| it.1 <= answered).then_some(answered);
        }
        held.sort_by_key(|it| it.1);
        let extend = |until: Instant, &&(_, began, ended): &&Window<'_>| match began <= until {
            true => until.max(ended + BACKLOG),
            false => until,
        };
        Some(held.iter().fold(answered, extend))
    }
}

/// Adds the nodes to which `reached` can pass a write on, directly or through others.
fn spread(reached: &mut Vec<NodeId>, cut: &BTreeSet<(NodeId, NodeId)>, topology: &Topology) {
    let mut next = 0;
    while let Some(&from) = reached.get(next) {
        for node in topology.nodes() {
            if !cut.contains(&(from, node.id)) && !reached.contains(&node.id) {
                reached.push(node.id);
            }
        }
        next += 1;
    }
}
