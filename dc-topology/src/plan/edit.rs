//! What an operator wants to be otherwise, and the cluster that comes of it.

use std::collections::{BTreeMap, BTreeSet};

use meridian_types::{DcId, NodeId};

use super::{PlanError, Present};
use crate::layout::Layout;
use crate::placement::KeyspaceMap;
use crate::topology::{Capacity, DcInfo, Link, NodeInfo, Topology};

/// One thing that is to be otherwise.
#[derive(Clone, Debug, PartialEq)]
pub enum Edit {
    /// A node comes, and takes its share.
    Join(NodeInfo),
    /// A node goes, and others take its share.
    Leave(NodeId),
    /// A node takes the vnodes of another one, which goes. In another rack or datacenter, or with another
    /// capacity, it takes its own share instead.
    Replace {
        /// Who goes.
        node: NodeId,
        /// Who comes.
        by: NodeInfo,
    },
    /// A node takes more or less than before.
    Weigh {
        /// Which.
        node: NodeId,
        /// How much.
        capacity: Capacity,
    },
    /// A node stands in another rack.
    MoveRack {
        /// Which.
        node: NodeId,
        /// Where.
        rack: String,
    },
    /// A datacenter comes. Its nodes join by edits of their own, its replicas by [`Edit::Replicate`].
    AddDc {
        /// The datacenter.
        dc: DcInfo,
        /// Its links to others.
        links: Vec<(DcId, Link)>,
    },
    /// A datacenter goes, with all its nodes and replicas.
    RemoveDc(DcId),
    /// A datacenter has another number of replicas of the keyspace; 0: none.
    Replicate {
        /// Where.
        dc: DcId,
        /// How many.
        replicas: u8,
    },
    /// Loads are made fair, with the nodes that are there: first by the number of vnodes, then by
    /// [`Knowledge::loads`](super::Knowledge::loads).
    Rebalance,
}

impl Edit {
    /// Whether it only evens out shares, so that an unreachable node can keep its vnodes.
    #[must_use]
    pub const fn spares_unreachable(&self) -> bool {
        matches!(self, Self::Join(_) | Self::Rebalance)
    }
}

/// The cluster as it will be.
pub(super) struct After {
    pub(super) topology: Topology,
    pub(super) map: KeyspaceMap,
    /// Who takes whose vnodes.
    replaced: BTreeMap<NodeId, NodeId>,
    /// Datacenters in which something else changes as well.
    shared_out: BTreeSet<DcId>,
}

impl After {
    /// The layout with new nodes in the places of those that they replace.
    pub(super) fn replaced(&self, dc: DcId, layout: &Layout) -> Layout {
        debug_assert_eq!(layout.dc(), dc, "layouts are kept by their datacenter");
        layout.with_nodes(|node| self.replaced.get(&node).copied().unwrap_or(node))
    }

    /// Whether no node's share changes in a datacenter.
    pub(super) fn is_replaced_only(&self, dc: DcId) -> bool {
        !self.shared_out.contains(&dc)
    }
}

/// The parts of a cluster while they are edited.
struct Parts {
    dcs: Vec<DcInfo>,
    nodes: Vec<NodeInfo>,
    links: Vec<(DcId, DcId, Link)>,
    replicas: BTreeMap<DcId, u8>,
    replaced: BTreeMap<NodeId, NodeId>,
    shared_out: BTreeSet<DcId>,
}

pub(super) fn apply(present: Present<'_>, edits: &[Edit]) -> Result<After, PlanError> {
    let topology = present.topology;
    let mut parts = Parts {
        dcs: topology.dcs().to_vec(),
        nodes: topology.nodes().to_vec(),
        links: topology.links().map(|(a, b, link)| (a, b, *link)).collect(),
        replicas: present.map.iter().collect(),
        replaced: BTreeMap::new(),
        shared_out: BTreeSet::new(),
    };
    for edit in edits {
        parts.apply(edit)?;
    }
    let Parts { dcs, nodes, links, replicas, replaced, shared_out } = parts;
    let (partitioner, vnodes) = (topology.partitioner(), topology.vnode_count());
    let topology = Topology::new(partitioner, vnodes, dcs, nodes, links)?;
    let map = KeyspaceMap::new(replicas);
    map.check(&topology)?;
    Ok(After { topology, map, replaced, shared_out })
}

impl Parts {
    fn apply(&mut self, edit: &Edit) -> Result<(), PlanError> {
        match edit {
            Edit::Join(node) => {
                self.shared_out.insert(node.dc);
                self.nodes.push(node.clone());
            }
            Edit::Leave(node) => {
                let node = self.take(*node)?;
                self.shared_out.insert(node.dc);
            }
            Edit::Replace { node, by } => {
                let before = self.take(*node)?;
                if (before.dc, &before.rack, before.capacity) != (by.dc, &by.rack, by.capacity) {
                    self.shared_out.extend([before.dc, by.dc]);
                }
                if before.dc == by.dc {
                    self.replaced.insert(before.id, by.id);
                }
                self.nodes.push(by.clone());
            }
            Edit::Weigh { node, capacity } => {
                self.share_out(*node)?.capacity = *capacity;
            }
            Edit::MoveRack { node, rack } => {
                self.share_out(*node)?.rack.clone_from(rack);
            }
            Edit::AddDc { dc, links } => {
                self.links.extend(links.iter().map(|(other, link)| (dc.id, *other, *link)));
                self.dcs.push(dc.clone());
            }
            Edit::RemoveDc(dc) => {
                self.check_dc(*dc)?;
                self.dcs.retain(|it| it.id != *dc);
                self.nodes.retain(|node| node.dc != *dc);
                self.links.retain(|(a, b, _)| a != dc && b != dc);
                self.replicas.remove(dc);
            }
            Edit::Replicate { dc, replicas } => {
                self.check_dc(*dc)?;
                self.replicas.insert(*dc, *replicas);
            }
            Edit::Rebalance => self.shared_out.extend(self.dcs.iter().map(|dc| dc.id)),
        }
        Ok(())
    }

    fn take(&mut self, node: NodeId) -> Result<NodeInfo, PlanError> {
        let at = self.nodes.iter().position(|it| it.id == node);
        Ok(self.nodes.remove(at.ok_or(PlanError::UnknownNode(node))?))
    }

    /// A node whose share changes.
    fn share_out(&mut self, node: NodeId) -> Result<&mut NodeInfo, PlanError> {
        let found = self.nodes.iter_mut().find(|it| it.id == node);
        let found = found.ok_or(PlanError::UnknownNode(node))?;
        self.shared_out.insert(found.dc);
        Ok(found)
    }

    fn check_dc(&self, dc: DcId) -> Result<(), PlanError> {
        let is_there = self.dcs.iter().any(|it| it.id == dc);
        is_there.then_some(()).ok_or(PlanError::UnknownDc(dc))
    }
}
