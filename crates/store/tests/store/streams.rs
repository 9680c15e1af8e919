//! Streams store a snapshot's rows as they are, and an unfinished one leaves no trace.

use meridian_crdt::VnodeClock;
use meridian_crdt::typed::Operation;
use meridian_store::{Changes, ChangesSince, FullPull, Promise, VnodeKind};
use meridian_topology::Gate;
use meridian_types::{Epoch, VnodeId};

use super::lost::{full_pull, others, sound};
use super::pulls::{keyspace, pull};
use super::typed::{bytes, row, run, shown, typed};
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
fn stream(to: &Node, from: &Node, between: impl FnMut()) -> FullPull {
    stream_pages(to, from, 500, between)
}

pub(super) fn stream_pages(
    to: &Node,
    from: &Node,
    bytes: usize,
    between: impl FnMut(),
) -> FullPull {
    stream_vnode(to, from, VNODE, bytes, between)
}

fn stream_vnode(
    to: &Node,
    from: &Node,
    vnode: VnodeId,
    bytes: usize,
    mut between: impl FnMut(),
) -> FullPull {
    let [own, theirs] = [to, from].map(|node| node.store.clock(keyspace(), vnode));
    let mut source = from.store.pull_source((keyspace(), vnode), &own, true).unwrap();
    let (mut pull, mut after) =
        (to.store.begin_full_pull(keyspace(), vnode, theirs).unwrap(), None);
    pull.try_stream().unwrap();
    assert!(pull.is_stream());
    loop {
        let page = from.store.page_of(&mut source, &own, (after.clone(), &[]), bytes).unwrap();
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

pub(super) fn take_over(node: &Node) {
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

/// A receiver, a sender, and a stream whose rows wait in an SSTable.
fn waiting(table: &str) -> (Node, Node, FullPull) {
    let (to, from) = (Node::new(1), Node::new(2));
    to.store.set_row_cache_bytes(8 << 20);
    for key in keys(&from) {
        from.put(table, &key, &"v".repeat(4_000), WriteContext::None);
    }
    let pull = stream_pages(&to, &from, 150_000, || ());
    assert!(keys(&to).iter().all(|key| to.read(table, key).is_empty()));
    (to, from, pull)
}

#[track_caller]
fn assert_same(table: &str, to: &Node, from: &Node) {
    for key in keys(to) {
        assert!(to.read(table, &key).entries() == from.read(table, &key).entries(), "{key}");
    }
}

#[test]
fn ingested_rows_bypass_the_wal_and_join_the_writes_that_they_missed() {
    for (table, compacts) in [(TABLE, false), (TABLE, true), ("ks.lww", false), ("ks.lww", true)] {
        let (to, from, pull) = waiting(table);
        let delete = LocalWrite { context: WriteContext::WhatIsHere, ..LocalWrite::default() };
        let writes = [write("a", WriteContext::None), write("b", WriteContext::WhatIsHere), delete];
        for (key, write) in keys(&to).iter().zip(writes) {
            let minted = from.store.mint(&from.row(table, key), write, NOW).unwrap();
            to.store.apply(&to.row(table, key), &minted.delta, None, NOW).unwrap();
        }
        if compacts {
            to.store.compact(to.table(table).id).unwrap();
        }
        assert!(pull.finish_stream().unwrap());
        drop(pull);
        let is_logged = to.store.latest().seqno() > keys(&to).len() as u64;
        assert_eq!(is_logged, compacts, "an SSTable has no place above newer writes");
        assert_same(table, &to, &from);
        assert_same(table, &to.restarted(9), &from);
    }
}

#[test]
fn a_vnode_that_returns_is_ingested_above_its_dropped_copy() {
    for table in [TABLE, "ks.lww"] {
        let (mut to, from) = (Node::new(1), Node::new(2));
        // More rounds than the tree has levels.
        for round in 0..8 {
            to.store.set_row_cache_bytes(8 << 20);
            for key in keys(&from) {
                from.put(table, &key, &round.to_string().repeat(4_000), WriteContext::WhatIsHere);
            }
            to.store.drop_vnode(keyspace(), VNODE).unwrap();
            let gate = Gate { fence: Epoch(0), complete: Epoch(0) };
            to.store
                .promise(keyspace(), VNODE, Promise { gate, sound: false, record: &[] })
                .unwrap();
            let (before, key) = (to.store.latest().seqno(), &keys(&to)[0]);
            let pull = stream_pages(&to, &from, 150_000, || ());
            assert!(keys(&to).iter().all(|key| to.read(table, key).is_empty()));
            let minted = from.put(table, key, "meanwhile", WriteContext::None);
            to.store.apply(&to.row(table, key), &minted.delta, None, NOW).unwrap();
            assert!(pull.finish_stream().unwrap());
            drop(pull);
            let logged = to.store.latest().seqno() - before;
            assert!(logged < keys(&to).len() as u64, "round {round} went through the WAL");
            assert_same(table, &to, &from);
            to = to.restarted(9);
            assert_same(table, &to, &from);
        }
        to.store.compact(to.table(table).id).unwrap();
        assert_same(table, &to, &from);
    }
}

#[test]
fn a_waiting_row_stays_deleted_if_another_pull_brings_its_collected_delete() {
    for table in [TABLE, "ks.lww"] {
        let (to, from, pull) = waiting(table);
        // That pull has found no rows, under a clock that covers them.
        to.store.join_clock(keyspace(), VNODE, &from.store.clock(keyspace(), VNODE)).unwrap();
        assert!(pull.finish_stream().unwrap());
        assert!(keys(&to).iter().all(|key| to.read(table, key).entries().is_empty()));
    }
}

#[test]
fn an_ingested_set_follows_the_commands_that_it_missed() {
    let member = |n: u32| bytes(&format!("{n:0600}"));
    for (missed, members) in [(Operation::Remove(member(7)), 299), (Operation::Clear, 0)] {
        let (to, from) = (Node::new(1), Node::new(2));
        to.store.set_row_cache_bytes(8 << 20);
        let (table, key) = (typed(&to), &keys(&to)[0]);
        let count = || to.store.count(&table, key.as_bytes(), NOW).unwrap().elements.rows;
        (0..300).for_each(|n| _ = run(&from, key, Operation::Insert(member(n))));
        let pull = stream_pages(&to, &from, 150_000, || ());
        let delta = run(&from, key, missed.clone()).unwrap();
        to.store.apply(&row(&to, key, &missed), &delta, None, NOW).unwrap();
        assert_eq!(count(), 0);
        assert!(pull.finish_stream().unwrap());
        assert!(to.store.latest().seqno() < 100, "the members went through the WAL");
        assert_eq!(count(), members);
        assert!(shown(&to, key, 100) == shown(&from, key, 100));
    }
}

#[test]
fn streamed_rows_enter_an_index_that_was_created_before_or_during_the_stream() {
    for is_early in [true, false] {
        let (to, from) = (Node::new(1), Node::new(2));
        overwrite(&from, &format!("{{\"f\":1{:4000}}}", ""));
        indexes::define(&to, TABLE, is_early.then_some("f"));
        let pull = stream_pages(&to, &from, 150_000, || ());
        indexes::define(&to, TABLE, Some("f"));
        // Neither a query nor the cleanup may remove the entries of waiting rows.
        assert_eq!(indexes::listed(&to, TABLE), Some(Vec::new()));
        (0..3).for_each(|_| _ = to.store.maintain_index(table(TABLE), "f").unwrap());
        assert!(pull.finish_stream().unwrap());
        drop(pull);
        let to = to.restarted(9);
        let mut expected = keys(&to);
        expected.sort();
        assert_eq!(indexes::listed(&to, TABLE), Some(expected));
    }
}

#[test]
fn a_cancelled_stream_installs_nothing() {
    let (to, _, pull) = waiting("ks.lww");
    take_over(&to);
    assert!(!pull.finish_stream().unwrap());
    assert!(keys(&to).iter().all(|key| to.read("ks.lww", key).is_empty()));
}

#[test]
fn a_stream_that_fills_the_disk_can_be_repeated() {
    let (to, from, pull) = waiting(TABLE);
    to.fs.set_quota(Some(to.fs.used()));
    let error = pull.finish_stream().unwrap_err().to_string();
    assert!(error.contains(DIR), "{error}");
    assert!(!pull.finish_stream().unwrap(), "its rows are gone");
    drop(pull);
    to.fs.set_quota(None);
    assert!(stream_pages(&to, &from, 150_000, || ()).finish_stream().unwrap());
    assert_same(TABLE, &to, &from);
}

#[test]
fn a_copy_is_not_read_again_for_an_intact_replica_with_its_clock() {
    let (to, from) = (Node::new(1), Node::new(2));
    overwrite(&from, "value");
    full_pull(&to.store, &from.store, VNODE, Some(sound()));
    let (clock, held) = to.store.held(keyspace(), VNODE, None, (1, 1 << 20)).unwrap();
    let examined = || {
        let page = from.store.pull_differing(keyspace(), VNODE, &clock, None, &held, 1 << 20);
        page.unwrap().rows_examined
    };
    assert!(examined() > 0, "the clock of a fresh peer proves nothing");
    take_over(&from);
    assert_eq!(examined(), 0);
    overwrite(&from, "later");
    assert!(examined() > 0);
}

#[test]
fn streams_are_installed_together_unless_one_is_cancelled_or_the_disk_is_full() {
    for (cancels, is_full) in [(false, false), (true, false), (false, true)] {
        let (to, from) = (Node::new(1), Node::new(2));
        let all = || (0..120).flat_map(|n| [TABLE, "ks.lww"].map(|table| (table, n.to_string())));
        all().for_each(|(table, key)| {
            drop(from.put(table, &key, &"v".repeat(4_000), WriteContext::None))
        });
        let pulls = [VnodeId(1), VNODE].map(|it| stream_vnode(&to, &from, it, 1 << 20, || ()));
        assert!(pulls.iter().all(|pull| pull.finish_files().unwrap()));
        if cancels {
            take_over(&to);
        }
        to.store.sync().unwrap();
        to.fs.set_quota(is_full.then(|| to.fs.used()));
        assert_eq!(FullPull::install_together(pulls.iter().collect()).is_err(), is_full);
        to.fs.set_quota(None);
        let arrives = |vnode| !(is_full || cancels && vnode == VNODE);
        assert!(!pulls[0].finish_files().unwrap(), "an SSTable is still waiting");
        assert_eq!(pulls.map(|it| it.finish_stream().unwrap()), [VnodeId(1), VNODE].map(arrives));
        assert!(to.store.latest().seqno() < 50, "the rows went through the WAL");
        let to = to.restarted(9);
        for (table, key) in all() {
            let expected = arrives(to.row(table, &key).vnode).then(|| from.read(table, &key));
            assert!(
                to.read(table, &key).entries() == expected.unwrap_or_default().entries(),
                "{table} {key}"
            );
        }
    }
}

#[test]
fn a_watcher_is_never_told_that_ingested_rows_are_no_change() {
    let (to, from, pull) = waiting(TABLE);
    let listed = |to: &Node, seen: &VnodeClock, initial| {
        let (table, from) = (table(TABLE), Some(&Bytes::new()));
        let wanted =
            ChangesSince { table, vnode: VNODE, seen, prefix: b"", is_key: false, initial, from };
        match to.store.changes_since(&wanted).unwrap() {
            Changes::Page(page) => Some(Vec::from_iter(page.keys.into_iter().map(|it| it.0))),
            Changes::Expired | Changes::Behind(_) => None,
        }
    };
    let (snapshot, key) = (from.store.clock(keyspace(), VNODE), &keys(&to)[0]);
    let minted = from.put(TABLE, key, "meanwhile", WriteContext::WhatIsHere);
    to.store.apply(&to.row(TABLE, key), &minted.delta, None, NOW).unwrap();
    // This clock is younger than the SSTable's sequence number, but lacks its rows.
    let meanwhile = to.store.clock(keyspace(), VNODE);
    assert!(pull.finish_stream().unwrap());
    drop(pull);
    let check = |to: &Node| {
        assert_eq!(listed(to, &meanwhile, false), None, "another replica must answer");
        assert_eq!(listed(to, &snapshot, false), Some(vec![bytes(key)]));
        assert_eq!(listed(to, &snapshot, true).unwrap().len(), keys(to).len());
    };
    check(&to);
    check(&to.restarted(9));
}
