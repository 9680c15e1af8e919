//! A store with a row cache answers exactly as one without.

use meridian_base::random::SplitMix64;
use meridian_crdt::typed::Operation;
use meridian_types::VnodeId;

use super::forgetting::{Cluster, LWW, SIBLINGS, at};
use super::pulls::{keyspace, pull};
use super::typed::{bytes, elements, head, kind, run, shown, typed};
use super::*;

const KEYS: [&str; 3] = ["k", "k\0", "other"];

fn typed_operation(random: &mut SplitMix64) -> Operation {
    let name = bytes(["a", "b"][random.index(2)]);
    match random.below(6) {
        0 => Operation::Clear,
        1 => Operation::Set(name),
        2 => Operation::Delete,
        3 => Operation::Remove(name),
        4 => Operation::Score(name, 1.0),
        _ => Operation::Insert(name),
    }
}

/// Makes one random change, through any path that changes rows.
fn change(cluster: &mut Cluster, step: u64, random: &mut SplitMix64) {
    let (index, key) = (random.index(3), KEYS[random.index(KEYS.len())]);
    let (node, other) = (&cluster.nodes[index], &cluster.nodes[(index + 1) % 3]);
    let table = [SIBLINGS, LWW][random.index(2)];
    let id = node.store.catalog().table(&table.parse().unwrap()).unwrap().id;
    let row = node.store.row_key(&node.store.table(id).unwrap(), bytes(key));
    match random.below(40) {
        0..14 => {
            let value = (random.below(3) > 0).then(|| bytes(&step.to_string()));
            let context = [WriteContext::None, WriteContext::WhatIsHere][random.index(2)].clone();
            let write = LocalWrite { value, context, ..LocalWrite::default() };
            let delta = node.store.mint(&row, write, NOW).unwrap().delta;
            if random.below(2) == 0 {
                other.store.apply(&row, &delta, None, NOW).unwrap();
            }
        }
        14..26 => drop(run(node, key, typed_operation(random))),
        26..29 => {
            let version = other.store.read(&row).unwrap();
            node.store.join(&row, &version.row, &version.row.full_context(&version.clock)).unwrap();
        }
        29..32 => _ = pull(node, other),
        32..35 => {
            for (to, from) in [(0, 1), (0, 2), (1, 0), (2, 0)] {
                pull(&cluster.nodes[to], &cluster.nodes[from]);
            }
            cluster.settle(at(10_000));
            cluster.collect(index, at(10_000));
        }
        35 => node.store.flush().unwrap(),
        36 => node.store.compact(id).unwrap(),
        37 => {
            let mut catalog = Catalog::clone(&node.store.catalog());
            catalog.truncate_table(&LWW.parse().unwrap(), Version::default()).unwrap();
            cluster.nodes.iter().for_each(|node| _ = node.store.join_catalog(&catalog).unwrap());
        }
        _ => {
            cluster.sync();
            cluster.crash(index, 1_000 + step);
        }
    }
}

/// Everything that point reads show on a node.
fn observe(node: &Node) -> String {
    let mut seen = String::new();
    for key in KEYS {
        for def in node.store.catalog().tables() {
            if def.options.policy != ConflictPolicy::Typed {
                let row = node.store.read(&node.store.row_key(def, bytes(key))).unwrap().row;
                seen += &format!("{row:?}\n");
            }
        }
        let asked = [Operation::Insert(bytes("a")), Operation::Set(bytes(""))];
        seen += &format!("{:?} {:?} ", kind(node, key), head(node, key));
        seen += &format!("{:?} {:?}\n", elements(node, key, &asked), shown(node, key, 10));
    }
    seen
}

#[test]
fn random_histories_read_the_same_with_and_without_the_cache() {
    for seed in 0..8 {
        let [mut cached, mut plain] = [Cluster::new(), Cluster::new()];
        cached.nodes.iter().chain(&plain.nodes).for_each(|node| drop(typed(node)));
        let mut random = SplitMix64::new(seed);
        for step in 0..80 {
            change(&mut cached, step, &mut random.clone());
            change(&mut plain, step, &mut random);
            for (cached, plain) in cached.nodes.iter().zip(&plain.nodes) {
                plain.store.set_row_cache_bytes(0);
                assert_eq!(observe(cached), observe(plain), "seed {seed}, step {step}");
            }
        }
        // A migration ends by dropping the vnodes.
        let (cached, plain) = (&cached.nodes[0], &plain.nodes[0]);
        for vnode in [VnodeId(0), VnodeId(1)] {
            cached.store.drop_vnode(keyspace(), vnode).unwrap();
            plain.store.drop_vnode(keyspace(), vnode).unwrap();
        }
        assert_eq!(observe(cached), observe(plain), "seed {seed}");
        assert!(cached.store.row_cache_stats().hits > 0);
        assert_eq!(plain.store.row_cache_stats().bytes, 0);
    }
}

#[test]
fn a_row_that_is_written_after_a_read_stays_cached() {
    let node = Node::new(1);
    for table in [SIBLINGS, LWW] {
        node.read(table, "k");
        let misses = node.store.row_cache_stats().misses;
        for value in ["1", "2", "3"] {
            node.put(table, "k", value, WriteContext::WhatIsHere);
            assert_eq!(values(&node.read(table, "k")), [value]);
        }
        assert_eq!(node.store.row_cache_stats().misses, misses);
    }
}

#[test]
fn verification_reads_the_files_and_not_the_cache() {
    let node = Node::new(1).proven(keyspace());
    node.put(LWW, "k", "v", WriteContext::None);
    node.store.flush().unwrap();
    assert_eq!(values(&node.read(LWW, "k")), ["v"]);
    let (row, before) = (node.row(LWW, "k"), node.store.row_cache_stats());
    let blocks = |stats: meridian_lsm::CacheStats| stats.hits + stats.misses;
    let blocks_before = blocks(node.store.stats().engine.cache);

    let inspected = node.store.inspect(row.keyspace, row.vnode, &[(row.table, row.key)], 1 << 20);
    assert_eq!(values(&inspected.unwrap().unwrap().1[0]), ["v"]);
    assert_eq!(node.store.row_cache_stats(), before);
    assert!(blocks(node.store.stats().engine.cache) > blocks_before);
}

#[test]
fn a_restored_group_bypasses_the_cache_and_keeps_a_live_row_anywhere_in_its_span() {
    for live in 0..=32 {
        let (leader, replica) = (Node::new(1), Node::new(2));
        let keys = (0..200).map(|number| format!("k{number}"));
        let keys = keys.filter(|key| leader.row(SIBLINGS, key).vnode == VnodeId(0));
        let keys = Vec::from_iter(keys.take(33));
        for node in [&leader, &replica] {
            node.put(SIBLINGS, &keys[live], "live", WriteContext::None);
        }
        replica.store.flush().unwrap();
        let saved = |key: &String| meridian_store::NewValue {
            row: leader.row(SIBLINGS, key),
            value: bytes("saved"),
            expires: None,
        };
        let saved = keys[..32].iter().map(saved).collect();
        let before = [&leader, &replica].map(|node| node.store.row_cache_stats());
        let (group, _) = leader.store.mint_group(saved, (None, false), NOW).unwrap();
        replica.store.apply_group(&group, None, NOW).unwrap();
        for (node, before) in [&leader, &replica].into_iter().zip(before) {
            assert_eq!(node.store.row_cache_stats().misses, before.misses);
            for (number, key) in keys[..32].iter().enumerate() {
                let expected = if number == live { &["live", "saved"][..] } else { &["saved"] };
                assert_eq!(values(&node.read(SIBLINGS, key)), expected);
            }
        }
    }
}
