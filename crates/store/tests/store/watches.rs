//! The keys that changed since a clock, however the store has to find them.

use std::collections::BTreeSet;

use meridian_crdt::VnodeClock;
use meridian_store::{Changes, ChangesSince};
use meridian_types::VnodeId;

use super::forgetting::{Cluster, SIBLINGS, at};
use super::*;

const TABLE: &str = "ks.lww";
const VNODE: VnodeId = VnodeId(0);

fn clock(node: &Node) -> VnodeClock {
    VnodeClock::clone(&node.store.clock(node.table(TABLE).keyspace, VNODE))
}

fn ask(node: &Node, seen: &VnodeClock, prefix: &str, from: &Bytes) -> Changes {
    let (table, prefix, from) = (table(TABLE), prefix.as_bytes(), Some(from));
    let wanted =
        ChangesSince { table, vnode: VNODE, seen, prefix, is_key: false, initial: false, from };
    node.store.changes_since(&wanted).unwrap()
}

/// The keys of all pages, and the number of pages.
fn changed(node: &Node, seen: &VnodeClock, prefix: &str) -> (BTreeSet<Bytes>, usize) {
    let (mut keys, mut pages, mut next) = (BTreeSet::new(), 0, Some(Bytes::new()));
    while let Some(from) = next {
        let Changes::Page(page) = ask(node, seen, prefix, &from) else { panic!("refused") };
        page.keys.into_iter().for_each(|(key, _)| assert!(keys.insert(key), "listed twice"));
        (pages, next) = (pages + 1, page.next);
    }
    (keys, pages)
}

/// Writes keys, and returns those of the vnode.
fn write_keys(node: &Node, prefix: &str, count: usize) -> BTreeSet<Bytes> {
    let keys = (0..count).map(|n| format!("{prefix}{n}"));
    let keys = keys.inspect(|key| drop(node.put(TABLE, key, "value", WriteContext::None)));
    keys.filter(|key| node.row(TABLE, key).vnode == VNODE).map(Bytes::from).collect()
}

#[test]
fn recent_dots_sequence_numbers_and_scans_find_the_same_pages() {
    for recent_dots in [65_536, 160] {
        let options = StoreOptions { recent_dots, ..options() };
        let node = Node::with(1, Default::default(), options, 1);
        write_keys(&node, "old-", 200);
        let seen = clock(&node);
        let wanted = write_keys(&node, "a-", 2_400);
        write_keys(&node, "b-", 50);
        node.put("ks.siblings", "a-of-another-table", "value", WriteContext::None);
        assert_eq!(changed(&node, &seen, "a-"), (wanted.clone(), 2), "{recent_dots}");
        assert_eq!(changed(&node, &seen, "old-").0, BTreeSet::new());
        let node = node.restarted(2);
        assert_eq!(changed(&node, &seen, "a-"), (wanted, 2));
        assert_eq!(changed(&node, &clock(&node), "").0, BTreeSet::new());
    }
}

#[test]
fn a_copy_refuses_for_good_a_watcher_that_lacks_writes_whose_rows_it_never_got() {
    let (origin, copy) = (Node::new(1), Node::new(2));
    write_keys(&origin, "a-", 10);
    let early = clock(&origin);
    assert!(matches!(ask(&copy, &early, "", &Bytes::new()), Changes::Behind(_)));
    write_keys(&origin, "b-", 10);
    let (keyspace, late) = (copy.table(TABLE).keyspace, clock(&origin));
    copy.store.note_copied(keyspace, VNODE, &late).unwrap();
    copy.store.join_clock(keyspace, VNODE, &late).unwrap();
    let copy = copy.restarted(3);
    let own = write_keys(&copy, "c-", 10);
    assert_eq!(ask(&copy, &early, "", &Bytes::new()), Changes::Expired);
    assert_eq!(changed(&copy, &late, "").0, own);
}

#[test]
fn collected_keys_outlast_a_restart_and_end_with_their_own_tables_retention() {
    const DAY_MS: u64 = 86_400_000;
    let mut cluster = Cluster::new();
    let (keyspace, vnode) = cluster.place();
    let keys = (0..2_300).map(|n| format!("key-{n}"));
    let keys = Vec::from_iter(keys.filter(|key| cluster.nodes[0].row(TABLE, key).vnode == vnode));
    let delete = |table, key: &String| {
        let row = cluster.nodes[0].row(table, key);
        let delta = cluster.nodes[0].store.mint(&row, LocalWrite::default(), NOW).unwrap().delta;
        cluster.nodes.iter().for_each(|it| _ = it.store.apply(&row, &delta, None, NOW).unwrap());
    };
    delete(SIBLINGS, &keys[0]);
    let seen = cluster.nodes[0].store.clock(keyspace, vnode);
    keys[1..].iter().for_each(|key| delete(SIBLINGS, key));
    delete(TABLE, &keys[0]);
    cluster.settle(at(5_000));
    let collect = || Some(cluster.collect(0, at(9_000)).rows).filter(|rows| *rows > 0);
    assert_eq!(std::iter::from_fn(collect).sum::<u64>(), keys.len() as u64 + 1);

    let (node, mut catalog) = (cluster.nodes.remove(0).restarted(7), catalog());
    let set = [("watch_retention".to_owned(), "1m".to_owned())].into();
    catalog.alter_table_settings(&TABLE.parse().unwrap(), &set, &[], Version::default());
    node.store.join_catalog(&catalog).unwrap();
    let missed = |name| {
        let (mut count, mut next, table) = (0, Some(Bytes::new()), table(name));
        while let from @ Some(_) = next.as_ref() {
            let wanted = ChangesSince {
                table,
                vnode,
                seen: &seen,
                prefix: b"",
                is_key: false,
                initial: false,
                from,
            };
            let Changes::Page(page) = node.store.changes_since(&wanted).unwrap() else {
                return None;
            };
            (count, next) = (count + page.keys.len(), page.next);
        }
        Some(count)
    };
    let all = Some(keys.len() - 1);
    assert!(all > Some(1_000));
    for (age, expected) in
        [(60_000, [Some(1), all]), (DAY_MS, [None, all]), (DAY_MS + 1, [None, None])]
    {
        passes::trim(&node.store, at(9_000 + age));
        assert_eq!([TABLE, SIBLINGS].map(missed), expected, "{age}");
    }
}
