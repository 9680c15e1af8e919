//! Derives the cluster's members from the catalog, the layouts and the reports of peers.

use std::collections::{BTreeMap, BTreeSet};

use meridian_topology::{Capacity, DcInfo, NodeInfo, Topology, TopologyError};
use meridian_types::{Catalog, DcId, NodeId};

use super::addresses::AddressBook;
use super::layouts::AllLayouts;
use crate::env::NodeOptions;

/// What a node's configuration says about the node itself.
#[derive(Clone, Copy)]
pub(super) struct OwnPlace<'a> {
    id: NodeId,
    dc: Option<DcId>,
    newcomer: Option<&'a NodeInfo>,
    new_dc: Option<&'a DcInfo>,
}

impl<'a> From<&'a NodeOptions> for OwnPlace<'a> {
    fn from(options: &'a NodeOptions) -> Self {
        Self {
            id: options.node,
            dc: options.own_node().map(|node| node.dc),
            newcomer: options.newcomer.as_ref(),
            new_dc: options.new_dc.as_ref(),
        }
    }
}

/// The members as one node knows them.
pub(super) struct Members {
    pub(super) topology: Topology,
    /// The nodes that the initial topology, the catalog or a layout names. Only a peer has reported
    /// the others.
    pub(super) decided: BTreeSet<NodeId>,
}

impl Members {
    /// The initial topology with the layouts' added and changed nodes, and without the removed
    /// datacenters.
    pub(super) fn new(
        own: OwnPlace<'_>,
        founders: &Topology,
        catalog: &Catalog,
        layouts: &AllLayouts,
        addresses: Option<&AddressBook>,
    ) -> Result<Self, TopologyError> {
        let mut nodes: BTreeMap<NodeId, NodeInfo> =
            founders.nodes().iter().chain(own.newcomer).map(|it| (it.id, it.clone())).collect();
        let mut dcs = founders.dcs().to_vec();
        // A node of a new datacenter may learn its layouts before the catalog that names it.
        dcs.extend(own.new_dc.filter(|new| founders.dc_name(new.id).is_none()).cloned());
        for dc in &dcs {
            let Some(known) = layouts.of(dc.id).filter(|known| known.version > 1) else { continue };
            let members = known.layouts.nodes();
            // A removed node is left out, except from its own view.
            nodes.retain(|id, node| node.dc != dc.id || *id == own.id || members.contains_key(id));
            nodes.extend(members.values().map(|node| (node.id, node.info(dc.id))));
        }
        let mut decided: BTreeSet<NodeId> = nodes.keys().copied().collect();
        // Until the layouts arrive, peers' reports stand in for them: the initial nodes may all have
        // been replaced, and this node needs a link to learn that.
        for member in addresses.into_iter().flat_map(AddressBook::members).filter(|it| it.joined) {
            let dc = dcs.iter().find(|dc| dc.name == member.datacenter).map(|dc| dc.id);
            let Some(dc) = dc.filter(|dc| layouts.version(*dc) <= 1) else { continue };
            if nodes.values().all(|node| node.name != member.name) {
                let (id, name) = (NodeId(member.id), member.name.clone());
                let (rack, capacity) = (member.rack.clone(), Capacity::ONE);
                nodes.entry(id).or_insert(NodeInfo { id, name, dc, rack, capacity });
            }
        }
        let removed: BTreeSet<&str> =
            catalog.datacenters().filter(|def| def.removed).map(|def| def.name.as_str()).collect();
        // A removed datacenter is left out too, except from the view of its own nodes.
        dcs.retain(|dc| Some(dc.id) == own.dc || !removed.contains(dc.name.as_str()));
        let is_there = |dc: DcId| dcs.iter().any(|it| it.id == dc);
        nodes.retain(|_, node| is_there(node.dc));
        decided.retain(|id| nodes.contains_key(id));
        let links = founders.links().filter(|(one, other, _)| is_there(*one) && is_there(*other));
        let links: Vec<_> = links.map(|(one, other, link)| (one, other, *link)).collect();
        let (nodes, vnodes) = (nodes.into_values().collect(), founders.initial_vnode_count());
        let topology = Topology::new(founders.partitioner(), vnodes, dcs, nodes, links)?;
        Ok(Self { topology: topology.with_splits(founders.splits()), decided })
    }

    /// The nodes that were removed since `decided` held, which gossip tells the whole cluster. A node
    /// that was only reported is never among them: it may have joined after the latest known layout.
    pub(super) fn removed_since(&self, decided: &BTreeSet<NodeId>) -> Vec<NodeId> {
        decided.iter().copied().filter(|id| self.topology.node(*id).is_none()).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use meridian_register::Group;
    use meridian_topology::{DcLayouts, Shape};
    use meridian_types::Incarnation;
    use meridian_wire::v1::Member;

    use super::super::KnownLayouts;
    use super::*;

    const US: DcId = DcId(77);

    fn us(id: u32) -> NodeInfo {
        let (name, rack) = (format!("us-{id}"), "a".to_owned());
        NodeInfo { id: NodeId(id), name, dc: US, rack, capacity: Capacity::ONE }
    }

    /// The view of node 32 in the new datacenter `us`, before it knows the catalog.
    fn view(reported: &[u32], in_layout: &[u32]) -> Members {
        let shape = Shape::named("one-node").unwrap();
        let (founders, dc) = (shape.topology(), DcInfo { id: US, name: "us".to_owned() });
        let mut book = AddressBook::default();
        for NodeInfo { id, name, rack, .. } in reported.iter().copied().map(us) {
            let (id, datacenter) = (id.0, dc.name.clone());
            book.supplement(Member {
                id,
                name,
                datacenter,
                rack,
                joined: true,
                ..Member::default()
            });
        }
        let mut all = AllLayouts::default();
        if !in_layout.is_empty() {
            let mut layouts = DcLayouts::initial(founders, US);
            in_layout.iter().for_each(|id| layouts.set_node((&us(*id)).into()).unwrap());
            let acceptors = Group::new([(NodeId(31), Incarnation(1))]).unwrap();
            all = all.with(US, KnownLayouts { version: 2, acceptors, layouts: Arc::new(layouts) });
        }
        let me = us(32);
        let own = OwnPlace { id: me.id, dc: Some(US), newcomer: Some(&me), new_dc: Some(&dc) };
        Members::new(own, founders, &Catalog::default(), &all, Some(&book)).unwrap()
    }

    fn ids(members: &Members) -> Vec<u32> {
        members.topology.nodes_in(US).map(|node| node.id.0).collect()
    }

    #[test]
    fn layouts_that_arrive_before_the_catalog_keep_their_nodes() {
        assert_eq!(ids(&view(&[31, 33], &[])), [31, 32, 33]);
        assert_eq!(ids(&view(&[31, 33], &[31, 32, 33])), [31, 32, 33]);
    }

    #[test]
    fn a_reported_node_that_an_old_layout_lacks_is_not_removed() {
        let (reported, old) = (view(&[31, 33], &[]), view(&[31, 33], &[31, 32]));
        assert_eq!(ids(&old), [31, 32]);
        assert_eq!(old.removed_since(&reported.decided), []);
    }

    #[test]
    fn a_node_that_leaves_the_layout_is_removed() {
        let (before, after) = (view(&[33], &[31, 32, 33]), view(&[33], &[31, 32]));
        assert_eq!(after.removed_since(&before.decided), [NodeId(33)]);
    }
}
