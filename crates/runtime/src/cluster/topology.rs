//! The topology as this node knows it. It starts from the topology file, and datacenters add and
//! remove nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};

use meridian_node::NodeEvent;
use meridian_store::{Opened, Registers, Store};
use meridian_topology::{Capacity, DcInfo, NodeInfo, Topology, TopologyError};
use meridian_transport::Peer;
use meridian_types::catalog::number_of_datacenter;
use meridian_types::{Catalog, DcId, FirstNode, NodeId};
use parking_lot::{Mutex, MutexGuard};

use super::ClusterView;
use super::addresses::AddressBook;
use super::layouts::AllLayouts;
use super::members::Members;
use crate::env::{AppendOnly, ControlEvent, NodeOptions, StartError};

/// The cluster as this node knows it.
pub(crate) struct KnownTopology {
    /// The initial topology, extended by the initial state of each later datacenter.
    founders: AppendOnly<Topology>,
    now: AppendOnly<Topology>,
    /// [`Members::decided`] of the current topology. The lock also serialises updates of the two
    /// topologies and of the transport's list of peers.
    showing: Mutex<BTreeSet<NodeId>>,
    /// `None` on a host without discovery, such as the simulator.
    addresses: Option<Mutex<AddressBook>>,
    /// Whether the node has learned the current layouts from a peer. That is necessary when the
    /// node or its disk is new, or an older copy was restored. A new disk looks like a new cluster,
    /// and a restored copy like a crash.
    is_informed: AtomicBool,
    /// Whether the node may use its stored layouts when no peer answers.
    remembers: bool,
    /// Whether its datacenter's layouts began while it ran, which proves that the datacenter is new.
    has_seen_founding: AtomicBool,
}

impl KnownTopology {
    /// Loads the stored topology and layouts.
    pub(crate) fn open(
        options: &NodeOptions,
        store: &Store,
        registers: &Registers,
        opened: &Opened,
        addresses: Option<AddressBook>,
    ) -> Result<(Self, AllLayouts), StartError> {
        let catalog = store.catalog();
        let founders = initial_topology(options, &catalog)?;
        let layouts = AllLayouts::open(registers, &founders)?;
        let Members { topology: now, decided } =
            Members::new(options.into(), &founders, &catalog, &layouts, addresses.as_ref())?;
        // The node that added this one to a layout has informed it, or will.
        let own_dc = options.own_node().map(|node| node.dc);
        let is_named = own_dc.is_some_and(|dc| layouts.of(dc).is_some());
        // The initial layout is known to be outdated if a seed has reported later members.
        let remembers =
            is_named || options.newcomer.is_none() && now.nodes().len() == decided.len();
        let is_as_it_was = !opened.first && opened.clean && !opened.unproven && !opened.data_lost;
        let is_alone = now.nodes().len() == 1;
        let is_informed = AtomicBool::new(remembers && (is_as_it_was || is_alone));
        let (founders, now, showing) =
            (AppendOnly::new(founders), AppendOnly::new(now), Mutex::new(decided));
        let addresses = addresses.map(Mutex::new);
        let has_seen_founding = AtomicBool::new(false);
        let this =
            Self { founders, now, showing, addresses, is_informed, remembers, has_seen_founding };
        Ok((this, layouts))
    }

    /// The current topology.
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

    pub(crate) fn has_seen_founding(&self) -> bool {
        self.topology.has_seen_founding.load(Ordering::Acquire)
    }

    pub(crate) fn note_founding(&self) {
        self.topology.has_seen_founding.store(true, Ordering::Release);
    }

    /// Records that the node has compared all decrees with a peer.
    pub(crate) fn mark_informed(&self) {
        self.topology.is_informed.store(true, Ordering::Release);
    }

