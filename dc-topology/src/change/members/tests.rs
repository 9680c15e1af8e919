use std::sync::Arc;

use meridian_types::catalog::Version;
use meridian_types::{DcId, Epoch, Hlc, KeyspaceId, NodeId};
use proptest::prelude::*;

use super::{DcLayouts, DcLayoutsError, DcNode};
use crate::change::Transition;
use crate::layout::Layout;
use crate::ring::VnodeCount;
use crate::shape::Shape;
use crate::topology::Capacity;

const DC: DcId = DcId(1);

fn node(id: u32, address: Option<&str>) -> DcNode {
    let (name, address) = (format!("n{id}"), address.map(str::to_owned));
    DcNode {
        id: NodeId(id),
        name,
        rack: "r".to_owned(),
        capacity: Capacity::ONE,
        address,
        leaves: false,
    }
}

fn dc(nodes: impl IntoIterator<Item = u32>) -> DcLayouts {
    let shape = Shape::named("one-node").unwrap();
    let mut empty = DcLayouts::initial(shape.topology(), DC);
    nodes.into_iter().for_each(|id| empty.set_node(node(id, None)).unwrap());
    empty
}

/// A keyspace of two vnodes and two replicas that has changed its nodes.
fn layout(of: &DcLayouts, epoch: u64) -> Arc<Transition> {
    let members: Vec<_> = of.members().collect();
    let vnodes = VnodeCount::new(2).unwrap();
    let layout = Layout::compute(Epoch(epoch), DC, &members, vnodes, 2, None).unwrap();
    Arc::new(Transition::first(&layout))
}

#[test]
fn a_datacenter_begins_with_its_nodes_and_first_layouts() {
    let shape = Shape::named("three-dc").unwrap();
    let (topology, dc) = (shape.topology(), DcId(1));
    let initial = DcLayouts::initial(topology, dc);
    assert!(initial.keyspaces().is_empty());
    let members: Vec<_> = initial.members().collect();
    let vnodes = topology.vnode_count();
    let same = Layout::compute(Epoch(1), dc, &members, vnodes, 3, None);
    assert_eq!(same, topology.layout(Epoch(1), dc, 3, None));
}

#[test]
fn layouts_follow_each_other_and_name_members() {
    let mut now = dc([1, 2]);
    let keyspace = KeyspaceId(4);
    let second = layout(&now, 2);
    let first = DcLayoutsError::Epoch { asked: Epoch(1), current: Epoch(1) };
    assert_eq!(now.set_layout(keyspace, layout(&now, 1)), Err(first));
    now.set_layout(keyspace, Arc::clone(&second)).unwrap();
    let again = DcLayoutsError::Epoch { asked: Epoch(2), current: Epoch(2) };
    assert_eq!(now.set_layout(keyspace, second), Err(again));
    let stranger = layout(&dc([1, 3]), 3);
    assert_eq!(now.set_layout(keyspace, stranger), Err(DcLayoutsError::NoSuchNode(NodeId(3))));
    let named = DcLayoutsError::StillNamed { node: NodeId(2), keyspace };
    assert_eq!(now.remove_node(NodeId(2)), Err(named));
    now.forget_keyspace(keyspace);
    assert_eq!(now.remove_node(NodeId(2)), Ok(()));
    assert_eq!(now, dc([1]));
}

#[test]
fn nodes_have_names_of_their_own() {
    let mut now = dc([1, 2]);
    let named = |name: &str| DcNode { name: name.to_owned(), ..node(2, None) };
    assert_eq!(now.set_node(named("n1")), Err(DcLayoutsError::DuplicateName("n1".to_owned())));
    assert!(now.set_node(named("")).is_err() && now.set_node(named(&"n".repeat(49))).is_err());
    now.set_node(named("other")).unwrap();
    assert_eq!(now.nodes()[&NodeId(2)].name, "other");
    assert_eq!(now.remove_node(NodeId(9)), Err(DcLayoutsError::NoSuchNode(NodeId(9))));
}

fn sample() -> DcLayouts {
    let mut now = dc([1, 300]);
    now.set_node(node(300, Some("h:1"))).unwrap();
    let (one, other) = (layout(&now, 2), layout(&now, 3));
    now.set_layout(KeyspaceId(3), Arc::clone(&one)).unwrap();
    now.set_layout(KeyspaceId(4), other).unwrap();
    now.set_layout(KeyspaceId(9), one).unwrap();
    now
}

#[test]
fn the_format_stays() {
    let now = sample();
    let bytes = now.to_bytes();
    let read = DcLayouts::from_bytes(&bytes).unwrap();
    assert_eq!(read, now);
    let shared = |one, other| Arc::ptr_eq(&read.keyspaces[&one], &read.keyspaces[&other]);
    assert!(shared(KeyspaceId(3), KeyspaceId(9)));
    let hex = hex::encode(&bytes);
    let nodes = ["01026e310172e8070000", "aa02046e3330300172e80703683a3100"].concat();
    let layouts: String = now
        .keyspaces
        .values()
        .take(2)
        .map(|layout| {
            let bytes = layout.to_bytes();
            let hex = hex::encode(&bytes);
            format!("{:02x}{hex}", bytes.len())
        })
        .collect();
    assert_eq!(hex, ["010102", &nodes, "02", &layouts, "03", "0300", "0001", "0400"].concat());
    for end in 0..bytes.len() {
        assert!(DcLayouts::from_bytes(&bytes[..end]).is_err(), "cut at {end}");
    }
    assert!(DcLayouts::from_bytes(&[&[2], &bytes[1..]].concat()).is_err());
}

#[test]
fn the_format_with_replication_maps_stays() {
    let (before, mut now) = (sample().to_bytes(), sample());
    now.note(KeyspaceId(3), Version { stamp: Hlc(300), node: NodeId(2) });
    now.note(KeyspaceId(5), Version { stamp: Hlc(1), node: NodeId(0) });
    let bytes = now.to_bytes();
    assert_eq!((bytes[0], &bytes[1..before.len()]), (2, &before[1..]));
    assert_eq!(bytes[before.len()..], [2, 3, 0xac, 2, 2, 1, 1, 0]);
    assert_eq!(DcLayouts::from_bytes(&bytes), Ok(now));
}

proptest! {
    #[test]
    fn broken_bytes_are_an_error_or_another_value(at in 0..200_usize, byte: u8) {
        let mut bytes = sample().to_bytes();
        let at = at % bytes.len();
        bytes[at] = byte;
        if let Ok(read) = DcLayouts::from_bytes(&bytes) {
            prop_assert_eq!(DcLayouts::from_bytes(&read.to_bytes()), Ok(read));
        }
    }
}
