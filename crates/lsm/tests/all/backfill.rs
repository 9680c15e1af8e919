//! Keys that are ingested beneath concurrent writes.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use meridian_lsm::{Backfilled, Db, DbOptions, Error, Looked, Tree, WriteBatch};
use meridian_vfs::{CrashChoice, Fs, MemFs};
use parking_lot::Mutex;
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;

use crate::common::oracle::{State, Write, apply, batch, key, read_all, trees, write};
use crate::common::{open_as, open_small, open_with};

const VALUE: &[u8] = &[7; 60];

fn disk(memory: &MemFs) -> Arc<dyn Fs> {
    Arc::new(memory.clone())
}

fn written<K: AsRef<[u8]>>(db: &Db, tree: &Tree, keys: &[K]) -> Result<Backfilled, Error> {
    let mut file = db.backfill(tree, &db.snapshot());
    keys.iter().try_for_each(|key| file.add(key.as_ref(), VALUE))?;
    Ok(file.finish()?.unwrap())
}

fn run(db: &Db, state: &mut State, steps: &[(Write, u8)]) {
    for (write, then) in steps {
        db.write(batch(&trees(db), std::slice::from_ref(write))).unwrap();
        apply(state, std::slice::from_ref(write));
        match then {
            0..3 => db.flush().unwrap(),
            3..5 => db.finish_jobs().unwrap(),
            _ => {}
        }
    }
    assert_eq!(read_all(db, &db.snapshot()).unwrap(), *state);
    for key in (0..24).map(key) {
        let found = trees(db)[0].get_latest(&key).unwrap();
        assert_eq!(found.as_deref(), state.get(&(0, key)).map(Vec::as_slice));
    }
}

#[test]
fn written_keys_keep_their_values_under_every_strategy() {
    let steps = || proptest::collection::vec((write(), 0..10u8), 0..20);
    let (mut runner, mut outcomes) = (TestRunner::deterministic(), [0; 2]);
    for settings in 0..60 {
        let [before, during, after] =
            [(); 3].map(|()| steps().new_tree(&mut runner).unwrap().current());
        let (db, _) = open_as(&disk(&MemFs::new()), 0, [settings; 2]).unwrap();
        let (tree, mut state) = (&trees(&db)[0], State::new());
        db.set_row_cache_bytes(1 << 20);
        db.cache_rows(tree, |_| None).unwrap();
        run(&db, &mut state, &before);
        let mut keys = Vec::from_iter((0..24).map(key));
        for (Write::Put(_, k, _) | Write::Merge(_, k, _) | Write::Delete(_, k), _) in &before {
            keys.retain(|it| *it != key(*k));
        }
        keys.sort();
        let mut file = written(&db, tree, &keys).unwrap();
        run(&db, &mut state, &during);
        assert!(
            file.entries()
                .map(Result::unwrap)
                .eq(keys.iter().map(|it| (it.clone().into(), VALUE.into())))
        );
        let is_installed = file.install().unwrap();
        outcomes[usize::from(is_installed)] += 1;
        for key in keys.into_iter().filter(|_| is_installed) {
            state.entry((0, key)).or_insert(VALUE.to_vec());
        }
        drop(file);
        run(&db, &mut state, &after);
        db.compact("a").unwrap();
        run(&db, &mut state, &[]);
    }
    assert!(outcomes.iter().all(|count| *count >= 10), "{outcomes:?}");
}

