//! What is stored is digested, compared, and given back where it was lost.

use meridian_crdt::{Liveness, RowVersion};
use meridian_store::{Digested, VERIFIED_ROWS, Verifying};
use meridian_types::VnodeId;
use proptest::prelude::*;

use super::pulls::{Extent, keyspace, pull_vnode};
use super::*;

const VNODES: [VnodeId; 2] = [VnodeId(0), VnodeId(1)];
const CUT: Millis = Millis(NOW.0 + 60_000);

/// New replicas of a keyspace that was created just now.
fn replicas<const N: usize>() -> [Node; N] {
    std::array::from_fn(|number| {
        let node = Node::new(u32::try_from(number).unwrap() + 1);
        node.store.begin(keyspace(), &VNODES).unwrap();
        node
    })
}

fn sync_all(nodes: &[Node]) {
    for _ in 0..2 {
        for to in nodes {
            for from in nodes.iter().filter(|from| from.number != to.number) {
                for vnode in VNODES {
                    pull_vnode(&to.store, &from.store, vnode, Extent::Whole, 1 << 20);
                }
            }
        }
    }
}

fn whole(vnode: VnodeId) -> Verifying {
    Verifying {
        keyspace: keyspace(),
        vnode,
        table: None,
        cut: CUT,
        after: None,
        until: None,
        listed: true,
    }
}

/// All parts of a vnode; their ends are chosen by the first node and followed by the others.
fn parts(nodes: &[Node], vnode: VnodeId) -> Vec<Vec<Digested>> {
    let (mut part, mut all) = (whole(vnode), Vec::new());
    loop {
        part.until = None;
        let first = nodes[0].store.digest_part(&part).unwrap().unwrap();
        part.until.clone_from(&first.until);
        let others = nodes[1..].iter().map(|it| it.store.digest_part(&part).unwrap().unwrap());
        let others: Vec<Digested> = others.collect();
        let next = first.until.clone();
        all.push([first].into_iter().chain(others).collect());
        if next.is_none() {
            return all;
        }
        part.after = next;
    }
}

fn agree(nodes: &[Node]) -> bool {
    VNODES
        .iter()
        .flat_map(|vnode| parts(nodes, *vnode))
        .all(|part| part.iter().all(|it| (it.digest, &it.list) == (part[0].digest, &part[0].list)))
}

fn rules(node: &Node, row: &RowKey) -> Liveness {
    node.store.liveness(row, &[], CUT).unwrap()
}

fn version(node: &Node, row: &RowKey) -> RowVersion {
    let name = [(row.table, row.key.clone())];
    let (clock, mut rows) = node.store.inspect(row.keyspace, row.vnode, &name, 1).unwrap().unwrap();
    RowVersion { row: rows.remove(0), clock }
}

#[test]
fn replicas_digest_the_same_ranges_whatever_else_they_store() {
    let nodes = replicas::<2>();
    for number in 0..3 * VERIFIED_ROWS {
        let (table, key) = (["ks.siblings", "ks.lww"][number % 2], format!("key {number}"));
        nodes[number % 2].put(table, &key, "value", WriteContext::None);
    }
    sync_all(&nodes);
    // One has markers that the other does not have yet, of rows that never showed anything.
    for number in 0..VERIFIED_ROWS {
        let row = nodes[1].row("ks.siblings", &format!("nothing {number}"));
        nodes[1].store.mint(&row, LocalWrite::default(), NOW).unwrap();
    }
    assert!(agree(&nodes));
    let all = parts(&nodes, VnodeId(0));
    assert!(all.len() > 1, "several parts");
    let listed = all.iter().map(|part| part[0].list.len()).sum::<usize>();
    assert!(listed > VERIFIED_ROWS && all.iter().all(|part| part[0].rows <= VERIFIED_ROWS));
    let lww = Verifying { table: Some(table("ks.lww")), ..whole(VnodeId(0)) };
    let lww = nodes[0].store.digest_part(&lww).unwrap().unwrap();
    assert!(lww.list.iter().all(|(id, _, _)| *id == table("ks.lww")) && !lww.list.is_empty());
}

