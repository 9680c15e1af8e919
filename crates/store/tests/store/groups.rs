//! Groups of deltas: one WAL batch, retries by write ID, and the versions of watched keys.

use meridian_crdt::{Delta, Dot, Entry};
use meridian_store::{KnownWrite, SlotTransaction, SlotWrite};
use meridian_types::{RowName, WriteId};
use meridian_vfs::CrashChoice;

use super::typed::{pull, shown, typed};
use super::*;

fn id() -> WriteId {
    WriteId::from_bytes([7; 16])
}

fn with_slot<T>(node: &Node, body: impl FnOnce(&mut SlotTransaction<'_>) -> T) -> T {
    let place = (typed(node).id, node.store.vnode_of(b"k"));
    node.store.with_slot(place, None, NOW, body).unwrap()
}

/// Adds members to the set `k` in one transaction.
fn add(node: &Node, members: &[String]) -> Result<Vec<(RowKey, Delta)>, StoreError> {
    with_slot(node, |slot| {
        let (key, first) = (slot.locate(b"k")?, slot.first_dot()?);
        let write = |(member, counter): (&String, u64)| {
            let (dot, stamp) = (Dot::new(first.actor, counter), slot.next_stamp());
            let entry = Entry { dot, stamp, expires: None, value: Some(Bytes::new()) };
            let insert = meridian_crdt::typed::Operation::Insert(member.clone().into());
            let name = RowName::join(b"k", &insert.subkey(None).to_bytes());
            let delta = Delta { entry, context: Context::default() };
            SlotWrite { key: key.clone(), name, delta, stored: None }
        };
        let writes = members.iter().zip(first.counter..).map(write).collect();
        slot.commit(writes)
    })
}

fn members(group: usize, count: usize) -> Vec<String> {
    (0..count).map(|n| format!("{group:02}-{n:02}-{}", "x".repeat(100))).collect()
}

#[test]
fn a_power_cut_keeps_all_of_a_group_or_nothing() {
    const GROUPS: usize = 8;
    const SIZE: usize = 10;
    let (leader, follower) = (Node::new(1), Node::new(2));
    for node in [&leader, &follower] {
        typed(node);
        node.store.sync().unwrap();
    }
    for number in 0..GROUPS {
        let group = add(&leader, &members(number, SIZE)).unwrap();
        let applied = follower.store.apply_group(&group, None, NOW).unwrap();
        follower.store.wait(&applied.commit).unwrap();
        leader.store.wait(&leader.store.latest()).unwrap();
    }
    for node in [&leader, &follower] {
        let mut torn = 0;
        for seed in 0..40 {
            let fs = node.fs.crash_clone(CrashChoice::Torn(seed));
            let after = Node::on(node.number, fs, node.metadata.crash_clone(), 100 + seed);
            let kept = shown(&after, "k", 1_000).len();
            let clock = after.store.clock(typed(&after).keyspace, after.store.vnode_of(b"k"));
            assert_eq!((kept % SIZE, clock.dots().len()), (0, kept as u64), "seed {seed}");
            torn += usize::from(0 < kept && kept < GROUPS * SIZE);
        }
        assert!(torn > 0, "some cuts must fall between the groups");
    }
}

#[test]
fn a_refused_row_leaves_the_other_rows_unwritten() {
    let (leader, follower) = (Node::new(1), Node::new(2));
    let refused =
        add(&leader, &["a".to_owned(), "x".repeat(meridian_types::Limits::TYPED_ROW.key_bytes)]);
    assert!(matches!(refused, Err(StoreError::Key(_))), "{refused:?}");
    assert!(shown(&leader, "k", 10).is_empty());

    let mut group = add(&leader, &members(0, 3)).unwrap();
    assert_eq!(group[0].1.entry.dot.counter, 1, "the refused group used no dot");
    group[2].1.entry.stamp = Hlc::new(NOW.plus(86_400_000), 0);
    typed(&follower);
    let refused = follower.store.apply_group(&group, Some(id()), NOW);
    assert!(matches!(refused, Err(StoreError::Stamp(_))), "{refused:?}");
    assert!(shown(&follower, "k", 10).is_empty());
    assert!(!follower.store.knows_write(&typed(&follower), b"k", id(), NOW));
}

#[test]
fn a_replica_skips_known_dots_and_remembers_the_whole_group() {
    let (leader, follower) = (Node::new(1), Node::new(2));
    let group = add(&leader, &members(0, 3)).unwrap();
    let table = typed(&follower);
    follower.store.apply(&group[1].0, &group[1].1, None, NOW).unwrap();
    follower.store.cache_count(&table, b"k", meridian_crdt::typed::Kind::Set, NOW).unwrap();
    assert!(follower.store.apply_group(&group, Some(id()), NOW).unwrap().new);
    assert!(!follower.store.apply_group(&group, Some(id()), NOW).unwrap().new);
    let count = |node: &Node| node.store.count(&table, b"k", NOW).unwrap().elements;
    assert_eq!((count(&follower), count(&follower).rows), (count(&leader), 3));
    let known = with_slot(&follower, |slot| slot.known_write(id(), &slot.locate(b"k").unwrap()));
    assert!(matches!(known, Some(KnownWrite::Group(known)) if known.deltas == group));
}

#[test]
fn every_path_of_a_write_changes_the_version_of_its_key_only() {
    let (node, other) = (Node::new(1), Node::new(2));
    let version = |key: &str| {
        with_slot(&node, |slot| {
            let key = slot.locate(key.as_bytes()).unwrap();
            slot.watch(&key)
        })
    };
    let remote = |number| add(&other, &members(number, 1)).unwrap();
    let writes: [&dyn Fn(); 4] = [
        &|| drop(add(&node, &members(0, 1)).unwrap()),
        &|| _ = node.store.apply_group(&remote(1), None, NOW).unwrap(),
        &|| {
            remote(2).iter().for_each(|(row, it)| _ = node.store.apply(row, it, None, NOW).unwrap())
        },
        &|| {
            remote(3);
            pull(&node, &other, "k");
        },
    ];
    let (neighbour, mut seen) = (version("{k}neighbour"), vec![version("k")]);
    for write in writes {
        assert_eq!(seen.last(), Some(&version("k")));
        write();
        assert!(!seen.contains(&version("k")));
        seen.push(version("k"));
    }
    assert_eq!(version("{k}neighbour"), neighbour);
}

#[test]
fn the_version_of_a_plain_key_changes_with_each_write_to_it() {
    for table in ["ks.lww", "ks.siblings"] {
        let (node, peer) = (Node::new(1), Node::new(2));
        let row = node.row(table, "k");
        let mut last = node.store.key_version(&row, NOW).unwrap();
        let mut has_changed = || {
            let version = node.store.key_version(&row, NOW).unwrap();
            std::mem::replace(&mut last, version) != version
        };
        node.put(table, "other", "v", WriteContext::None);
        assert!(!has_changed());
        node.put(table, "k", "v", WriteContext::None);
        assert!(has_changed());
        let delta = peer.put(table, "k", "w", WriteContext::None).delta;
        node.store.apply(&row, &delta, None, NOW).unwrap();
        assert!(has_changed());
        peer.store.mint(&row, write("x", WriteContext::None), NOW.plus(9)).unwrap();
        node.store.join(&row, &peer.read(table, "k"), &peer.token(table, "k")).unwrap();
        assert!(has_changed() && !has_changed());
    }
}

#[test]
fn a_repair_that_brings_only_a_context_keeps_the_version() {
    let (node, peer, table) = (Node::new(1), Node::new(2), "ks.siblings");
    let (row, delta) = (node.row(table, "k"), peer.put(table, "k", "v", WriteContext::None).delta);
    node.store.apply(&row, &delta, None, NOW).unwrap();
    let version = node.store.key_version(&row, NOW).unwrap();
    let mut covered = peer.token(table, "k");
    covered.insert(Dot::new(delta.entry.dot.actor, delta.entry.dot.counter + 1));
    node.store.join(&row, &peer.read(table, "k"), &covered).unwrap();
    assert!(!node.read(table, "k").context().is_empty());
    assert_eq!(node.store.key_version(&row, NOW).unwrap(), version);
}

#[test]
fn a_write_that_was_truncated_before_it_arrived_changes_the_version() {
    for (is_written, is_truncated) in [(true, true), (true, false), (false, true)] {
        let (node, peer, table) = (Node::new(1), Node::new(2), "ks.lww");
        let version = || {
            let current = node.store.catalog().table(&table.parse().unwrap()).cloned().unwrap();
            node.store.key_version(&node.store.row_key(&current, "k".into()), NOW).unwrap()
        };
        let (row, before) = (node.row(table, "k"), version());
        if is_written {
            peer.put(
                if is_truncated { table } else { "ks.siblings" },
                "k",
                "v",
                WriteContext::None,
            );
        }
        let clock = peer.store.clock(row.keyspace, row.vnode);
        node.store.join_clock(row.keyspace, row.vnode, &clock).unwrap();
        if is_truncated {
            let mut catalog = Catalog::clone(&node.store.catalog());
            catalog.truncate_table(&table.parse().unwrap(), Version::default()).unwrap();
            node.store.join_catalog(&catalog).unwrap();
        }
        assert_eq!(version() != before, is_written && is_truncated);
    }
}
