use meridian_types::Partitioner;

use super::*;
use crate::ring::VnodeCount;
use crate::topology::{Capacity, DcInfo, NodeInfo};

const US: DcId = DcId(0);
const EU: DcId = DcId(1);

fn node(id: u32, dc: DcId, rack: u32) -> NodeInfo {
    let (name, rack) = (format!("n{id}"), format!("r{rack}"));
    NodeInfo { id: NodeId(id), name, dc, rack, capacity: Capacity::ONE }
}

/// Nine nodes on three racks in `us`, three on three in `eu`.
struct Cluster {
    topology: Topology,
    map: KeyspaceMap,
    layouts: BTreeMap<DcId, Layout>,
}

impl Cluster {
    fn new(us: u8, eu: u8) -> Self {
        let dcs = [(US, "us"), (EU, "eu")].map(|(id, name)| DcInfo { id, name: name.to_owned() });
        let mut nodes: Vec<NodeInfo> = (1..=9).map(|id| node(id, US, id % 3)).collect();
        nodes.extend((11..=13).map(|id| node(id, EU, id % 3)));
        let vnodes = VnodeCount::new(1_024).unwrap();
        let topology =
            Topology::new(Partitioner::default(), vnodes, dcs.to_vec(), nodes, []).unwrap();
        let map = KeyspaceMap::new([(US, us), (EU, eu)]);
        let layout = |(dc, replicas)| (dc, topology.layout(Epoch(1), dc, replicas, None).unwrap());
        let layouts = map.iter().map(layout).collect();
        Self { topology, map, layouts }
    }

    fn plan(&self, edits: &[Edit], known: &Knowledge) -> Plan {
        self.try_plan(edits, known).unwrap()
    }

    fn try_plan(&self, edits: &[Edit], known: &Knowledge) -> Result<Plan, PlanError> {
        let Self { topology, map, layouts } = self;
        Plan::new(Present { topology, map, layouts, vnode_bytes: 1 << 20 }, edits, known)
    }
}

fn full() -> Knowledge {
    let pace = Pace { vnodes: u32::MAX, ..Pace::default() };
    Knowledge { pace, ..Knowledge::default() }
}

#[test]
fn who_joins_gets_its_share_and_nothing_else_moves() {
    let plan = Cluster::new(3, 3).plan(&[Edit::Join(node(10, US, 1))], &full());
    assert_eq!(plan.layouts.keys().collect::<Vec<_>>(), [&US]);
    let total = plan.movement.total();
    assert_eq!(total.vnodes, plan.movement.least);
    assert!(plan.movement.flows.keys().all(|(_, taker)| *taker == NodeId(10)));
    let share = plan.movement.loads[&NodeId(10)].1;
    assert_eq!((share, total.bytes), (total.vnodes, (total.vnodes as u64) << 20));
    // Racks hold a third of everything each, so the rack of four nodes has a quarter of that a node.
    assert!((240..=270).contains(&share), "{share}");
    let slowest = plan.movement.flows.values().map(|flow| flow.vnodes).max().unwrap();
    assert_eq!(plan.takes(), Duration::from_millis(slowest as u64 * 1_000 / 8));
    assert_eq!(plan.risks, []);
    let pace = Pace { at_once: 1, ..full().pace };
    let alone =
        Cluster::new(3, 3).plan(&[Edit::Join(node(10, US, 1))], &Knowledge { pace, ..full() });
    assert_eq!(alone.takes(), Duration::from_millis(total.vnodes as u64 * 1_000 / 8));
    let pace = Pace { vnodes: 1, ..Pace::default() };
    let small =
        Cluster::new(3, 3).plan(&[Edit::Join(node(10, US, 1))], &Knowledge { pace, ..full() });
    assert_eq!(small.takes(), Duration::from_secs(total.vnodes as u64));
}

/// The plan takes one of three nodes out of a rack, which still holds a replica of every vnode.
fn assert_only_uneven_racks(plan: &Plan) {
    assert!(matches!(plan.risks[..], [Risk::UnevenRacks { dc: US, .. }]), "{:?}", plan.risks);
}

#[test]
fn who_leaves_gives_what_it_has_itself() {
    let cluster = Cluster::new(3, 3);
    let plan = cluster.plan(&[Edit::Leave(NodeId(4))], &full());
    assert!(plan.movement.flows.keys().all(|(giver, _)| *giver == NodeId(4)));
    let held = plan.movement.loads[&NodeId(4)];
    assert_eq!((held.1, plan.movement.total().vnodes), (0, held.0));
    // Of one that is gone the others give, and of vnodes that nobody else has nobody.
    let gone = Knowledge { gone: BTreeSet::from([NodeId(4)]), ..full() };
    let plan = cluster.plan(&[Edit::Leave(NodeId(4))], &gone);
    assert!(plan.movement.flows.keys().all(|(giver, _)| *giver != NodeId(4)));
    assert_eq!(plan.movement.total().vnodes, held.0);
    assert_only_uneven_racks(&plan);
    let alone = Cluster::new(1, 1).plan(&[Edit::Leave(NodeId(4))], &gone);
    assert!(alone.movement.lost == 0, "eu has a copy");
    assert!(matches!(alone.risks[0], Risk::Unproven { dc: US, .. }));
    let mut nowhere = Cluster::new(1, 1);
    nowhere.map = KeyspaceMap::new([(US, 1)]);
    nowhere.layouts.remove(&EU);
    let plan = nowhere.plan(&[Edit::Leave(NodeId(4))], &gone);
    assert_eq!(plan.risks[0], Risk::Lost { vnodes: plan.movement.loads[&NodeId(4)].0 });
}