#[test]
fn who_cannot_prove_its_clock_takes_no_part() {
    let fresh = Node::new(1);
    assert_eq!(fresh.store.digest_part(&whole(VnodeId(0))).unwrap(), None);
    assert_eq!(fresh.store.inspect(keyspace(), VnodeId(0), &[], 1).unwrap(), None);
    let row = fresh.row("ks.lww", "a");
    let nothing = (Row::default(), meridian_crdt::VnodeClock::default());
    assert!(!fresh.store.put_back(&row, &nothing.0, &nothing.1).unwrap());
}

#[test]
fn a_lost_row_is_seen_and_given_back() {
    for table in ["ks.siblings", "ks.lww"] {
        let nodes = replicas::<2>();
        nodes[0].put(table, "a", "1", WriteContext::None);
        nodes[0].put(table, "b", "2", WriteContext::None);
        sync_all(&nodes);
        let row = nodes[1].row(table, "a");
        nodes[1].store.forge(&row, &Row::default()).unwrap();
        assert!(!agree(&nodes));
        sync_all(&nodes);
        assert!(!agree(&nodes), "no clock says that anything is missing");
        let (has, lacks) = (version(&nodes[0], &row), version(&nodes[1], &row));
        let dots: Vec<_> = has.row.entries().iter().map(|entry| entry.dot).collect();
        assert_eq!(rules(&nodes[0], &row).contradictions(&has, &lacks), Some(dots));
        assert!(nodes[1].store.put_back(&row, &has.row, &has.clock).unwrap());
        assert!(agree(&nodes));
        assert_eq!(nodes[1].store.clock(keyspace(), row.vnode), has.clock);
        let [_, other] = nodes;
        assert_eq!(values(&other.restarted(7).read(table, "a")), ["1"]);
    }
}

#[test]
fn what_was_overwritten_meanwhile_does_not_come_back() {
    let nodes = replicas::<2>();
    nodes[0].put("ks.siblings", "a", "1", WriteContext::None);
    sync_all(&nodes);
    let row = nodes[1].row("ks.siblings", "a");
    let has = version(&nodes[0], &row);
    nodes[1].store.forge(&row, &Row::default()).unwrap();
    let other = nodes[1].put("ks.siblings", "b", "elsewhere", WriteContext::None);
    assert!(nodes[1].store.put_back(&row, &has.row, &has.clock).unwrap(), "of another row");
    nodes[1].put("ks.siblings", "a", "2", WriteContext::WhatIsHere);
    assert!(!nodes[1].store.put_back(&row, &has.row, &has.clock).unwrap());
    assert_eq!(values(&nodes[1].read("ks.siblings", "a")), ["2"]);
    assert!(!has.clock.contains(other.delta.entry.dot));
}

/// Two replicas of the siblings `a` and `b`; the second has lost `a`.
fn with_lost_sibling() -> ([Node; 2], RowKey) {
    let nodes = replicas::<2>();
    nodes[0].put("ks.siblings", "key", "a", WriteContext::None);
    sync_all(&nodes);
    let row = nodes[1].row("ks.siblings", "key");
    nodes[1].store.forge(&row, &Row::default()).unwrap();
    let written = nodes[1].put("ks.siblings", "key", "b", WriteContext::None);
    nodes[0].store.apply(&row, &written.delta, None, NOW).unwrap();
    (nodes, row)
}

#[test]
fn a_pulled_row_does_not_spread_a_loss() {
    let ([intact, damaged], row) = with_lost_sibling();
    // The page was requested before `b` arrived, and its clock has a write of another row.
    let RowVersion { row: sent, mut clock } = version(&damaged, &row);
    let elsewhere = meridian_crdt::Dot::new(damaged.store.actor(), 2);
    Arc::make_mut(&mut clock).insert(elsewhere);
    let rows = [(row.table, row.key.clone(), sent)];
    intact.store.join_pulled(row.keyspace, row.vnode, &rows, &clock).unwrap();
    assert_eq!(values(&intact.read("ks.siblings", "key")), ["a", "b"]);
    assert_eq!(intact.store.take_suspected_rows(), [row]);
}

