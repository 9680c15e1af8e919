//! What the faults of a run prove about the ways between its datacenters.

use std::collections::{BTreeMap, BTreeSet};

use meridian_topology::Topology;
use meridian_types::{DcId, NodeId};
use tokio::time::Instant;

use super::Entry;
use crate::fault::{Fault, NodeFault, WayFault};
use crate::live::Start;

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
pub(crate) fn may_move_clients(fault: &Fault, dc: DcId, topology: &Topology) -> bool {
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

    pub(super) fn dc(&self, entry: &Entry) -> DcId {
        self.dc_of(entry.attempt.node).unwrap_or(DcId(0))
    }

    pub(super) fn dc_name(&self, entry: &Entry) -> &str {
        self.topology.dc_name(self.dc(entry)).unwrap_or_default()
    }

    /// The time until which cuts keep a write from another datacenter.
    pub(super) fn opens(&self, write: &Entry, target: DcId) -> Instant {
        let began = write.attempt.began;
        let edge = self.edges.partition_point(|edge| *edge <= began).checked_sub(1);
        let opens = edge.and_then(|edge| self.opens.get(&(edge, self.dc(write), target)));
        opens.map_or(began, |at| began.max(*at))
    }

    /// Whether `write` certainly ran without knowing `other`.
    pub(super) fn has_missed(&self, write: &Entry, other: &Entry) -> bool {
        let source = self.dc(other);
        let targets = self.topology.dcs().iter().filter(|dc| dc.id != source);
        let links = targets.filter_map(|dc| self.topology.link(source, dc.id));
        let delay = links.map(|link| link.latency.saturating_sub(link.jitter)).min();
        let earliest = other.attempt.began + delay.unwrap_or_default();
        write.attempt.ended < earliest.max(self.opens(other, self.dc(write)))
    }

    /// Whether a fault may have driven a client away between two of its writes.
    pub(super) fn explains_move(&self, from: &Entry, to: &Entry) -> bool {
        self.faults.iter().any(|&(fault, began, ended)| {
            began <= to.attempt.began
                && from.attempt.ended <= ended
                && may_move_clients(fault, self.dc(from), self.topology)
        })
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