#[test]
fn deleted_keys_are_filled_again_and_again_under_every_strategy() {
    let steps = |most| proptest::collection::vec((write(), 0..10u8), 0..most);
    let (mut runner, mut installed) = (TestRunner::deterministic(), 0);
    for settings in 0..24 {
        let memory = MemFs::new();
        let (db, _) = open_as(&disk(&memory), 0, [settings; 2]).unwrap();
        let (tree, mut state) = (&trees(&db)[0], State::new());
        db.set_row_cache_bytes(1 << 20);
        db.cache_rows(tree, |_| None).unwrap();
        for round in 0..6 {
            let [before, during] =
                [20usize, 5].map(|most| steps(most).new_tree(&mut runner).unwrap().current());
            run(&db, &mut state, &before);
            let numbers = round..round + 12;
            let deletes = numbers.clone().map(|n| (Write::Delete(0, n), n));
            run(&db, &mut state, &Vec::from_iter(deletes));
            let deleted_at = db.snapshot().seqno();
            assert!(!db.backfill(tree, &db.snapshot()).hide_tombstones(deleted_at).unwrap());
            run(&db, &mut state, &[(Write::Delete(1, 0), 9)]);
            let mut file = db.backfill(tree, &db.snapshot());
            assert!(file.hide_tombstones(deleted_at).unwrap());
            let keys = BTreeSet::from_iter(numbers.map(key));
            keys.iter().for_each(|key| file.add(key, &[round; 60]).unwrap());
            run(&db, &mut state, &during);
            let is_installed = file.finish().unwrap().unwrap().install().unwrap();
            assert!(is_installed || !during.is_empty(), "it had no room");
            installed += usize::from(is_installed);
            for key in keys.into_iter().filter(|_| is_installed) {
                state.entry((0, key)).or_insert(vec![round; 60]);
            }
            run(&db, &mut state, &[]);
        }
        db.sync().unwrap();
        let crashed = disk(&memory.crash_clone(CrashChoice::LoseUnsynced));
        let (db, _) = open_as(&crashed, 0, [settings; 2]).unwrap();
        run(&db, &mut state, &[]);
        db.compact("a").unwrap();
        run(&db, &mut state, &[]);
    }
    assert!(installed >= 90, "{installed} of 144");
}

#[test]
fn a_range_that_was_cached_as_empty_shows_ingested_keys() {
    let (db, _) = open_small(&disk(&MemFs::new())).unwrap();
    let (tree, mut head) = (&trees(&db)[0], WriteBatch::new());
    db.set_row_cache_bytes(1 << 20);
    db.cache_rows(tree, |_| Some(1)).unwrap();
    head.put(tree, "a", "head");
    db.write(head).unwrap();
    tree.get_latest(b"a").unwrap();
    let group = || (Bound::Excluded(Bytes::from("a")), Bound::Excluded(Bytes::from("b")));
    assert_eq!(tree.scan_cached(group(), &db.snapshot()).count(), 0);
    assert!(tree.is_known_empty(b"a", None));
    assert!(written(&db, tree, &["a\x01"]).unwrap().install().unwrap());
    assert_eq!(tree.scan_cached(group(), &db.snapshot()).count(), 1);
}

#[test]
fn a_full_disk_or_a_power_cut_leaves_all_keys_or_none() {
    let memory = MemFs::new();
    let (db, _) = open_small(&disk(&memory)).unwrap();
    let count = |db: &Db| read_all(db, &db.snapshot()).unwrap().len();
    let cuts = Arc::new(Mutex::new(Vec::new()));
    let taken = cuts.clone();
    memory.set_sync_hook(move |fs, at| {
        taken.lock().push(fs.crash_clone(CrashChoice::Torn(at.number)))
    });
    for room in (0..).step_by(100) {
        memory.set_quota(Some(memory.used() + room));
        let result = written(&db, &trees(&db)[0], &["a", "b"]).and_then(|mut it| it.install());
        let Err(error) = result else { break };
        assert!(error.to_string().contains("/db/"), "{error}");
        db.finish_jobs().unwrap();
        assert_eq!(count(&db), 0);
    }
    memory.clear_sync_hook();
    let reopened = |fs: &MemFs| {
        fs.set_quota(None);
        count(&open_small(&disk(fs)).unwrap().0)
    };
    assert!(cuts.lock().iter().all(|fs| matches!(reopened(fs), 0 | 2)));
    assert_eq!(reopened(&memory.crash_clone(CrashChoice::LoseUnsynced)), 2);
}

#[test]
fn an_empty_partition_is_filled_without_a_compaction() {
    let (db, _) = open_with(&disk(&MemFs::new()), DbOptions::default(), &[]);
    let plain = meridian_lsm::Compression::None;
    let tree = db
        .create_tree(meridian_lsm::TreeConfig { compression: plain, ..crate::common::config("t") })
        .unwrap();
    tree.set_partition_bits(8);
    let mut rows = WriteBatch::new();
    rows.put(&tree, "a000", vec![0; 4 << 20]);
    ["a001", "c000", "e000"].iter().for_each(|key| rows.put(&tree, key, VALUE));
    db.write(rows).unwrap();
    db.compact("t").unwrap();
    // The second gap follows too little data to end an SSTable.
    for key in ["b000", "d000"] {
        assert!(written(&db, &tree, &[key]).unwrap().install().unwrap());
    }
    db.finish_jobs().unwrap();
    let levels = Vec::from_iter(db.stats().trees[0].levels.iter().map(|level| level.tables));
    assert_eq!(levels[5..], [1, 3]);
}

