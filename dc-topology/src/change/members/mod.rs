//! What the register of a datacenter decides: who its nodes are, and the layouts of its keyspaces.

mod codec;
mod resize;
mod set_off;

use std::collections::BTreeMap;
use std::sync::Arc;

use meridian_types::catalog::Version;
use meridian_types::{DcId, Epoch, KeyspaceId, NodeId};

pub use set_off::{KeyspaceNow, SetOffError};

use super::Transition;
use crate::layout::Member;
use crate::placement::Placement;
use crate::ring::VnodeCount;
use crate::shape::Shape;
use crate::topology::{Capacity, NodeInfo, Topology};

/// A node, as its datacenter knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DcNode {
    /// Its number. It is never given to another node.
    pub id: NodeId,
    /// Its name.
    pub name: String,
    /// Its rack.
    pub rack: String,
    /// How much it takes, relative to the others.
    pub capacity: Capacity,
    /// Where others reach it, `host:port`. `None`: where their own configuration says, as for the
    /// nodes that the cluster began with. Where both say something, the configuration holds: two
    /// nodes may reach a third by different ways.
    pub address: Option<String>,
    /// Whether it is to have no vnodes any more: it takes none, and goes when it has none.
    pub leaves: bool,
}

/// A datacenter's nodes and layouts: the value of one version of its chain.
///
/// INVARIANT: every node that a layout names is a member, and all layouts cut the ring alike.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DcLayouts {
    dc: DcId,
    nodes: BTreeMap<NodeId, DcNode>,
    keyspaces: BTreeMap<KeyspaceId, Arc<Transition>>,
    /// Of keyspaces whose replication map has changed.
    noted: BTreeMap<KeyspaceId, Version>,
}

/// A change that makes no such value. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DcLayoutsError {
    /// More nodes than a cluster may have.
    #[error("a datacenter can have at most {} nodes", Topology::MAX_NODES)]
    TooManyNodes,
    /// A name, rack or address that is empty or too long.
    #[error("the {what} of node {node} must have 1 to {most} bytes")]
    Text {
        /// Whose.
        node: NodeId,
        /// Which.
        what: &'static str,
        /// The most bytes.
        most: usize,
    },
    /// Two nodes of one name.
    #[error("a node named `{0}` already exists")]
    DuplicateName(String),
    /// There is no such node.
    #[error("node {0} is not in this datacenter")]
    NoSuchNode(NodeId),
    /// A layout names the node: it holds vnodes, or is about to. Move them first.
    #[error("node {node} still owns vnodes of keyspace {keyspace}")]
    StillNamed {
        /// The node.
        node: NodeId,
        /// The first such keyspace.
        keyspace: KeyspaceId,
    },
    /// The layout is another datacenter's, or cuts the ring differently than the others do.
    #[error("the layout belongs to another datacenter or has a different vnode count")]
    OtherRing,
    /// The layout is not newer than the one there is: somebody else was first. Decide again on top
    /// of that.
    #[error("epoch {asked} cannot follow epoch {current}")]
    Epoch {
        /// The epoch asked for.
        asked: Epoch,
        /// The epoch there is.
        current: Epoch,
    },
}

impl DcNode {
    /// The node, as the cluster knows it.
    #[must_use]
    pub fn info(&self, dc: DcId) -> NodeInfo {
        let Self { id, name, rack, capacity, .. } = self.clone();
        NodeInfo { id, name, dc, rack, capacity }
    }

    /// The longest address, in bytes: a name of the DNS and a port.
    pub const MAX_ADDRESS: usize = 261;

    fn check(&self) -> Result<(), DcLayoutsError> {
        let texts = [
            ("name", Some(&self.name), Shape::MAX_NAME),
            ("rack", Some(&self.rack), Shape::MAX_NAME),
            ("address", self.address.as_ref(), Self::MAX_ADDRESS),
        ];
        for (what, text, most) in texts {
            if text.is_some_and(|text| !(1..=most).contains(&text.len())) {
                return Err(DcLayoutsError::Text { node: self.id, what, most });
            }
        }
        Ok(())
    }
}

impl From<&NodeInfo> for DcNode {
    fn from(node: &NodeInfo) -> Self {
        let NodeInfo { id, name, dc: _, rack, capacity } = node.clone();
        Self { id, name, rack, capacity, address: None, leaves: false }
    }
}

impl From<&DcNode> for Member {
    fn from(node: &DcNode) -> Self {
        Self { node: node.id, rack: node.rack.clone(), capacity: node.capacity }
    }
}

impl DcLayouts {
    /// A datacenter as a cluster begins with it: its nodes, and no layout but those of
    /// [`Placement::INITIAL_EPOCH`].
    #[must_use]
    pub fn initial(topology: &Topology, dc: DcId) -> Self {
        let nodes = topology.nodes_in(dc).map(|node| (node.id, DcNode::from(node))).collect();
        Self { dc, nodes, keyspaces: BTreeMap::new(), noted: BTreeMap::new() }
    }

    /// The datacenter.
    #[must_use]
    pub fn dc(&self) -> DcId {
        self.dc
    }

    /// Its nodes, by number.
    #[must_use]
    pub fn nodes(&self) -> &BTreeMap<NodeId, DcNode> {
        &self.nodes
    }

