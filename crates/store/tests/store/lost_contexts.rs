//! What becomes of a row's context when a file is lost.

use meridian_crdt::{Actor, Delta, Dot, Entry};
use meridian_vfs::{CrashChoice, Fs};

use super::lost::{files, is_of_due_index};
use super::*;

/// A delta that came before what its writer had seen leaves a context in its row. It covers what
/// was replaced by an entry that is loose after a reset.
fn with_context() -> (Node, RowKey, Delta, Dot) {
    let node = Node::new(1);
    let actor = Actor { node: NodeId(9), incarnation: Incarnation(9) };
    let (first, second) = (Dot::new(actor, 1), Dot::new(actor, 2));
    let row = node.row("ks.siblings", "k");
    let value = Some(Bytes::from_static(b"v"));
    let entry = Entry { dot: second, stamp: Hlc::new(NOW, 1), expires: None, value };
    let delta = Delta { entry, context: [first].into_iter().collect() };
    node.store.apply(&row, &delta, None, NOW).unwrap();
    assert!(node.store.read(&row).unwrap().row.context().contains(first));
    node.store.flush().unwrap();
    (node, row, delta, first)
}

#[test]
fn the_contexts_of_rows_go_with_their_clock() {
    let (Node { fs, metadata, store, .. }, row, delta, first) = with_context();
    store.close().unwrap();
    for file in files(&fs, &["sst"]) {
        let damaged = fs.crash_clone(CrashChoice::KeepEverything);
        damaged.remove(&file).unwrap();
        let (store, opened) =
            open_with(1, &damaged, &metadata.crash_clone(), options(), 50).unwrap();
        let version = store.read(&row).unwrap();
        if opened.lost.iter().any(|lost| is_of_due_index(lost)) {
            assert!(version.row.context().contains(first) && opened.reset_vnodes == 0);
            while store.tend_due_index(NOW, 100).unwrap() {}
            assert_eq!(store.due_entries(row.table).unwrap().others, 1);
            continue;
        }
        assert!(version.row.is_empty() && version.clock.is_empty());
        assert_eq!(opened.reset_vnodes, 1, "its table, or its clock");
        // The delta again, if the row was what is left: it says what its writer had seen itself.
        let mut blind = delta.clone();
        blind.context = Context::default();
        store.apply(&row, &blind, None, NOW).unwrap();
        let version = store.read(&row).unwrap();
        assert_eq!(version.row.entry(delta.entry.dot), Some(&delta.entry));
        assert!(!version.row.context().contains(first));
        // And what it covered is a sibling to whoever has it.
    }
}
