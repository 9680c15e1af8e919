//! When nodes and links were impaired, according to the fault schedule and the events of
//! processes and links.
//!
//! A node's own opinion is used in one place only: it says when it has recovered from a power cut
//! or a changed disk. A killed process has nothing to recover.

use meridian_types::NodeId;

use crate::fault::{Fault, NodeFault};
use crate::history::{Observation, What};
use crate::schedule::Planned;
use crate::sim::Micros;

const FOREVER: Micros = Micros(u64::MAX);

/// Time for the cluster to notice that a node or a link is back.
const NOTICE: Micros = Micros::from_secs(1);

/// Time for the work and the retransmissions that piled up during a fault to drain.
const DRAIN: Micros = Micros::from_secs(3);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Impairment {
    /// The process is down or paused.
    Silent(NodeId),
    /// The node may answer late or with errors.
    Degraded(NodeId),
    /// The node may have lost data. It can coordinate, but need not count as a replica.
    Recovering(NodeId),
    /// Messages from the first node to the second may be late or lost.
    Link(NodeId, NodeId),
    /// Replicas may not be where the run began with them.
    Topology,
    /// The node holds no replicas, because it has yet to join or has been forgotten.
    Outside(NodeId),
    /// The datacenter of this node may have one replica less.
    FewerReplicas(NodeId),
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Outage {
    pub(super) what: Impairment,
    pub(super) from: Micros,
    pub(super) until: Micros,
    /// How long the cluster may take to notice the end.
    grace: Micros,
}

#[derive(Clone, Debug)]
pub(super) struct Outages {
    nodes: Vec<NodeId>,
    all: Vec<Outage>,
}

impl Outages {
    /// Every node begins down, and with empty replicas that cannot prove that they lost nothing.
    pub(super) fn new(nodes: impl Iterator<Item = NodeId>, faults: &[Planned]) -> Self {
        let mut outages = Self { nodes: nodes.collect(), all: Vec::new() };
        for node in outages.nodes.clone() {
            outages.process_ended(node, Micros::ZERO);
            outages.begin(Impairment::Recovering(node), Micros::ZERO);
        }
        for fault in faults {
            outages.plan(fault);
        }
        outages
    }

    fn plan(&mut self, planned: &Planned) {
        let Planned { at: from, until, .. } = *planned;
        let (node, fault) = match &planned.fault {
            Fault::Node { node, what } => (*node, what),
            Fault::Ways { ways, .. } => {
                let links = ways.pairs().map(|(one, other)| Impairment::Link(one, other));
                return self.all.extend(links.map(|what| Outage {
                    what,
                    from,
                    until,
                    grace: DRAIN,
                }));
            }
        };
        let (what, until) = match fault {
            NodeFault::Pause {} => (Impairment::Silent(node), until),
            NodeFault::SlowDisk { by } => (Impairment::Degraded(node), until + *by),
            NodeFault::FullDisk { .. }
            | NodeFault::StallDisk {}
            | NodeFault::CutClients {}
            | NodeFault::ClockStep { returns: true, .. } => (Impairment::Degraded(node), until),
            // The node may notice these at any later time.
            NodeFault::Rot { .. } | NodeFault::LoseRow {} | NodeFault::ClockStep { .. } => {
                (Impairment::Degraded(node), FOREVER)
            }
            NodeFault::Join {} => {
                self.all.push(Outage {
                    what: Impairment::Outside(node),
                    from: Micros::ZERO,
                    until: from,
                    grace: Micros::ZERO,
                });
                (Impairment::Topology, FOREVER)
            }
            NodeFault::Remove {} | NodeFault::HandOver {} => (Impairment::Topology, FOREVER),
            NodeFault::FewerReplicas {} => (Impairment::FewerReplicas(node), FOREVER),
            // A stopping node refuses requests before its process ends.
            NodeFault::Stop {} => (Impairment::Degraded(node), until),
            // `observe` sees these take effect.
            NodeFault::Crash { .. }
            | NodeFault::CrashAtSync { .. }
            | NodeFault::Kill {}
            | NodeFault::Leave {}
            | NodeFault::Wipe { .. }
            | NodeFault::Truncate { .. }
            | NodeFault::Restore { .. }
            | NodeFault::Split {}
            | NodeFault::ClockDrift { .. } => return,
        };
        let grace = if matches!(fault, NodeFault::Stop {}) { NOTICE } else { DRAIN };
        self.all.push(Outage { what, from, until, grace });
    }

    pub(super) fn observe(&mut self, observation: &Observation) {
        let at = observation.at;
        match observation.what {
            What::Stopped { node } => self.process_ended(node, at),
            What::Killed { node } => {
                // On a full disk, a process may have shown writes that it could not put in the WAL.
                if self.during(at, at).iter().any(|it| it.what == Impairment::Degraded(node)) {
                    self.begin(Impairment::Recovering(node), at);
                }
                self.process_ended(node, at);
            }
            What::Crashed { node } => {
                self.process_ended(node, at);
                self.begin(Impairment::Recovering(node), at);
            }
            What::Forgotten { node } => self.begin(Impairment::Outside(node), at),
            What::Started { node, .. } => self.end(Impairment::Silent(node), at),
            What::Recovered { node } => self.end(Impairment::Recovering(node), at),
            What::LinkChanged { from, to, up: false } => self.begin(Impairment::Link(from, to), at),
            What::LinkChanged { from, to, up: true } => self.end(Impairment::Link(from, to), at),
            _ => {}
        }
    }

    fn process_ended(&mut self, node: NodeId, at: Micros) {
        self.begin(Impairment::Silent(node), at);
        for peer in self.nodes.clone().into_iter().filter(|peer| *peer != node) {
            self.begin(Impairment::Link(node, peer), at);
        }
    }

    fn begin(&mut self, what: Impairment, from: Micros) {
        self.all.push(Outage { what, from, until: FOREVER, grace: NOTICE });
    }

    fn end(&mut self, what: Impairment, at: Micros) {
        for open in self.all.iter_mut().filter(|it| it.what == what && it.until == FOREVER) {
            open.until = at;
        }
    }

    /// The outages that may have affected a request.
    pub(super) fn during(&self, from: Micros, until: Micros) -> Vec<Outage> {
        let overlaps = |it: &&Outage| it.from <= until && from - it.grace <= it.until;
        self.all.iter().filter(overlaps).copied().collect()
    }
}
