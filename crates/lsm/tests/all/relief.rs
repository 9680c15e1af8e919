//! The write that finds all memtables together too large, and so seals the largest.

use std::sync::Arc;

use meridian_lsm::{Db, DbOptions, SyncPolicy, Tree, WriteBatch};
use meridian_vfs::{CrashChoice, Fs, MemFs};

use crate::common::open_with;

const TOTAL_BYTES: usize = 1 << 20;

fn open(memory: &MemFs) -> (Db, [Tree; 2]) {
    let options = DbOptions {
        memtable_total_bytes: TOTAL_BYTES,
        sync: SyncPolicy::Os,
        ..DbOptions::default()
    };
    let (db, _) = open_with(&(Arc::new(memory.clone()) as Arc<dyn Fs>), options, &["a", "b"]);
    let trees = ["a", "b"].map(|name| db.tree(name).unwrap());
    (db, trees)
}

/// A database whose next write seals the memtable of the first tree.
fn open_full(memory: &MemFs) -> (Db, [Tree; 2]) {
    let (db, trees) = open(memory);
    let mut batch = WriteBatch::new();
    batch.put(&trees[0], "large", vec![0; TOTAL_BYTES + 1]);
    db.write(batch).unwrap();
    db.sync().unwrap();
    (db, trees)
}

/// Appends `x` to the key `k` of each tree, and runs the flush that this causes.
fn append_and_flush(db: &Db, trees: &[Tree]) {
    let mut batch = WriteBatch::new();
    trees.iter().for_each(|tree| batch.merge(tree, "k", "x"));
    db.write(batch).unwrap();
    db.finish_jobs().unwrap();
    assert_eq!(db.stats().trees[0].levels[0].tables, 1);
}

#[test]
fn its_operand_is_replayed_once() {
    let memory = MemFs::new();
    let (db, trees) = open_full(&memory);
    append_and_flush(&db, &trees[..1]);
    db.sync().unwrap();
    let (_db, [tree, _]) = open(&memory.crash_clone(CrashChoice::LoseUnsynced));
    assert_eq!(tree.get_latest(b"k").unwrap().unwrap(), "x,");
}

#[test]
fn a_power_cut_leaves_it_in_all_trees_or_in_none() {
    let memory = MemFs::new();
    let (db, trees) = open_full(&memory);
    append_and_flush(&db, &trees);
    let (_db, [a, b]) = open(&memory.crash_clone(CrashChoice::LoseUnsynced));
    assert_eq!(a.get_latest(b"k").unwrap(), b.get_latest(b"k").unwrap());
}

/// The flush runs while the writer is between its numbering and its insertion.
#[test]
fn a_flush_that_overtakes_it_does_not_lose_it() {
    let memory = MemFs::new();
    // Without workers, this policy makes the writer sync just there.
    let sync = SyncPolicy::Every { interval: std::time::Duration::MAX, writes: 1 };
    let options = DbOptions { memtable_total_bytes: TOTAL_BYTES, sync, ..DbOptions::default() };
    let (db, _) = open_with(&(Arc::new(memory.clone()) as Arc<dyn Fs>), options, &["a"]);
    let tree = db.tree("a").unwrap();
    let put = |key: &str, bytes: usize| {
        let mut batch = WriteBatch::new();
        batch.put(&tree, key, vec![0; bytes]);
        db.wait(&db.write(batch).unwrap()).unwrap();
    };
    put("large", TOTAL_BYTES + 1);
    let flusher = parking_lot::Mutex::new(Some(db.clone()));
    memory.set_sync_hook(move |_, _| {
        let db = flusher.lock().take();
        db.into_iter().for_each(|db| assert!(db.poll_job().unwrap()));
    });
    put("k", 1);
    assert_eq!(db.stats().trees[0].levels[0].tables, 1);
    assert!(tree.get_latest(b"k").unwrap().is_some());
}