#[test]
fn who_replaces_another_node_takes_its_vnodes() {
    let cluster = Cluster::new(3, 3);
    let by = |rack| Edit::Replace { node: NodeId(4), by: node(20, US, rack) };
    let plan = cluster.plan(&[by(1)], &full());
    assert_eq!(plan.movement.flows.keys().collect::<Vec<_>>(), [&(NodeId(4), NodeId(20))]);
    let layout = &plan.layouts[&US][0];
    for (vnode, list) in cluster.layouts[&US].lists() {
        let renamed = list.iter().map(|node| if node.0 == 4 { NodeId(20) } else { *node });
        assert_eq!(layout.replicas(vnode), renamed.collect::<Vec<_>>());
    }
    assert_eq!(layout.epoch(), Epoch(2));
    // In another rack it cannot: two of a list would stand there.
    let elsewhere = cluster.plan(&[by(2)], &full());
    assert!(elsewhere.movement.flows.len() > 1);
    assert_only_uneven_racks(&elsewhere);
}

#[test]
fn replicas_change_one_by_one() {
    let cluster = Cluster::new(1, 3);
    let plan = cluster.plan(&[Edit::Replicate { dc: US, replicas: 3 }], &full());
    let widths = |plan: &Plan, dc| plan.layouts[&dc].iter().map(Layout::width).collect::<Vec<_>>();
    assert_eq!(widths(&plan, US), [2, 3]);
    assert_eq!(plan.layouts[&US].iter().map(|it| it.epoch().0).collect::<Vec<_>>(), [2, 3]);
    assert_eq!(plan.risks, [Risk::Steps { dc: US, steps: 2 }]);
    assert_eq!(plan.movement.total().vnodes, 2_048);
    // A datacenter that is left keeps one replica until it is out of the map.
    let plan = cluster.plan(&[Edit::RemoveDc(EU)], &full());
    assert_eq!((widths(&plan, EU), plan.movement.total().vnodes), (vec![2, 1], 0));
    assert_eq!(plan.map, KeyspaceMap::new([(US, 1)]));
}

#[test]
fn a_new_datacenter_copies_from_the_nearest() {
    let cluster = Cluster::new(3, 3);
    let ap = DcId(2);
    let link = |millis| crate::topology::Link {
        latency: Duration::from_millis(millis),
        jitter: Duration::ZERO,
        loss_percent: 0.0,
    };
    let dc = DcInfo { id: ap, name: "ap".to_owned() };
    let mut edits = vec![Edit::AddDc { dc, links: vec![(US, link(80)), (EU, link(120))] }];
    edits.extend((21..=23).map(|id| Edit::Join(node(id, ap, id % 3))));
    edits.push(Edit::Replicate { dc: ap, replicas: 2 });
    let plan = cluster.plan(&edits, &full());
    assert_eq!(plan.layouts.keys().collect::<Vec<_>>(), [&ap]);
    let dc_of = |node| cluster.topology.dc_of(node);
    assert!(plan.movement.flows.keys().all(|(giver, _)| dc_of(*giver) == Some(US)));
    assert_eq!(plan.movement.total().vnodes, 2_048);
}

#[test]
fn weights_and_racks_move_what_they_must() {
    let cluster = Cluster::new(3, 3);
    let capacity = Capacity::from_thousandths(2_000).unwrap();
    let heavier = cluster.plan(&[Edit::Weigh { node: NodeId(4), capacity }], &full());
    assert_eq!(heavier.movement.total().vnodes, heavier.movement.least);
    assert!(heavier.movement.loads[&NodeId(4)].1 > heavier.movement.loads[&NodeId(4)].0);
    let rack = "r2".to_owned();
    let moved = cluster.plan(&[Edit::MoveRack { node: NodeId(4), rack }], &full());
    assert!(!moved.is_nothing());
    assert_only_uneven_racks(&moved);
    assert!(cluster.plan(&[Edit::Rebalance], &full()).is_nothing());
    assert!(cluster.plan(&[], &full()).is_nothing());
}

