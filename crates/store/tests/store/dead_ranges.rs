//! Scans of collections whose elements were removed.

use std::ops::Bound;

use meridian_base::random::SplitMix64;
use meridian_crdt::typed::Operation::{Clear, Insert, Remove};
use meridian_crdt::typed::{Element, Head, Mask, Subkey};

use super::forgetting::{Cluster, at};
use super::typed::{bytes, pull, run, shown, typed};
use super::*;

fn member(n: u64) -> Bytes {
    bytes(&format!("{n:04}{}", "x".repeat(200)))
}

/// The first members of the set `k`, and whether the scan skipped a tombstone that a replica may lack.
fn scan(node: &Node, limit: usize) -> (Vec<Bytes>, bool) {
    let place = (typed(node).id, node.store.vnode_of(b"k"));
    let scanned = node.store.with_slot(place, None, NOW, |slot| {
        let key = slot.locate(b"k").unwrap();
        let mask = Mask::from(Head::of(slot.row(&key, b"").unwrap().entries()).unwrap().cleared);
        let rows = slot.scan(&key, (b"", mask.clone()), (Bound::Unbounded, None));
        let members = rows.map(Result::unwrap).filter_map(|(subkey, row)| {
            match Element::of(&Subkey::from_bytes(&subkey).unwrap(), &mask.left_of(&row))
                .unwrap()?
            {
                Element::Member(name) => Some(name),
                other => panic!("{other:?}"),
            }
        });
        (members.take(limit).collect(), slot.has_skipped_tombstones())
    });
    scanned.unwrap()
}

/// Compares the blocks that two scans read, of a set whose only member is number 500.
fn assert_second_scan_is_cheap(node: &Node) {
    node.store.flush().unwrap();
    let blocks = || {
        let cache = node.store.stats().engine.cache;
        cache.hits + cache.misses
    };
    let [first, second] = [(); 2].map(|()| {
        let before = blocks();
        assert_eq!(scan(node, 9).0, [member(500)]);
        blocks() - before
    });
    assert!(second * 4 < first, "{first} blocks, then {second}");
}

#[test]
fn tombstones_are_passed_once_before_and_after_their_collection() {
    let cluster = Cluster::new();
    let [one, two, three] = &cluster.nodes[..] else { panic!("three nodes") };
    (0..1_000).for_each(|n| _ = run(one, "k", Insert(member(n))));
    (0..1_000).filter(|n| *n != 500).for_each(|n| _ = run(one, "k", Remove(member(n))));
    [two, three].into_iter().for_each(|node| pull(node, one, "k"));
    assert_second_scan_is_cheap(one);
    assert!(scan(one, 9).1);
    cluster.settle(at(5_000));
    for node in 0..2 {
        assert_eq!((0..11).map(|_| cluster.collect(node, at(9_000)).rows).sum::<u64>(), 999);
    }
    assert!(!scan(one, 9).1, "every replica has had these tombstones");
    assert_second_scan_is_cheap(two);
}

#[test]
fn cleared_rows_are_passed_once_but_a_pending_clear_is_not_remembered() {
    let options = StoreOptions { recent_dots: 0, ..options() };
    let node = Node::with(1, (MemFs::new(), MemMetadata::new()), options, 1);
    (0..1_000).for_each(|n| _ = run(&node, "k", Insert(member(n))));
    let place = (typed(&node).id, node.store.vnode_of(b"k"));
    let left = node.store.with_slot(place, None, NOW, |slot| {
        let (key, all) = (slot.locate(b"k").unwrap(), Mask::from(slot.clock().dots().clone()));
        slot.scan(&key, (b"", all), (Bound::Unbounded, None)).count()
    });
    assert_eq!((left.unwrap(), scan(&node, 2_000).0.len()), (0, 1_000));
    run(&node, "k", Clear);
    run(&node, "k", Insert(member(500)));
    assert_second_scan_is_cheap(&node);
}

#[test]
fn a_scan_finds_every_member_that_is_written_into_a_dead_range() {
    let (nodes, mut random, mut skips) = ([1, 2].map(Node::new), SplitMix64::new(1), 0);
    for step in 0..300 {
        let (at, first) = (random.index(2), random.below(100));
        let (node, some) = (&nodes[at], (first..first + 40).map(member));
        match random.below(20) {
            0 => _ = run(node, "k", Clear),
            1..3 => some.for_each(|name| _ = run(node, "k", Insert(name))),
            3..9 => some.for_each(|name| _ = run(node, "k", Remove(name))),
            9..13 => pull(node, &nodes[1 - at], "k"),
            _ => _ = run(node, "k", Insert(member(first))),
        }
        let limit = [1, 3, 200][random.index(3)];
        let (found, has_skipped) = scan(node, limit);
        assert!(found.iter().eq(shown(node, "k", 200).iter().take(limit)), "step {step}");
        skips += u32::from(has_skipped);
    }
    assert!(skips > 30, "{skips}");
}
