use meridian_types::Partitioner;
use proptest::prelude::*;

use super::*;
use crate::change::Reach;
use crate::layout::Member;
use crate::placement::Placement;
use crate::topology::Capacity;

const DC: DcId = DcId(0);

fn layout(epoch: u64, nodes: impl IntoIterator<Item = u32>, replicas: u8) -> Layout {
    let member = |node| Member {
        node: NodeId(node),
        rack: format!("r{}", node % 3),
        capacity: Capacity::ONE,
    };
    let members: Vec<Member> = nodes.into_iter().map(member).collect();
    let vnodes = VnodeCount::new(64).unwrap();
    Layout::compute(Epoch(epoch), DC, &members, vnodes, replicas, None).unwrap()
}

#[test]
fn a_vnode_moves_when_its_target_has_it_and_not_before() {
    let before = Transition::first(&layout(1, 1..=4, 3));
    let wanted = layout(2, 2..=6, 3);
    let during = before.aim(&wanted, &[]).unwrap();
    assert!(before.is_settled() && !during.is_settled());
    for (vnode, list) in wanted.lists() {
        let ownership = during.ownership(vnode);
        assert_eq!(ownership.held.since, Epoch(1));
        match ownership.target {
            Some(target) => assert_eq!((target.nodes, target.since), (list, Epoch(2))),
            None => {
                assert_eq!(ownership.held.nodes, list, "the order of preference is the new one")
            }
        }
    }
    let arrived: Vec<VnodeId> = during.moving().map(|(vnode, ..)| vnode).step_by(2).collect();
    let half = during.moved(Epoch(3), |vnode, _| arrived.contains(&vnode)).unwrap();
    for (vnode, list) in wanted.lists() {
        let was = during.ownership(vnode);
        let is = half.ownership(vnode);
        if arrived.contains(&vnode) {
            assert_eq!((is.held.nodes, is.held.since, is.target), (list, Epoch(2), None));
        } else {
            assert_eq!(is, was);
        }
    }
    let after = half.moved(Epoch(4), |_, _| true).unwrap();
    assert!(after.is_settled());
    assert!(wanted.lists().all(|(vnode, list)| after.ownership(vnode).held.nodes == list));
}

#[test]
fn what_has_not_moved_is_taken_back_at_once_and_what_has_moves_back() {
    let first = layout(1, 1..=4, 3);
    let during = Transition::first(&first).aim(&layout(2, 3..=8, 3), &[]).unwrap();
    let moving: Vec<VnodeId> = during.moving().map(|(vnode, ..)| vnode).collect();
    let half = during.moved(Epoch(3), |vnode, _| vnode.0 < 32).unwrap();
    let back = half.aim(&layout(4, 1..=4, 3), &[]).unwrap();
    for vnode in moving {
        let ownership = back.ownership(vnode);
        assert_eq!(ownership.target.is_some(), vnode.0 < 32);
        assert_eq!(ownership.held.since, Epoch(if vnode.0 < 32 { 2 } else { 1 }));
        // Replicas that are sealed already take requests again from whoever knows.
        assert_eq!(ownership.epoch(Reach::Held), Epoch(if vnode.0 < 32 { 2 } else { 4 }));
    }
    let stopped = half.stop(Epoch(4)).unwrap();
    assert!(stopped.is_settled() && stopped.moving().next().is_none());
    for vnode in half.vnode_count().vnodes() {
        assert_eq!(stopped.ownership(vnode).held, half.ownership(vnode).held);
        assert_eq!(stopped.ownership(vnode).epoch(Reach::Both), Epoch(4));
    }
}

#[test]
fn nobody_waits_for_those_that_are_gone_until_they_hold_nothing_or_are_named_again() {
    let now = Transition::first(&layout(1, 1..=4, 3));
    let during = now.aim(&layout(2, 2..=5, 3), &[NodeId(1), NodeId(9)]).unwrap();
    assert_eq!(during.gone(), [NodeId(1)], "9 holds nothing");
    assert_eq!(during.planned(), during.moving().count());
    let half = during.moved(Epoch(3), |vnode, _| vnode.0 < 32).unwrap();
    assert_eq!((half.gone(), half.planned()), (during.gone(), during.planned()));
    assert!(half.aim(&layout(4, 1..=5, 3), &[]).unwrap().gone().is_empty());
    assert!(half.moved(Epoch(4), |_, _| true).unwrap().gone().is_empty());
}

#[test]
fn the_number_of_replicas_changes_one_by_one() {
    let now = Transition::first(&layout(1, 1..=6, 2));
    let refused = TransitionError::Replicas { vnode: VnodeId(0), held: 2, wanted: 4 };
    assert_eq!(now.aim(&layout(2, 1..=6, 4), &[]), Err(refused));
    assert!(
        now.aim(&layout(2, 1..=6, 3), &[]).is_ok() && now.aim(&layout(2, 1..=6, 1), &[]).is_ok()
    );
}

#[test]
fn a_target_that_stays_the_target_keeps_its_age() {
    let during = Transition::first(&layout(1, 1..=4, 3)).aim(&layout(2, 2..=6, 3), &[]).unwrap();
    let again = during.aim(&layout(3, 2..=6, 3), &[]).unwrap();
    for vnode in during.vnode_count().vnodes() {
        assert_eq!(during.ownership(vnode), again.ownership(vnode));
    }
}

