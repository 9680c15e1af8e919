//! A split of the ring: while the store runs, across a power cut, and for what is logged.

use std::collections::BTreeSet;

use meridian_store::{
    Batches, GroupHint, Hint, HintLimits, HintLog, Hints, Intent, KeptBatch, KeptWrite,
    MAX_BATCH_BYTES, Registers, VnodeRegisters,
};
use meridian_types::{BatchId, VnodeId, WriteId};
use meridian_vfs::CrashChoice;

use super::*;

const KEYS: usize = 32;

fn keys() -> impl Iterator<Item = String> {
    (0..KEYS).map(|n| format!("key-{n}"))
}

fn filled() -> Node {
    let node = Node::new(1);
    keys().for_each(|key| drop(node.put("ks.siblings", &key, "old", WriteContext::None)));
    node.store.sync().unwrap();
    node
}

fn split(node: Node, splits: u8) -> Node {
    node.store.record_split(splits).unwrap();
    let store = node.store.split(options(), Incarnation(99), NOW).unwrap();
    Node { store, ..node }
}

/// The context that a reader of each key gets.
fn contexts(node: &Node) -> Vec<Context> {
    keys().map(|key| node.token("ks.siblings", &key)).collect()
}

#[test]
fn children_continue_their_parents_clock_and_the_old_store_refuses_writes() {
    let node = filled();
    let (before, old, row) = (contexts(&node), node.store.clone(), node.row("ks.siblings", "k"));
    let node = split(node, 2);
    assert_eq!((node.store.vnode_count().get(), node.store.actor()), (8, old.actor()));
    assert_eq!(contexts(&node), before);
    let late = old.mint(&row, write("late", WriteContext::None), NOW);
    assert!(matches!(late, Err(StoreError::Closed)), "{late:?}");
    for (key, context) in keys().zip(&before) {
        let minted = node.put("ks.siblings", &key, "new", WriteContext::None);
        assert!(!context.contains(minted.delta.entry.dot), "{key} reuses a dot");
    }
    let after = contexts(&node);
    drop(old);
    let node = node.restarted(7);
    assert_eq!((node.store.splits(), contexts(&node)), (2, after));
}

#[test]
fn the_next_start_completes_a_recorded_split() {
    let node = filled();
    let before = contexts(&node);
    node.store.record_split(3).unwrap();
    let Node { fs, metadata, store, .. } = node;
    let fs = fs.crash_clone(CrashChoice::LoseUnsynced);
    drop(store);
    let node = Node::on(1, fs, metadata, 8);
    assert_eq!((node.store.vnode_count().get(), contexts(&node)), (16, before));
}

#[test]
fn the_data_directory_knows_its_ring_without_the_metadata() {
    let node = split(filled(), 2);
    let before = contexts(&node);
    node.store.close().unwrap();
    let node = Node::on(1, node.fs, MemMetadata::new(), 8);
    assert_eq!((node.store.splits(), contexts(&node)), (2, before));
}

#[test]
fn a_ring_never_gets_finer_than_the_hash_slots() {
    let node = Node::new(1);
    assert!(matches!(node.store.record_split(14), Err(StoreError::InvalidOption { .. })));
    assert_eq!(node.restarted(2).store.splits(), 0);
}

#[test]
fn logged_writes_find_their_new_vnodes() {
    let node = filled();
    let written = |key: String| {
        let delta = node.put("ks.lww", &key, "v", WriteContext::None).delta;
        KeptWrite { row: node.row("ks.lww", &key), delta, write_id: None }
    };
    let writes: Vec<_> = keys().map(written).filter(|it| it.row.vnode == VnodeId(1)).collect();
    let batches = Batches::in_memory(&node.metadata, MAX_BATCH_BYTES).unwrap();
    let hints = Hints::in_memory(&node.metadata, HintLimits::default()).unwrap();
    let id = BatchId::from_bytes([1; 16]);
    batches.keep(&KeptBatch { id, holders: vec![], created: NOW, writes: writes.clone() }).unwrap();
    let KeptWrite { row, delta, .. } = writes[0].clone();
    let intent = Intent {
        row: row.clone(),
        value: None,
        expires: None,
        stamp: Hlc(1),
        context: Context::default(),
        over_what_is_here: false,
        dot: None,
        write_id: WriteId::from_bytes([2; 16]),
        created: NOW,
    };
    let intent = hints.append_intent(&intent).unwrap();

    let node = split(node, 2);
    batches.follow_ring(&node.store);
    hints.follow_ring(&node.store);
    let is_located = |row: &RowKey| row.vnode == node.store.vnode_of(&row.key);
    assert!(batches.batch(id).unwrap().unwrap().writes.iter().all(|it| is_located(&it.row)));
    assert!(is_located(&hints.intent(intent).unwrap().unwrap().row));
    let earlier = writes[1..].iter().map(|it| (it.row.key.clone(), it.delta.clone())).collect();
    let last = Hint { row, delta, write_id: None, created: NOW };
    let parts = node.store.locate_hint(GroupHint { last, earlier: Some(earlier) });
    let vnodes = BTreeSet::from_iter(writes.iter().map(|it| node.store.vnode_of(&it.row.key)));
    assert!(parts.len() > 1 && parts.len() == vnodes.len());
    assert_eq!(parts.iter().flat_map(GroupHint::writes).count(), writes.len());
    for part in &parts {
        assert!(part.writes().all(|(key, _)| node.store.vnode_of(key) == part.last.row.vnode));
    }
}

#[test]
fn children_inherit_seats_and_the_votes_of_their_keys() {
    let node = Node::new(1);
    let old = Registers::in_memory(&node.metadata, Incarnation(5)).unwrap();
    let row = node.row("ks.lww", "k");
    let parent = VnodeRegisters { keyspace: row.keyspace, vnode: row.vnode, scope: 1 };
    old.change_seat(parent, |_| Ok((Some(b"seat".to_vec()), ()))).unwrap();
    old.answer(&row, 1, |_, _| Ok((Some(b"votes".to_vec()), ()))).unwrap();

    let node = split(node, 2);
    let new = old.split(2, |_, kept| vec![node.store.vnode_of(&kept.key)]).unwrap();
    assert!(old.answer(&row, 1, |_, _| Ok((Some(b"late".to_vec()), ()))).is_err());
    let stored = new.answer(&node.row("ks.lww", "k"), 1, |seat, votes| Ok((None, [seat, votes])));
    assert_eq!(stored.unwrap(), ["seat", "votes"].map(|it| Some(Bytes::from(it))));
    let seats = Vec::from_iter(new.seats().unwrap().into_iter().map(|(of, _)| of.vnode.0));
    assert_eq!(seats, Vec::from_iter(4 * row.vnode.0..4 * row.vnode.0 + 4));
    assert_eq!(new.life(), Incarnation(5));
}
