//! SSTables that are dropped by key range.

use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use bytes::Bytes;
use meridian_lsm::{Db, KeyRange, WriteBatch};
use meridian_vfs::{FaultFs, Fs, MemFs, Op};
use proptest::strategy::{Strategy, ValueTree};
use proptest::test_runner::TestRunner;

use crate::common::oracle::{
    State, apply, batch, check, cut_at_every_sync, read_all, trees, write,
};
use crate::common::{open_as, open_small};

fn range(start: &'static str, end: &'static str) -> KeyRange {
    (Bound::Included(start.into()), Bound::Excluded(end.into()))
}

/// Drops a range of the first tree as a caller must. Returns the entries that left with their files.
fn drop_range(db: &Db, range: &KeyRange) -> u64 {
    let (tree, mut rest) = (&trees(db)[0], WriteBatch::new());
    let dropped = db.drop_files(tree, range).unwrap();
    tree.scan(range.clone(), &db.snapshot()).for_each(|it| rest.delete(tree, it.unwrap().0));
    if !rest.is_empty() {
        db.write(rest).unwrap();
    }
    dropped
}

fn sstable_bytes(disk: &MemFs) -> u64 {
    let files = disk.files().into_iter();
    files.filter(|(path, _)| path.extension().is_some_and(|it| it == "sst")).map(|it| it.1).sum()
}

/// A compacted tree with so many keys under each of three prefixes.
fn filled(fs: &Arc<dyn Fs>, keys: u32) -> Db {
    let (db, mut rows) = (open_small(fs).unwrap().0, WriteBatch::new());
    for prefix in ["a", "b", "c"] {
        (0..keys).for_each(|n| rows.put(&trees(&db)[0], format!("{prefix}{n:05}"), n.to_string()));
    }
    db.write(rows).unwrap();
    db.compact("a").unwrap();
    db
}

#[test]
fn only_the_range_changes_and_earlier_snapshots_keep_it() {
    let (mut runner, mut dropped) = (TestRunner::deterministic(), 0);
    for settings in (0..60).step_by(2) {
        let disk: Arc<dyn Fs> = Arc::new(MemFs::new());
        let (db, _) = open_as(&disk, 0, [settings; 2]).unwrap();
        db.set_row_cache_bytes(1 << 20);
        db.cache_rows(&trees(&db)[0], |_| None).unwrap();
        let (mut state, mut earlier) = (State::new(), Vec::new());
        for range in [range("key-", "key-xxxxxx"), range("key-1", "z")] {
            for round in 0..4 {
                let writes = proptest::collection::vec(write(), 30).new_tree(&mut runner);
                let writes = writes.unwrap().current();
                db.write(batch(&trees(&db), &writes)).unwrap();
                apply(&mut state, &writes);
                match round {
                    0 => db.compact("a").unwrap(),
                    1 => db.flush().unwrap(),
                    _ => db.finish_jobs().unwrap(),
                }
            }
            check(&db, &db.snapshot(), &state);
            earlier.push((db.snapshot(), state.clone()));
            dropped += drop_range(&db, &range);
            state.retain(|(tree, key), _| *tree > 0 || !range.contains(&Bytes::from(key.clone())));
            earlier.iter().for_each(|(at, state)| check(&db, at, state));
            check(&db, &db.snapshot(), &state);
        }
        db.compact("a").unwrap();
        earlier.iter().for_each(|(at, state)| check(&db, at, state));
        drop(earlier);
        db.close().unwrap();
        let (db, _) = open_as(&disk, 0, [settings; 2]).unwrap();
        check(&db, &db.snapshot(), &state);
    }
    assert!(dropped > 50, "only {dropped} entries left with their files");
}

#[test]
fn the_reads_do_not_grow_with_the_range_and_its_space_is_freed() {
    let [small, large] = [1_000, 10_000].map(|keys| {
        let memory = MemFs::new();
        let disk = FaultFs::new(Arc::new(memory.clone()));
        let db = filled(&(Arc::new(disk.clone()) as Arc<dyn Fs>), keys);
        let (reads, used, snapshot) = (disk.calls(Op::Read), sstable_bytes(&memory), db.snapshot());
        drop_range(&db, &range("b", "c"));
        let reads = disk.calls(Op::Read) - reads;
        db.finish_jobs().unwrap();
        assert!(sstable_bytes(&memory) >= used, "the snapshot keeps the files");
        drop(snapshot);
        db.finish_jobs().unwrap();
        assert!(sstable_bytes(&memory) < used * 9 / 10, "{} of {used}", sstable_bytes(&memory));
        reads
    });
    assert!(large <= 2 * small, "{small} and {large}");
}

#[test]
fn no_deleted_key_returns_after_a_power_cut_at_any_point() {
    let memory = MemFs::new();
    let db = filled(&(Arc::new(memory.clone()) as Arc<dyn Fs>), 400);
    // This SSTable lies inside the range, and hides a key of one that stays.
    let mut delete = WriteBatch::new();
    delete.delete(&trees(&db)[0], "b00000");
    db.write(delete).unwrap();
    db.flush().unwrap();
    cut_at_every_sync(&memory, |disk, when| {
        let (db, _) = open_small(&(Arc::new(disk) as Arc<dyn Fs>)).unwrap();
        let state = read_all(&db, &db.snapshot()).unwrap();
        assert!(!state.contains_key(&(0, b"b00000".to_vec())), "{when}");
        assert_eq!(state.keys().filter(|(_, key)| key[0] != b'b').count(), 800, "{when}");
    });
    assert!(drop_range(&db, &range("b", "c")) > 0);
    db.finish_jobs().unwrap();
    memory.clear_sync_hook();
}
