//! Orders of events and broken invariants that the public interface cannot force.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use meridian_vfs::{CrashChoice, MemFs};

use crate::compaction::choice::everything;
use crate::compaction::merge::Merge;
use crate::compaction::outputs::Outputs;
use crate::key::{ValueKind, pack};
use crate::options::{Compression, DbOptions, TreeConfig};
use crate::{Db, Error, Tree, Workers, WriteBatch};

fn open(memory: &MemFs) -> (Db, Tree) {
    let options = DbOptions { table_bytes: 1 << 10, ..DbOptions::default() };
    let config =
        TreeConfig { block_bytes: 1 << 10, compression: Compression::None, ..TreeConfig::new("t") };
    let (db, _) =
        Db::open(Arc::new(memory.clone()), Path::new("/db"), options, vec![config]).unwrap();
    let (tree, mut batch) = (db.tree("t").unwrap(), WriteBatch::new());
    (0..=u8::MAX).for_each(|key| batch.put(&tree, [key], [key; 100]));
    db.write(batch).unwrap();
    (db, tree)
}

/// Workers see a merge for a moment after its owner has finished it.
#[test]
fn no_part_of_a_failed_merge_is_left_to_take() {
    let memory = MemFs::new();
    let (db, tree) = open(&memory);
    db.flush().unwrap();
    let version = tree.view().version.clone();
    let inputs = Vec::from_iter(version.tables().cloned());
    let choice = everything(&db.core.levels_view(&tree, &[])).unwrap();
    let merge = Merge::new(&db.core, &tree, version, &choice, &inputs);
    assert!(merge.is_parted());
    memory.set_quota(Some(0));
    assert!(merge.finish(&db.core).unwrap_err().is_for_want_of_room());
    assert_eq!(merge.take(), None);
}

/// A job chooses a tree before it gets the commit lock. Nothing would flush what it seals then, and
/// writers would wait for that flush for ever.
#[test]
fn a_tree_that_was_dropped_after_a_job_chose_it_is_not_sealed() {
    let (db, tree) = open(&MemFs::new());
    db.drop_tree("t").unwrap();
    let queue = db.core.log.queue().unwrap();
    db.core.seal(&tree, queue.last());
    drop(queue);
    db.finish_jobs().unwrap();
    assert_eq!(db.core.sealed.load(Ordering::Acquire), 0);
}

fn put(db: &Db, tree: &Tree) -> Result<(), Error> {
    let mut batch = WriteBatch::new();
    batch.put(tree, "later", "");
    db.wait(&db.write(batch)?)
}

/// `act` must fail the assertion with this message. That stops writes, and loses none.
fn assert_stops(message: &str, act: impl FnOnce(&Db, &Tree)) {
    let memory = MemFs::new();
    let (db, tree) = open(&memory);
    let _panicked = catch_unwind(AssertUnwindSafe(|| act(&db, &tree)));
    let refused = put(&db, &tree).unwrap_err();
    assert!(matches!(refused, Error::Poisoned { .. }), "{refused}");
    assert!(refused.to_string().contains(message), "{refused}");
    assert!(db.flush().is_err() && db.finish_jobs().is_err());
    let disk = Arc::new(memory.crash_clone(CrashChoice::KeepEverything));
    let (db, _) = Db::open(disk, Path::new("/db"), DbOptions::default(), Vec::new()).unwrap();
    assert_eq!(db.tree("t").unwrap().get_latest(&[7]).unwrap().unwrap(), [7; 100][..]);
}

#[test]
fn a_write_into_a_sealed_memtable_stops_the_database() {
    assert_stops("a write has a sealed target", |db, tree| {
        tree.view().active.seal(db.visible_seqno());
        put(db, tree).unwrap();
    });
}

#[test]
fn a_flush_that_passes_its_seal_stops_the_database() {
    const MESSAGE: &str = "the memtable of writes 1 to 255 has writes 1 to 256";
    assert_stops(MESSAGE, |db, tree| {
        db.core.seal(tree, db.visible_seqno() - 1);
        db.poll_job().unwrap();
    });
    assert_stops(MESSAGE, |db, tree| {
        db.core.seal(tree, db.visible_seqno() - 1);
        let _workers = Workers::start(db, 2).unwrap();
        while db.poisoned().is_none() {
            std::thread::yield_now();
        }
    });
}

#[test]
fn a_wrong_count_of_sealed_memtables_stops_the_database() {
    assert_stops("the count of sealed memtables is wrong", |db, _| {
        db.core.sealed.fetch_add(1, Ordering::AcqRel);
        db.flush().unwrap();
    });
}

#[test]
fn the_removal_of_unflushed_writes_from_the_wal_stops_the_database() {
    assert_stops("but 1 is unflushed", |db, tree| {
        db.core.log.rotate().unwrap();
        let other = db.create_tree(TreeConfig::new("other")).unwrap();
        other.view().active.note_batch(1, db.core.log.segment());
        db.core.seal(tree, db.visible_seqno());
        db.poll_job().unwrap();
    });
}

#[test]
fn an_sstable_takes_entries_only_in_order() {
    let (db, tree) = open(&MemFs::new());
    let (config, version) = (tree.config(), tree.view().version.clone());
    let origin = db.core.origin(&tree);
    let mut outputs = Outputs::new(&db.core, &config, Compression::None, origin, &version);
    let mut add = |key: &[u8], seqno| outputs.add(key, pack(seqno, ValueKind::Put), &[0; 2_000]);
    add(b"b", 5).unwrap();
    assert!(add(b"a", 4).is_err() && add(b"b", 6).is_err());
    add(b"b", 4).unwrap();
    add(b"c", 9).unwrap();
}