#[test]
fn read_repair_removes_a_value_only_if_a_delete_may_have_been_missed() {
    let ([intact, damaged], row) = with_lost_sibling();
    let sent = version(&damaged, &row);
    let mut coverage = sent.row.full_context(&sent.clock);
    intact.store.join(&row, &sent.row, &coverage).unwrap();
    assert_eq!(values(&intact.read("ks.siblings", "key")), ["a", "b"]);
    assert_eq!(intact.store.take_suspected_rows(), std::slice::from_ref(&row));

    coverage.insert(meridian_crdt::Dot::new(damaged.store.actor(), 2));
    intact.store.join(&row, &sent.row, &coverage).unwrap();
    assert_eq!(values(&intact.read("ks.siblings", "key")), ["b"]);
    assert_eq!(intact.store.take_suspected_rows(), []);
}

#[test]
fn a_full_pull_that_copies_a_loss_has_the_row_verified() {
    let ([puller, damaged], row) = with_lost_sibling();
    let sent = version(&damaged, &row);
    let rows = [(row.table, row.key.clone(), sent.row)];
    puller.store.sweep(row.keyspace, row.vnode, None, &rows, None, &sent.clock).unwrap();
    assert_eq!(values(&puller.read("ks.siblings", "key")), ["b"]);
    assert_eq!(puller.store.take_suspected_rows(), [row]);
}

/// What one of three replicas does, or suffers.
#[derive(Clone, Copy, Debug)]
enum Step {
    Put { at: usize, key: usize, lww: bool, seen: bool },
    Delete { at: usize, key: usize, lww: bool },
    Pull { to: usize, from: usize },
    Lose { at: usize, key: usize, lww: bool },
}

fn step() -> impl Strategy<Value = Step> {
    let (at, key) = (0..3usize, 0..3usize);
    prop_oneof![
        4 => (at.clone(), key.clone(), any::<bool>(), any::<bool>())
            .prop_map(|(at, key, lww, seen)| Step::Put { at, key, lww, seen }),
        1 => (at.clone(), key.clone(), any::<bool>())
            .prop_map(|(at, key, lww)| Step::Delete { at, key, lww }),
        4 => (at.clone(), 1..3usize).prop_map(|(to, by)| Step::Pull { to, from: (to + by) % 3 }),
        1 => (at, key, any::<bool>()).prop_map(|(at, key, lww)| Step::Lose { at, key, lww }),
    ]
}

fn name(lww: bool) -> &'static str {
    if lww { "ks.lww" } else { "ks.siblings" }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// A version speaks against another one only where a row was lost, and always in the end.
    #[test]
    fn nothing_but_a_loss_is_a_contradiction(steps in proptest::collection::vec(step(), 1..40)) {
        let nodes = replicas::<3>();
        let mut lost = Vec::new();
        let mut earlier: Vec<(usize, RowKey, RowVersion)> = Vec::new();
        for step in steps {
            match step {
                Step::Put { at, key, lww, seen } => {
                    let context = if seen { WriteContext::WhatIsHere } else { WriteContext::None };
                    nodes[at].put(name(lww), &key.to_string(), "value", context);
                }
                Step::Delete { at, key, lww } => {
                    let row = nodes[at].row(name(lww), &key.to_string());
                    let context = WriteContext::WhatIsHere;
                    let delete = LocalWrite { context, ..LocalWrite::default() };
                    nodes[at].store.mint(&row, delete, NOW).unwrap();
                }
                Step::Pull { to, from } => for vnode in VNODES {
                    pull_vnode(&nodes[to].store, &nodes[from].store, vnode, Extent::Whole, 1 << 20);
                }
                Step::Lose { at, key, lww } => {
                    let row = nodes[at].row(name(lww), &key.to_string());
                    if version(&nodes[at], &row).row.live(CUT).count() > 0 {
                        nodes[at].store.forge(&row, &Row::default()).unwrap();
                        lost.push(row);
                    }
                }
            }
            let rows = (0..3).flat_map(|key| [true, false].map(|lww| (name(lww), key.to_string())));
            for (table, key) in rows {
                for (at, node) in nodes.iter().enumerate() {
                    let row = node.row(table, &key);
                    let now = version(node, &row);
                    let others = earlier.iter().filter(|(other, of, _)| *other != at && *of == row);
                    for (_, _, before) in others {
                        let found = rules(node, &row).contradictions(&now, before).unwrap_or_default();
                        prop_assert!(found.is_empty() || lost.contains(&row), "{row:?}");
                    }
                    earlier.push((at, row, now));
                }
            }
        }
    }
}
