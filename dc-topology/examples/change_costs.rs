//! What changes of a datacenter copy, beside what they could not do without: the figures of
//! `docs/internals/topology-changes.md`.
//!
//! `cargo run --release -p meridian-topology --example change_costs`
#![expect(clippy::print_stdout, reason = "prints a table; the library does not")]

use std::collections::BTreeMap;

use meridian_topology::plan::{Knowledge, Present};
use meridian_topology::{
    Capacity, DcInfo, Edit, KeyspaceMap, NodeInfo, Plan, PlanError, Topology, VnodeCount,
};
use meridian_types::{DcId, Epoch, NodeId, Partitioner};

const DC: DcId = DcId(0);
/// What a node has of the keyspace before the change.
const BYTES_A_NODE: u64 = 1 << 40;

fn node(id: u32, racks: u32) -> NodeInfo {
    let (name, rack) = (format!("n{id}"), format!("r{}", id % racks));
    NodeInfo { id: NodeId(id), name, dc: DC, rack, capacity: Capacity::ONE }
}

fn main() -> Result<(), PlanError> {
    println!("{:44} {:>7} {:>7} {:>7} {:>7}", "", "copied", "least", "percent", "hours");
    for (nodes, racks) in [(3, 3), (9, 3), (100, 5), (100, 100)] {
        let Ok(vnodes) = VnodeCount::for_nodes(nodes as usize, 256) else { continue };
        let dcs = vec![DcInfo { id: DC, name: "dc".to_owned() }];
        let all = (1..=nodes).map(|id| node(id, racks)).collect();
        let topology = Topology::new(Partitioner::default(), vnodes, dcs, all, [])?;
        let map = KeyspaceMap::new([(DC, 3)]);
        let layouts = BTreeMap::from([(DC, topology.layout(Epoch(1), DC, 3, None)?)]);
        let replicas = u64::from(vnodes.get()) * 3;
        let vnode_bytes = BYTES_A_NODE * u64::from(nodes) / replicas;
        let present = Present { topology: &topology, map: &map, layouts: &layouts, vnode_bytes };
        let known = Knowledge::default();
        let next = node(nodes + 1, racks);
        let last = NodeId(nodes);
        let twice = Capacity::from_thousandths(2_000).unwrap_or(Capacity::ONE);
        let same_place = NodeInfo { rack: node(nodes, racks).rack, ..next.clone() };
        let mut changes = vec![
            ("a node joins", vec![Edit::Join(next)]),
            ("a node is replaced", vec![Edit::Replace { node: last, by: same_place }]),
            ("a node takes twice as much", vec![Edit::Weigh { node: last, capacity: twice }]),
            ("two replicas instead of three", vec![Edit::Replicate { dc: DC, replicas: 2 }]),
        ];
        if nodes > 3 {
            let rack = "r0".to_owned();
            changes.push(("a node leaves", vec![Edit::Leave(last)]));
            changes.push((
                "a node moves to another rack",
                vec![Edit::MoveRack { node: NodeId(1), rack }],
            ));
            changes.push(("four replicas", vec![Edit::Replicate { dc: DC, replicas: 4 }]));
        }
        for (what, edits) in changes {
            let plan = Plan::new(present, &edits, &known)?;
            let (copied, least) = (plan.movement.total().vnodes as u64, plan.movement.least);
            // Hundredths of a percent of all replicas.
            let share = copied * 10_000 / replicas;
            let hours = plan.takes().as_secs().div_ceil(360);
            let name = format!("{nodes} nodes, {racks} racks: {what}");
            println!(
                "{name:44} {copied:>7} {least:>7} {:>4}.{:02} {:>5}.{}",
                share / 100,
                share % 100,
                hours / 10,
                hours % 10,
            );
        }
    }
    Ok(())
}
