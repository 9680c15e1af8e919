//! Finds the racks that put a quorum at risk or overload their nodes.

use std::collections::BTreeMap;
use std::fmt;

use meridian_types::{DcId, NodeId};

use crate::topology::Topology;

/// From this load, in tenths of the lightest rack's, a rack counts as too small. One extra node in
/// racks of three stays below it.
const OVERLOAD_TENTHS: u64 = 15;

/// A rack that holds a replica of every vnode only because replicas are spread over racks, and
/// has too little capacity for that.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SmallRack {
    name: String,
    nodes: u64,
    /// The rack with the lowest load that could take more.
    lightest: String,
    /// The replicas per capacity, in tenths of those of the lightest rack.
    load_tenths: u64,
}

impl SmallRack {
    /// Whether `earlier` is the same rack with at least this load.
    pub(crate) fn is_no_worse_than(&self, earlier: &Self) -> bool {
        self.name == earlier.name && self.load_tenths <= earlier.load_tenths
    }
}

impl fmt::Display for SmallRack {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, nodes, lightest, load_tenths } = self;
        match nodes {
            1 => write!(f, "the only node of rack {name} holds a full copy of the data")?,
            _ => write!(f, "the {nodes} nodes of rack {name} share a full copy of the data")?,
        }
        let (whole, tenths) = (load_tenths / 10, load_tenths % 10);
        write!(f, ", which is {whole}.{tenths} times the load per capacity of rack {lightest}")
    }
}

#[derive(Default)]
struct Usage {
    nodes: u64,
    capacity: u64,
    replicas: u64,
    /// The vnodes with at least one replica in the rack.
    vnodes: u64,
}

impl Usage {
    fn load_tenths(&self, other: &Self) -> Option<u64> {
        let ours = 10 * u128::from(self.replicas) * u128::from(other.capacity);
        let theirs = u128::from(other.replicas) * u128::from(self.capacity);
        u64::try_from(ours.checked_div(theirs)?).ok()
    }
}

/// The racks of a datacenter that are too small, given the replicas of each vnode there.
pub fn small_racks<'a>(
    topology: &Topology,
    dc: DcId,
    lists: impl Iterator<Item = &'a [NodeId]>,
) -> Vec<SmallRack> {
    let mut racks = BTreeMap::<&str, Usage>::new();
    for node in topology.nodes_in(dc) {
        let usage = racks.entry(&node.rack).or_default();
        usage.nodes += 1;
        usage.capacity += u64::from(node.capacity.thousandths());
    }
    let mut vnodes = 0;
    for list in lists {
        vnodes += 1;
        let names = racks_of(topology, list);
        for (at, name) in names.iter().enumerate() {
            if let Some(usage) = racks.get_mut(name) {
                usage.replicas += 1;
                usage.vnodes += u64::from(!names[..at].contains(name));
            }
        }
    }
    // A rack whose nodes all hold everything is light because they are large, whatever the racks are.
    let with_room = racks.iter().filter(|(_, it)| it.replicas < it.nodes * vnodes);
    let small = racks.iter().filter(|(_, it)| it.vnodes == vnodes).filter_map(|(name, usage)| {
        let loads = with_room.clone().filter_map(|(name, it)| Some((usage.load_tenths(it)?, name)));
        let (load_tenths, lightest) = loads.max().filter(|(load, _)| *load >= OVERLOAD_TENTHS)?;
        let (name, lightest) = ((*name).to_owned(), (*lightest).to_owned());
        Some(SmallRack { name, nodes: usage.nodes, lightest, load_tenths })
    });
    small.collect()
}

/// The rack that holds a majority of a vnode's replicas, if the vnode has several.
#[must_use]
pub fn majority_rack<'a>(topology: &'a Topology, replicas: &[NodeId]) -> Option<&'a str> {
    let racks = racks_of(topology, replicas);
    let count = |rack: &str| racks.iter().filter(|other| **other == rack).count();
    racks.iter().copied().find(|rack| replicas.len() > 1 && 2 * count(rack) > replicas.len())
}

fn racks_of<'a>(topology: &'a Topology, nodes: &[NodeId]) -> Vec<&'a str> {
    nodes.iter().filter_map(|node| Some(topology.node(*node)?.rack.as_str())).collect()
}

#[cfg(test)]
mod tests {
    use meridian_types::{Epoch, Partitioner};

    use super::*;
    use crate::{Capacity, DcInfo, NodeInfo, VnodeCount};

    /// The small racks among nodes such as `a1 b2`: a rack and a capacity each.
    fn small(nodes: &str, replicas: u8) -> String {
        let dc = DcId(0);
        let nodes = (1..).zip(nodes.split(' ')).map(|(id, node)| NodeInfo {
            id: NodeId(id),
            name: format!("n{id}"),
            dc,
            rack: node[..1].to_owned(),
            capacity: Capacity::from_thousandths(node[1..].parse::<u32>().unwrap() * 1_000)
                .unwrap(),
        });
        let (dcs, vnodes) = (vec![DcInfo { id: dc, name: "us".into() }], VnodeCount::new(256));
        let nodes: Vec<_> = nodes.collect();
        let topology =
            Topology::new(Partitioner::default(), vnodes.unwrap(), dcs, nodes, []).unwrap();
        let layout = topology.layout(Epoch(1), dc, replicas, None).unwrap();
        let found = small_racks(&topology, dc, layout.lists().map(|(_, list)| list));
        found.into_iter().map(|it| it.name).collect()
    }

    #[test]
    fn a_rack_is_small_only_if_spreading_over_racks_overloads_it() {
        for (nodes, replicas, expected) in [
            ("a1 a1 a1 b1 b1 b1 c1", 3, "c"),
            ("a1 a1 b1 c1", 3, "bc"),
            ("a1 a1 a1 b1", 2, "b"),
            ("a1 a1 b1 b1 c4 c4", 3, "ab"),
            ("a1 a1 a1 b1 b1 b1 c3", 3, ""),
            ("a1 a1 a1 b1 b1 b1 c1", 2, ""),
            ("a1 a1 a1 a1 b1 b1 b1 c1 c1 c1", 3, ""),
            ("a1 b1 c9", 3, ""),
            ("a1 a1 a1 a9", 3, ""),
        ] {
            assert_eq!(small(nodes, replicas), expected, "{nodes} with {replicas} replicas");
        }
    }
}
