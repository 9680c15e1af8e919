//! Streams store a snapshot's rows as they are, and an unfinished one leaves no trace.

use meridian_store::{FullPull, Promise, VnodeKind};
use meridian_topology::Gate;
use meridian_types::{Epoch, VnodeId};

use super::lost::{full_pull, others, sound};
use super::pulls::{keyspace, pull};
use super::*;

const TABLE: &str = "ks.siblings";
const VNODE: VnodeId = VnodeId(0);

fn keys(node: &Node) -> Vec<String> {
    (0..120).map(|n| n.to_string()).filter(|key| node.row(TABLE, key).vnode == VNODE).collect()
}

fn overwrite(node: &Node, value: &str) -> Vec<Minted> {
    keys(node).iter().map(|key| node.put(TABLE, key, value, WriteContext::WhatIsHere)).collect()
}

fn rows(node: &Node) -> Vec<Row> {
    keys(node).iter().map(|key| node.read(TABLE, key)).collect()
}

fn all_values(node: &Node) -> Vec<Vec<String>> {
    rows(node).iter().map(values).collect()
}

/// Sends all pages, and calls `between` after each.
fn stream(to: &Node, from: &Node, mut between: impl FnMut()) -> FullPull {
    let [own, theirs] = [to, from].map(|node| node.store.clock(keyspace(), VNODE));
    let mut source = from.store.pull_source((keyspace(), VNODE), &own, None, true).unwrap();
    let (mut pull, mut after) =
        (to.store.begin_full_pull(keyspace(), VNODE, theirs).unwrap(), None);
    pull.try_stream().unwrap();
    assert!(pull.is_stream());
    loop {
        let page = from.store.page_of(&mut source, &own, (after.clone(), &[]), 500).unwrap();
        pull.sweep(after.as_ref(), &page.rows, page.next.as_ref(), &page.clock).unwrap();
        between();
        after = page.next;
        if after.is_none() {
            return pull;
        }
    }
}

#[test]
fn the_clock_stays_small_and_rows_get_no_context_while_the_source_is_written() {
    let (to, from) = (Node::new(1), Node::new(2));
    let replaced = overwrite(&from, "old");
    overwrite(&from, "new");
    let snapshot = rows(&from);
    let pull = stream(&to, &from, || drop(overwrite(&from, "later")));
    assert!(to.store.clock(keyspace(), VNODE).is_empty());
    let late = to.store.apply(&to.row(TABLE, &keys(&to)[0]), &replaced[0].delta, None, NOW);
    assert!(late.is_err(), "nothing in the row says that this write was replaced");
    assert!(pull.finish_stream().unwrap());
    assert_eq!(rows(&to), snapshot);
    assert_eq!(to.store.state(keyspace(), VNODE).kind, VnodeKind::Fresh);
}

#[test]
fn writes_that_overtake_a_stream_or_follow_it_replace_its_rows() {
    let (to, from) = (Node::new(1), Node::new(2));
    overwrite(&from, "old");
    let pull = stream(&to, &from, || {
        for (key, minted) in keys(&to).iter().zip(overwrite(&from, "new")) {
            to.store.apply(&to.row(TABLE, key), &minted.delta, None, NOW).unwrap();
        }
    });
    assert!(pull.finish_stream().unwrap());
    assert_eq!(all_values(&to), all_values(&from));
}

#[test]
fn rows_of_an_unfinished_stream_that_no_replica_confirms_are_discarded() {
    for joins in [false, true] {
        let (to, dead, survivors) = (Node::new(1), Node::new(4), [2, 3].map(Node::new));
        overwrite(&dead, "old");
        survivors.iter().for_each(|node| _ = pull(node, &dead));
        overwrite(&dead, "unreplicated");
        drop(stream(&to, &dead, || ()));
        let to = to.restarted(9);
        survivors.iter().for_each(|it| full_pull(&to.store, &it.store, VNODE, Some(sound())));
        match joins {
            true => take_over(&to),
            false => drop(to.store.end_rebuild(keyspace(), VNODE, &others()).unwrap()),
        }
        assert_eq!(to.store.state(keyspace(), VNODE).kind, VnodeKind::Sound);
        assert_eq!(all_values(&to), all_values(&survivors[0]));
        pull(&to, &dead);
        assert_eq!(all_values(&to), all_values(&dead));
    }
}

fn take_over(node: &Node) {
    let gate = Gate { fence: Epoch(1), complete: Epoch(1) };
    node.store.promise(keyspace(), VNODE, Promise { gate, sound: true, record: &[] }).unwrap();
}

#[test]
fn a_stream_whose_rows_were_discarded_joins_no_clock() {
    let (to, from) = (Node::new(1), Node::new(2));
    overwrite(&from, "value");
    let pull = stream(&to, &from, || ());
    take_over(&to);
    assert!(!pull.finish_stream().unwrap());
    assert!(to.store.clock(keyspace(), VNODE).is_empty());
}