#[test]
fn only_the_next_epoch_of_the_same_ring_follows() {
    let now = Transition::first(&layout(1, 1..=4, 3));
    let error = |asked| TransitionError::Epoch { asked: Epoch(asked), current: Epoch(1) };
    assert_eq!(now.aim(&layout(1, 1..=5, 3), &[]), Err(error(1)));
    assert_eq!(now.aim(&layout(3, 1..=5, 3), &[]), Err(error(3)));
    assert_eq!(now.moved(Epoch(0), |_, _| true), Err(error(0)));
    let (members, vnodes) = ([], VnodeCount::new(32).unwrap());
    let other = Layout::compute(Epoch(2), DC, &members, vnodes, 3, None).unwrap();
    assert_eq!(now.aim(&other, &[]), Err(TransitionError::OtherRing { dc: DC, vnodes }));
    assert_eq!(now.aim(&layout(2, [], 3), &[]), Err(TransitionError::NoNodes));
}

proptest! {
    /// What the data path reads is what the epoch says, whatever happened before.
    #[test]
    fn a_placement_shows_what_the_epochs_say(
        steps in proptest::collection::vec((1..4_u32, 4..9_u32, 1..5_u8, 0..64_u32), 1..6),
    ) {
        let mut now = Transition::first(&layout(1, 1..=4, 3));
        for (first, last, replicas, point) in steps {
            let next = Epoch(now.epoch().0 + 1);
            now = match now.aim(&layout(next.0, first..=last, replicas), &[]) {
                Ok(aimed) => aimed,
                Err(error) => {
                    let is_resized = matches!(error, TransitionError::Replicas { .. });
                    prop_assert!(is_resized);
                    now.stop(next).unwrap()
                }
            };
            now = now.moved(Epoch(now.epoch().0 + 1), |vnode, _| vnode.0 < point).unwrap();
            prop_assert_eq!(Transition::from_bytes(&now.to_bytes()), Ok(now.clone()));
            let placement = Placement::from_transitions([&now]).unwrap();
            for vnode in now.vnode_count().vnodes() {
                let replicas = placement.replicas(vnode);
                prop_assert_eq!(replicas.ownership(DC), Some(now.ownership(vnode)));
                prop_assert_eq!(replicas.all(), now.ownership(vnode).held.nodes);
                prop_assert!(replicas.held().targets().is_empty());
            }
        }
    }
}

#[test]
fn a_settled_transition_places_as_its_layout_does() {
    let shape = crate::shape::Shape::named("two-dc-uneven").unwrap();
    let topology = shape.topology();
    assert_eq!(topology.partitioner(), Partitioner::SlotMurmur3);
    let layouts = [0, 1].map(|dc| topology.layout(Epoch(1), DcId(dc), 2, None).unwrap());
    let transitions = layouts.each_ref().map(Transition::first);
    assert_eq!(Placement::from_transitions(&transitions), Placement::from_layouts(&layouts));
}

#[test]
fn the_format_stays() {
    let lists = |lists: [(&[u32], u64); 2]| {
        let nodes = lists.map(|(nodes, _)| nodes.iter().copied().map(NodeId).collect::<Vec<_>>());
        let since = lists.map(|(_, since)| Epoch(since));
        Lists::collect(nodes.iter().map(Vec::as_slice).zip(since))
    };
    let now = Transition {
        epoch: Epoch(5),
        dc: DcId(3),
        vnodes: VnodeCount::new(2).unwrap(),
        held: lists([(&[1, 300], 4), (&[300, 1], 4)]),
        target: lists([(&[300, 301], 5), (&[], 0)]),
        given_up: Epoch(0),
        resized: Epoch(2),
        planned: 1,
        gone: vec![NodeId(1)],
    };
    let bytes = now.to_bytes();
    assert_eq!(Transition::from_bytes(&bytes), Ok(now));
    let hex = hex::encode(&bytes);
    let (head, nodes, gone) = ("01050302000201", "0301aa0200", "0100");
    let (held, target) = ("02020100010100", "0102000100000102");
    assert_eq!(hex, [head, nodes, gone, held, target].concat());
    for end in 0..bytes.len() {
        assert!(Transition::from_bytes(&bytes[..end]).is_err(), "cut at {end}");
    }
    assert!(Transition::from_bytes(&[&[2], &bytes[1..]].concat()).is_err());
}

proptest! {
    #[test]
    fn broken_bytes_are_an_error_or_another_value(at in 0..200_usize, byte: u8) {
        let now = Transition::first(&layout(1, 1..=4, 3)).aim(&layout(2, 2..=6, 3), &[]).unwrap();
        let mut bytes = now.to_bytes();
        let at = at % bytes.len();
        bytes[at] = byte;
        if let Ok(read) = Transition::from_bytes(&bytes) {
            let vnodes = read.vnode_count().vnodes();
            prop_assert!(vnodes.into_iter().all(|vnode| read.ownership(vnode).held.nodes.len() <= 16));
        }
    }
}