    /// The peers and the addresses at which to dial them.
    pub(crate) fn link_peers(&self) -> Vec<Peer> {
        let (layouts, catalog) = (self.layouts(), self.store.catalog());
        let first = catalog.datacenters().filter_map(|def| def.first.as_ref());
        let joined = layouts.nodes().filter_map(|node| Some((node.id, node.address.as_deref()?)));
        let decided: BTreeMap<NodeId, &str> =
            first.map(|node| (node.id, node.address.as_str())).chain(joined).collect();
        let configured: BTreeMap<NodeId, &str> =
            self.env.options().peers.iter().map(|(id, address)| (*id, address.as_str())).collect();
        let book = self.address_book();
        let peer = |&NodeInfo { id, dc, .. }: &NodeInfo| {
            let (configured, decided) = (configured.get(&id).copied(), decided.get(&id).copied());
            let address = match &book {
                // A member without an address is still listed, or its handshakes would be refused
                // as those of a removed node.
                Some(book) => book.dial_address(id, configured, decided).unwrap_or_default(),
                None => configured.or(decided)?,
            };
            Some(Peer { id, address: address.to_owned(), dc })
        };
        let others = self.topology().nodes().iter().filter(|node| node.id != self.env.id());
        others.filter_map(peer).collect()
    }

    /// The advertised addresses. Release them before the topology or the links are refreshed.
    pub(crate) fn address_book(&self) -> Option<MutexGuard<'_, AddressBook>> {
        self.topology.addresses.as_ref().map(Mutex::lock)
    }

    /// Runs `relink` so that it cannot overwrite the peers of a concurrent topology change.
    pub(crate) fn refresh_addresses(&self, relink: impl FnOnce()) {
        let _one_at_a_time = self.topology.showing.lock();
        relink();
    }

    /// The cluster as it is known now.
    #[inline]
    pub(crate) fn topology(&self) -> &Topology {
        self.topology.now()
    }

    /// The initial topology, extended by the initial state of each later datacenter.
    pub(crate) fn initial_topology(&self) -> &Topology {
        self.topology.founders.latest()
    }

    /// Adds new datacenters and their new nodes. `relink` runs after a change is visible and before
    /// the control plane learns of it.
    pub(crate) fn refresh_topology(&self, relink: impl FnOnce()) {
        let mut decided = self.topology.showing.lock();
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
        let now = Members::new(
            self.env.options().into(),
            self.initial_topology(),
            &catalog,
            &self.layouts(),
            self.address_book().as_deref(),
        );
        let now = match now {
            Ok(now) => now,
            Err(error) => {
                return tracing::error!(
                    %error,
                    "the catalog and layouts describe an invalid topology; keeping the current one"
                );
            }
        };
        let forgotten = now.removed_since(&decided);
        *decided = now.decided;
        let now = now.topology;
        if now == *self.topology() {
            return;
        }
        let known = |node: &&NodeInfo| self.topology().node(node.id).is_none();
        let new: Vec<(NodeId, DcId)> =
            now.nodes().iter().filter(known).map(|node| (node.id, node.dc)).collect();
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

    /// The name of this node.
    pub(crate) fn own_name(&self) -> &str {
        self.name_of(self.env.id())
    }

    /// All nodes of the cluster.
    pub(crate) fn node_ids(&self) -> impl Iterator<Item = NodeId> {
        self.topology().nodes().iter().map(|node| node.id)
    }

    /// Whether a node is in this datacenter.
    pub(crate) fn is_near(&self, node: NodeId) -> bool {
        self.topology().node(node).is_some_and(|node| node.dc == self.env.dc())
    }

    /// The names of a node's datacenter and of the node, also for the founders of a removed datacenter.
    pub(crate) fn origin_of(&self, node: NodeId) -> Option<(&str, &str)> {
        [self.topology(), self.initial_topology()].into_iter().find_map(|topology| {
            let node = topology.node(node)?;
            Some((topology.dc_name(node.dc)?, node.name.as_str()))
        })
    }

    pub(crate) fn dc_name_of(&self, node: NodeId) -> &str {
        let dc = self.topology().dc_of(node);
        dc.and_then(|dc| self.topology().dc_name(dc)).unwrap_or("?")
    }
}

/// The initial topology, plus each later datacenter with its first node.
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
    let topology =
        Topology::new(began.partitioner(), began.initial_vnode_count(), dcs, nodes, links);
    Ok(topology?.with_splits(began.splits()))
}