#[test]
fn risks_are_named() {
    let cluster = Cluster::new(3, 3);
    let mut known = full();
    known.down.insert(NodeId(4));
    known.free.insert(NodeId(10), 1 << 20);
    let plan = cluster.plan(&[Edit::Leave(NodeId(4)), Edit::Join(node(10, US, 1))], &known);
    let vnodes = cluster.layouts[&US].lists().filter(|(_, list)| list.contains(&NodeId(4))).count();
    let comes = (vnodes as u64) << 20;
    let room = Risk::Room { node: NodeId(10), comes, free: 1 << 20 };
    assert_eq!(plan.risks, [room, Risk::Waits { node: NodeId(4), vnodes }]);
    let rack = |id| Edit::MoveRack { node: NodeId(id), rack: "r2".to_owned() };
    let edits: Vec<Edit> = [1, 4, 7, 3, 6, 9].map(rack).to_vec();
    let one_rack = cluster.plan(&edits, &full());
    assert_eq!(one_rack.risks, [Risk::OneRack { dc: US, vnodes: 1_024 }]);
    let one = cluster.plan(&[Edit::Replicate { dc: EU, replicas: 1 }], &full());
    assert!(one.risks.contains(&Risk::OneCopy { dc: EU }));
    let names: Vec<String> = plan
        .risks
        .iter()
        .map(|risk| risk.named(|dc| dc.to_string(), |node| format!("node {node}")))
        .collect();
    assert_eq!(names[1], format!("{vnodes} vnodes will wait for node 4, which is unreachable"));
}

#[test]
fn a_plan_warns_of_a_rack_that_it_leaves_too_small() {
    let edits = [Edit::Leave(NodeId(1)), Edit::Leave(NodeId(4))];
    let plan = Cluster::new(3, 3).plan(&edits, &full());
    let [risk] = &plan.risks[..] else { panic!("{:?}", plan.risks) };
    assert_eq!(
        risk.named(|_| "us".to_owned(), |node| node.to_string()),
        "datacenter us will have uneven racks: the only node of rack r1 holds a full copy of the \
         data, which is 3.0 times the load per capacity of rack r2"
    );
    let Plan { topology, map, layouts: steps, .. } = plan;
    let mut layouts = Cluster::new(3, 3).layouts;
    layouts.insert(US, steps[&US][0].clone());
    let uneven = Cluster { topology, map, layouts };
    let warnings = |rack| uneven.plan(&[Edit::Join(node(10, US, rack))], &full()).risks.len();
    assert_eq!((warnings(1), warnings(2)), (0, 1), "only a change for the worse is a risk");
}

#[test]
fn a_new_replication_factor_is_planned_without_a_node_that_is_down() {
    let known = Knowledge { down: [NodeId(4)].into(), ..full() };
    for replicas in [2, 4, 5] {
        let plan = Cluster::new(3, 3).plan(&[Edit::Replicate { dc: US, replicas }], &known);
        assert!(plan.movement.flows.keys().all(|(_, to)| *to != NodeId(4)));
        assert!(!plan.risks.iter().any(|risk| matches!(risk, Risk::Waits { .. })));
    }
}

#[test]
fn edits_that_contradict_the_cluster_are_refused() {
    let cluster = Cluster::new(3, 3);
    let refused = |edit| cluster.try_plan(&[edit], &full()).unwrap_err();
    assert_eq!(refused(Edit::Leave(NodeId(99))), PlanError::UnknownNode(NodeId(99)));
    assert_eq!(refused(Edit::RemoveDc(DcId(9))), PlanError::UnknownDc(DcId(9)));
    assert!(matches!(refused(Edit::Join(node(4, US, 1))), PlanError::Topology(_)));
    assert!(
        matches!(refused(Edit::Leave(NodeId(11))), PlanError::Map(_)),
        "three replicas, two nodes"
    );
}

#[test]
fn busy_vnodes_are_exchanged_once_the_numbers_are_fair() {
    let cluster = Cluster::new(3, 3);
    let hot = cluster.layouts[&US].lists().filter(|(_, list)| list.contains(&NodeId(1)));
    let load: BTreeMap<VnodeId, u64> = hot.take(20).map(|(vnode, _)| (vnode, 1_000)).collect();
    let Cluster { topology, map, layouts } = &cluster;
    let present = Present { topology, map, layouts, vnode_bytes: 0 };
    let fair = cluster.plan(&[Edit::Rebalance], &full());
    assert!(fair.is_nothing());
    let plan = fair.cooled(present, US, &load, &full());
    assert_eq!(plan.layouts.keys().collect::<Vec<_>>(), [&US]);
    let total = plan.movement.total();
    assert!((2..=64).contains(&total.vnodes), "{total:?}");
    let leaves = cluster.plan(&[Edit::Leave(NodeId(9))], &full());
    let same = leaves.clone().cooled(present, US, &load, &full());
    assert_eq!(same.layouts, leaves.layouts, "one thing after the other");
}
