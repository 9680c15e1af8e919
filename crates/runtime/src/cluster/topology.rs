//! The cluster as this node knows it: who is there, where, and under which name. It begins as the
//! configuration says, and datacenters add to it and take away.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};

use meridian_node::NodeEvent;
use meridian_store::{Opened, Registers, Store};
use meridian_topology::{Capacity, DcInfo, NodeInfo, Topology, TopologyError};
use meridian_transport::Peer;
use meridian_types::catalog::number_of_datacenter;
use meridian_types::{Catalog, DcId, FirstNode, NodeId};
use parking_lot::Mutex;

use super::ClusterView;
use super::layouts::AllLayouts;
use crate::env::{AppendOnly, ControlEvent, NodeOptions, StartError};

/// The cluster as this node knows it.
pub(crate) struct KnownTopology {
    /// As it began, and each datacenter that has come since as that began.
    founders: AppendOnly<Topology>,
    now: AppendOnly<Topology>,
    /// Held by whoever brings these two up to date.
    showing: Mutex<()>,
    /// Whether the node has heard who owns what from another one, where it may not know that itself: it
    /// is new here, or its disk is, or an older copy of that was put back. Nothing tells a new disk from a new
    /// cluster, or such a copy from a crash.
    is_informed: AtomicBool,
    /// Whether it may go on by what it remembers where nobody answers.
    remembers: bool,
}

impl KnownTopology {
    /// What the node's own memory says, and the layouts that it knows.
    pub(crate) fn open(
        options: &NodeOptions,
        store: &Store,
        registers: &Registers,
        opened: &Opened,
    ) -> Result<(Self, AllLayouts), StartError> {
        let catalog = store.catalog();
        let founders = initial_topology(options, &catalog)?;
        let layouts = AllLayouts::open(registers, &founders)?;
        let now = present(options, &founders, &catalog, &layouts)?;
        // Whoever named it in a layout has told it, or will.
        let own_dc = options.own_node().map(|node| node.dc);
        let is_named = own_dc.is_some_and(|dc| layouts.of(dc).is_some());
        let remembers = options.newcomer.is_none() || is_named;
        let is_as_it_was = !opened.first && opened.clean && !opened.unproven && !opened.data_lost;
        let is_alone = now.nodes().len() == 1;
        let is_informed = AtomicBool::new(remembers && (is_as_it_was || is_alone));
        let (founders, now, showing) =
            (AppendOnly::new(founders), AppendOnly::new(now), Mutex::default());
        Ok((Self { founders, now, showing, is_informed, remembers }, layouts))
    }

    /// As it is now.
    pub(crate) fn now(&self) -> &Topology {
        self.now.latest()
    }
}

impl ClusterView {
    pub(crate) fn is_informed(&self) -> bool {
        self.topology.is_informed.load(Ordering::Acquire)
    }

    pub(crate) fn remembers(&self) -> bool {
        self.topology.remembers
    }

    /// The node has compared all that is decided with another one.
    pub(crate) fn mark_informed(&self) {
        self.topology.is_informed.store(true, Ordering::Release);
    }

    /// Whom this node talks to: where its own configuration says, or else where datacenters say.
    pub(crate) fn link_peers(&self) -> Vec<Peer> {
        let dc = |id| self.topology().dc_of(id).unwrap_or(self.env.dc());
        let is_there = |(id, _): &&(NodeId, String)| self.topology().node(*id).is_some();
        let configured = self.env.options().peers.iter().filter(is_there);
        let mut peers: Vec<Peer> = configured
            .map(|(id, address)| Peer { id: *id, address: address.clone(), dc: dc(*id) })
            .collect();
        let (layouts, catalog) = (self.layouts(), self.store.catalog());
        let told = layouts.nodes().filter_map(|node| Some((node.id, node.address.as_ref()?)));
        let first = catalog.datacenters().filter_map(|def| def.first.as_ref());
        for (id, address) in told.chain(first.map(|node| (node.id, &node.address))) {
            let is_known = id == self.env.id() || peers.iter().any(|peer| peer.id == id);
            if !is_known && self.topology().node(id).is_some() {
                peers.push(Peer { id, address: address.clone(), dc: dc(id) });
            }
        }
        peers
    }

    /// The cluster as it is known now.
    #[inline]
    pub(crate) fn topology(&self) -> &Topology {
        self.topology.now()
    }

    /// The cluster as it began, and each datacenter that has come since as that began.
    pub(crate) fn initial_topology(&self) -> &Topology {
        self.topology.founders.latest()
    }