#[test]
fn backfills_above_older_data_are_installed_together_and_not_merged() {
    let (db, _) = open_with(&disk(&MemFs::new()), DbOptions::default(), &[]);
    let compaction = meridian_lsm::Compaction::Leveled { l0_files: 2, l1_bytes: 1_000, factor: 10 };
    let tree = db
        .create_tree(meridian_lsm::TreeConfig { compaction, ..crate::common::config("t") })
        .unwrap();
    let file = |prefixes: &str| {
        let keys = prefixes.chars().flat_map(|it| (100..300).map(move |n| format!("{it}{n}")));
        written(&db, &tree, &Vec::from_iter(keys)).unwrap()
    };
    assert!(file("acef").install().unwrap());
    let (mut b, mut d) = (file("b"), file("d"));
    assert!(Backfilled::install_all(&mut [&mut d, &mut b]).is_err());
    assert_eq!(Backfilled::install_all(&mut [&mut b, &mut d]).unwrap(), [true, true]);
    db.finish_jobs().unwrap();
    let levels = Vec::from_iter(db.stats().trees[0].levels.iter().map(|level| level.tables));
    assert_eq!(levels[5..], [2, 1]);
    assert_eq!(tree.scan((Bound::Unbounded, Bound::Unbounded), &db.snapshot()).count(), 1_200);
}

/// A database whose first tree uses the row cache.
fn open_cached() -> (Db, Tree) {
    let (db, _) = open_small(&disk(&MemFs::new())).unwrap();
    let tree = trees(&db).remove(0);
    db.set_row_cache_bytes(1 << 20);
    db.cache_rows(&tree, |_| Some(1)).unwrap();
    (db, tree)
}

#[test]
fn an_older_snapshot_neither_hides_backfilled_keys_nor_sees_them() {
    let (db, tree) = open_cached();
    let older = db.snapshot();
    db.write(batch(&trees(&db), &[Write::Delete(1, 0)])).unwrap();
    assert!(written(&db, &tree, &["a", "a\x01", "b"]).unwrap().install().unwrap());
    let group = || (Bound::Excluded(Bytes::from("a")), Bound::Excluded(Bytes::from("b")));
    assert_eq!(tree.get(b"a", &older).unwrap(), None);
    assert_eq!(tree.scan_cached(group(), &older).count(), 0);
    assert_eq!(tree.get_latest(b"a").unwrap().unwrap(), VALUE);
    assert_eq!(tree.scan_cached(group(), &db.snapshot()).count(), 1);
    assert_eq!(tree.get_latest(b"b").unwrap().unwrap(), VALUE);
    assert_eq!(tree.get(b"b", &older).unwrap(), None);
}

#[test]
fn a_key_that_is_deleted_meanwhile_stays_deleted() {
    let removals: [fn(&Db, &Tree); 3] = [
        |db, _| db.flush().unwrap(),
        |db, _| db.compact("a").unwrap(),
        |db, tree| {
            db.flush().unwrap();
            db.drop_files(tree, &(Bound::Unbounded, Bound::Unbounded)).unwrap();
        },
    ];
    // The operand 0 clears the value.
    for delete in [Write::Delete(0, 0), Write::Merge(0, 0, 0)] {
        for remove_tombstone in removals {
            let (db, tree) = open_cached();
            let mut file = written(&db, &tree, &[key(0)]).unwrap();
            db.write(batch(&trees(&db), std::slice::from_ref(&delete))).unwrap();
            remove_tombstone(&db, &tree);
            assert!(!file.install().unwrap());
            assert_eq!(tree.get_latest(&key(0)).unwrap(), None);
        }
    }
}

#[test]
fn keys_that_are_backfilled_before_the_first_write_are_listed() {
    let (db, tree) = open_cached();
    assert!(written(&db, &tree, &["a"]).unwrap().install().unwrap());
    let list = || tree.changed((Bound::Unbounded, Bound::Unbounded), 0, &db.snapshot());
    assert_eq!(list().look(&mut 10).unwrap(), Looked::Changed("a".into()));
    db.write(batch(&trees(&db), &[Write::Put(0, 0, vec![0; 5_000])])).unwrap();
    db.compact("a").unwrap();
    assert_eq!(list().look(&mut 10).unwrap(), Looked::Changed("a".into()));
}