    /// The layouts that have been decided. A keyspace that is not there has the one that it began with, of
    /// [`Placement::INITIAL_EPOCH`]. Keyspaces with equal layouts share them.
    #[must_use]
    pub fn keyspaces(&self) -> &BTreeMap<KeyspaceId, Arc<Transition>> {
        &self.keyspaces
    }

    /// The same, with each layout that is as it was before in memory once. What was worked out for it still holds then,
    /// and whoever compares two sees that at once.
    #[must_use]
    pub fn sharing(mut self, before: &Self) -> Self {
        for (keyspace, layout) in &mut self.keyspaces {
            if let Some(same) = before.keyspaces.get(keyspace).filter(|before| *before == layout) {
                *layout = Arc::clone(same);
            }
        }
        self
    }

    /// These layouts on a ring that may have been split since they were decided. `None` if they
    /// have more vnodes than that ring.
    #[must_use]
    pub fn split_to(mut self, vnodes: VnodeCount) -> Option<Self> {
        // Keyspaces that shared a layout still do.
        let mut done: Vec<(Arc<Transition>, Arc<Transition>)> = Vec::new();
        for layout in self.keyspaces.values_mut() {
            if vnodes.splits_since(layout.vnode_count())? == 0 {
                continue;
            }
            let known = done.iter().find(|(before, _)| Arc::ptr_eq(before, layout));
            let split = known
                .map_or_else(|| Arc::new(layout.split_to(vnodes)), |(_, split)| Arc::clone(split));
            done.push((std::mem::replace(layout, Arc::clone(&split)), split));
        }
        Some(self)
    }

    /// The latest replication map of a keyspace that the datacenter has taken note of: see
    /// [`turn`](super::turn).
    #[must_use]
    pub fn noted(&self, keyspace: KeyspaceId) -> Option<Version> {
        self.noted.get(&keyspace).copied()
    }

    /// Takes note of a replication map.
    pub fn note(&mut self, keyspace: KeyspaceId, version: Version) {
        self.noted.insert(keyspace, version);
    }

    /// What layouts are computed for.
    pub fn members(&self) -> impl Iterator<Item = Member> {
        self.nodes.values().map(Member::from)
    }

    /// Gives a keyspace a newer layout. It names members only.
    ///
    /// # Errors
    /// See [`DcLayoutsError`].
    pub fn set_layout(
        &mut self,
        keyspace: KeyspaceId,
        layout: Arc<Transition>,
    ) -> Result<(), DcLayoutsError> {
        let current = self.keyspaces.get(&keyspace);
        let current = current.map_or(Placement::INITIAL_EPOCH, |layout| layout.epoch());
        let asked = layout.epoch();
        if asked <= current {
            return Err(DcLayoutsError::Epoch { asked, current });
        }
        self.check_layout(&layout)?;
        self.keyspaces.insert(keyspace, layout);
        Ok(())
    }

    /// Forgets the layout of a keyspace that was dropped. Numbers of keyspaces do not come back, so
    /// nobody takes it for one that has its first layout.
    pub fn forget_keyspace(&mut self, keyspace: KeyspaceId) {
        self.keyspaces.remove(&keyspace);
        self.noted.remove(&keyspace);
    }

    /// Adds a node, or changes the one of its number. No data move by it.
    ///
    /// # Errors
    /// See [`DcLayoutsError`].
    pub fn set_node(&mut self, node: DcNode) -> Result<(), DcLayoutsError> {
        node.check()?;
        if self.nodes.values().any(|other| other.name == node.name && other.id != node.id) {
            return Err(DcLayoutsError::DuplicateName(node.name));
        }
        if self.nodes.len() >= Topology::MAX_NODES && !self.nodes.contains_key(&node.id) {
            return Err(DcLayoutsError::TooManyNodes);
        }
        self.nodes.insert(node.id, node);
        Ok(())
    }

    /// Says where others reach a node.
    ///
    /// # Errors
    /// It is not there, or the address is empty or too long.
    pub fn set_address(&mut self, node: NodeId, address: String) -> Result<(), DcLayoutsError> {
        let known = self.nodes.get(&node).ok_or(DcLayoutsError::NoSuchNode(node))?;
        self.set_node(DcNode { address: Some(address), ..known.clone() })
    }

    /// Removes a node that no layout names. Whoever does it knows that keyspaces with their first
    /// layout do not name it either.
    ///
    /// # Errors
    /// It is not there, or a layout names it.
    pub fn remove_node(&mut self, node: NodeId) -> Result<(), DcLayoutsError> {
        if !self.nodes.contains_key(&node) {
            return Err(DcLayoutsError::NoSuchNode(node));
        }
        let named = self.keyspaces.iter().find(|(_, layout)| layout.names(node));
        if let Some((&keyspace, _)) = named {
            return Err(DcLayoutsError::StillNamed { node, keyspace });
        }
        self.nodes.remove(&node);
        Ok(())
    }

    fn check_layout(&self, layout: &Transition) -> Result<(), DcLayoutsError> {
        let vnodes = layout.vnode_count();
        let mut others = self.keyspaces.values();
        if layout.dc() != self.dc || others.any(|other| other.vnode_count() != vnodes) {
            return Err(DcLayoutsError::OtherRing);
        }
        let stranger = layout.nodes().into_iter().find(|node| !self.nodes.contains_key(node));
        stranger.map_or(Ok(()), |node| Err(DcLayoutsError::NoSuchNode(node)))
    }
}

#[cfg(test)]
mod tests;
