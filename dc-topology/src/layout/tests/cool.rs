//! Measured load is shared out, whatever the cluster looks like.

use std::collections::BTreeMap;

use super::*;

/// The load of the busiest member, and what its capacity would have it take.
fn busiest(layout: &Layout, members: &[Member], load: &BTreeMap<VnodeId, u64>) -> (u64, u64) {
    let capacity: u64 = members.iter().map(|it| u64::from(it.capacity.thousandths())).sum();
    let all: u64 = load.values().sum::<u64>() * layout.width() as u64;
    let sum = |member: &Member| {
        let holds = |(vnode, _): &(&VnodeId, &u64)| layout.replicas(**vnode).contains(&member.node);
        let sum: u64 = load.iter().filter(holds).map(|(_, load)| load).sum();
        (sum, all * u64::from(member.capacity.thousandths()) / capacity)
    };
    members.iter().map(sum).max_by_key(|(sum, fair)| sum.saturating_sub(*fair)).unwrap()
}

proptest! {
    #![proptest_config(ProptestConfig {
        failure_persistence: None,
        ..ProptestConfig::with_cases(meridian_sample::cases(64))
    })]

    #[test]
    fn loads_get_evener_and_nothing_else_changes(
        members in members(),
        replicas in 1u8..=5,
        hot in prop::collection::vec((any::<prop::sample::Index>(), 1u64..10_000), 0..20),
    ) {
        let vnodes = vnodes_for(&members);
        let before = first(&members, vnodes, replicas);
        let mut load: BTreeMap<VnodeId, u64> = vnodes.vnodes().map(|vnode| (vnode, 10)).collect();
        for (vnode, more) in hot {
            *load.get_mut(&VnodeId(u32::try_from(vnode.index(load.len())).unwrap())).unwrap() += more;
        }
        let Some(after) = before.cooled(Epoch(2), &members, &load) else { return Ok(()) };
        assert_sound(&after, &members, replicas, 0.0);
        for member in &members {
            let held = |layout: &Layout| load_of(layout, member.node);
            prop_assert_eq!(held(&before), held(&after), "each has as many vnodes as before");
        }
        let above = |layout| { let (sum, fair) = busiest(layout, &members, &load); sum - fair };
        prop_assert!(above(&after) <= above(&before));
        prop_assert!(after.gained_since(&before) <= 128);
    }
}

fn load_of(layout: &Layout, node: NodeId) -> usize {
    layout.lists().filter(|(_, list)| list.contains(&node)).count()
}

#[test]
fn a_node_with_all_the_hot_vnodes_gives_them_away() {
    let members: Vec<Member> = (1..=6).map(|id| member(id, id as usize % 3, 1_000)).collect();
    let before = first(&members, VnodeCount::new(256).unwrap(), 3);
    let held = before.lists().filter(|(_, list)| list.contains(&NodeId(1)));
    let hot: Vec<VnodeId> = held.map(|(vnode, _)| vnode).take(12).collect();
    let load = |vnode| (vnode, if hot.contains(&vnode) { 1_000 } else { 10 });
    let load: BTreeMap<VnodeId, u64> = before.vnode_count().vnodes().map(load).collect();
    let (sum, fair) = busiest(&before, &members, &load);
    assert!(sum > fair * 3 / 2, "{sum} of {fair}");
    let after = before.cooled(Epoch(2), &members, &load).unwrap();
    let (sum, fair) = busiest(&after, &members, &load);
    assert!(sum <= fair * 6 / 5, "{sum} of {fair}");
    assert!(after.gained_since(&before) < 40);
    assert_eq!(after.cooled(Epoch(3), &members, &load), None, "once is enough");
}

#[test]
fn one_hot_vnode_alone_stays_where_it_is() {
    let members: Vec<Member> = (1..=3).map(|id| member(id, 0, 1_000)).collect();
    let before = first(&members, VnodeCount::new(64).unwrap(), 1);
    let load = BTreeMap::from([(VnodeId(7), 1_000)]);
    assert_eq!(before.cooled(Epoch(2), &members, &load), None);
}