    /// Takes in datacenters that have come, and nodes that these have added.
    ///
    /// `relink` runs after a change is visible and before the control plane is told of it.
    pub(crate) fn refresh_topology(&self, relink: impl FnOnce()) {
        let _one_at_a_time = self.topology.showing.lock();
        let catalog = self.store.catalog();
        let founders = match initial_topology(self.env.options(), &catalog) {
            Ok(founders) => founders,
            Err(error) => {
                return tracing::error!(
                    %error,
                    "cannot add a datacenter from the catalog to the topology"
                );
            }
        };
        if founders != *self.initial_topology() {
            self.topology.founders.push(founders);
        }
        let now = match present(
            self.env.options(),
            self.initial_topology(),
            &catalog,
            &self.layouts(),
        ) {
            Ok(now) if now == *self.topology() => return,
            Ok(now) => now,
            Err(error) => {
                return tracing::error!(
                    %error,
                    "the catalog and layouts describe an invalid topology; keeping the current one"
                );
            }
        };
        let known = |node: &&NodeInfo| self.topology().node(node.id).is_none();
        let new: Vec<(NodeId, DcId)> =
            now.nodes().iter().filter(known).map(|node| (node.id, node.dc)).collect();
        let is_forgotten = |node: &NodeId| now.node(*node).is_none();
        let before = self.topology().nodes().iter().map(|node| node.id);
        let forgotten: Vec<NodeId> = before.filter(is_forgotten).collect();
        self.peers.add(self.env.id(), &now, self.env.metrics(), self.env.now());
        self.topology.now.push(now);
        relink();
        for (node, dc) in new {
            self.env.control().tell(ControlEvent::Node(NodeEvent::PeerFound { node, dc }));
        }
        for node in forgotten {
            self.env.control().tell(ControlEvent::Node(NodeEvent::PeerForgotten { node }));
        }
    }

    pub(crate) fn name_of(&self, node: NodeId) -> &str {
        self.topology().node(node).map_or("?", |info| &info.name)
    }

    /// Whether a node is of the same datacenter.
    pub(crate) fn is_near(&self, node: NodeId) -> bool {
        self.topology().node(node).is_some_and(|node| node.dc == self.env.dc())
    }

    pub(crate) fn dc_name_of(&self, node: NodeId) -> &str {
        let dc = self.topology().dc_of(node);
        dc.and_then(|dc| self.topology().dc_name(dc)).unwrap_or("?")
    }
}

/// The cluster as it began, with each datacenter that has come since as that began: with one node.
pub(crate) fn initial_topology(
    options: &NodeOptions,
    catalog: &Catalog,
) -> Result<Topology, TopologyError> {
    let began = &options.topology;
    let (mut dcs, mut nodes) = (began.dcs().to_vec(), began.nodes().to_vec());
    for (def, first) in catalog.datacenters().filter_map(|def| Some((def, def.first.as_ref()?))) {
        let (dc, capacity) = (number_of_datacenter(&def.name), Capacity::ONE);
        dcs.push(DcInfo { id: dc, name: def.name.clone() });
        let FirstNode { id, name, rack, address: _ } = first.clone();
        nodes.push(NodeInfo { id, name, dc, rack, capacity });
    }
    let links = began.links().map(|(one, other, link)| (one, other, *link));
    Topology::new(began.partitioner(), began.vnode_count(), dcs, nodes, links)
}

/// The cluster that it began as, with the nodes that datacenters have added since, and as they say these
/// are; without the datacenters that were removed.
fn present(
    options: &NodeOptions,
    founders: &Topology,
    catalog: &Catalog,
    layouts: &AllLayouts,
) -> Result<Topology, TopologyError> {
    let own_dc = options.own_node().map(|node| node.dc);
    let mut nodes: BTreeMap<NodeId, NodeInfo> =
        founders.nodes().iter().map(|node| (node.id, node.clone())).collect();
    nodes.extend(options.newcomer.iter().map(|node| (node.id, node.clone())));
    for dc in founders.dcs() {
        let Some(known) = layouts.of(dc.id).filter(|known| known.version > 1) else { continue };
        let members = known.layouts.nodes();
        // Who was forgotten is not there any more; to itself it is.
        nodes
            .retain(|id, node| node.dc != dc.id || *id == options.node || members.contains_key(id));
        nodes.extend(members.values().map(|node| (node.id, node.info(dc.id))));
    }
    let mut dcs = founders.dcs().to_vec();
    dcs.extend(options.new_dc.clone().filter(|new| founders.dc_name(new.id).is_none()));
    let removed: BTreeSet<&str> =
        catalog.datacenters().filter(|def| def.removed).map(|def| def.name.as_str()).collect();
    // The same for a datacenter.
    dcs.retain(|dc| Some(dc.id) == own_dc || !removed.contains(dc.name.as_str()));
    let is_there = |dc: DcId| dcs.iter().any(|it| it.id == dc);
    nodes.retain(|_, node| is_there(node.dc));
    let links = founders.links().filter(|(one, other, _)| is_there(*one) && is_there(*other));
    let links: Vec<_> = links.map(|(one, other, link)| (one, other, *link)).collect();
    let nodes = nodes.into_values().collect();
    Topology::new(founders.partitioner(), founders.vnode_count(), dcs, nodes, links)
}
