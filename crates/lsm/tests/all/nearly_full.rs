//! A disk that has room for a manifest edit, but not for the `TREES` file that follows it.

use std::io::ErrorKind;
use std::ops::Bound::Unbounded;
use std::path::Path;
use std::sync::Arc;

use meridian_lsm::{Db, DbOptions, Tree, WriteBatch};
use meridian_vfs::{CrashChoice, Fault, FaultFs, FaultRule, Fs, MemFs, Op, read_all};

use crate::common::{DIR, config, open_with};

struct Fixture {
    memory: MemFs,
    faults: FaultFs,
    db: Db,
    tree: Tree,
}

impl Fixture {
    /// A tree with one SSTable, on a disk that refuses `TREES` from now on.
    fn new() -> Self {
        let memory = MemFs::new();
        let faults = FaultFs::new(Arc::new(memory.clone()));
        let disk: Arc<dyn Fs> = Arc::new(faults.clone());
        let (db, _) = open_with(&disk, DbOptions::default(), &["a", "b"]);
        let (tree, mut batch) = (db.tree("a").unwrap(), WriteBatch::new());
        batch.put(&tree, "k", "v");
        db.write(batch).unwrap();
        db.flush().unwrap();
        let fault = Fault::Error(ErrorKind::StorageFull);
        let path = "TREES".to_owned();
        faults.inject(FaultRule { op: Op::Append, path, nth: 1, sticky: true, fault });
        Self { memory, faults, db, tree }
    }

    fn delete(&self, tree: &Tree) {
        let mut batch = WriteBatch::new();
        batch.delete(tree, "k");
        self.db.write(batch).unwrap();
    }

    fn count(&self, extension: &str) -> usize {
        let files = self.memory.files();
        files.iter().filter(|(path, _)| path.extension().is_some_and(|it| it == extension)).count()
    }

    fn reopen(&self) -> Db {
        let disk: Arc<dyn Fs> = Arc::new(self.memory.crash_clone(CrashChoice::LoseUnsynced));
        open_with(&disk, DbOptions::default(), &[]).0
    }

    /// The SSTable goes while the disk is still full, and `TREES` follows once there is room.
    fn check_freed(&self) {
        self.db.finish_jobs().unwrap();
        assert_eq!(self.count("sst"), 0);
        let noted = || read_all(&self.memory, &Path::new(DIR).join("TREES")).unwrap();
        let stale = noted();
        self.faults.heal();
        self.db.flush().unwrap();
        assert_ne!(noted(), stale);
        self.reopen().verify().unwrap();
    }
}

#[test]
fn dropped_files_are_removed() {
    let it = Fixture::new();
    let dropped = it.db.drop_files(&it.tree, &(Unbounded, Unbounded));
    it.check_freed();
    assert_eq!(dropped.unwrap(), 1);
}

#[test]
fn the_inputs_of_a_compaction_without_outputs_are_removed() {
    let it = Fixture::new();
    it.delete(&it.tree);
    let compacted = it.db.compact("a");
    it.check_freed();
    compacted.unwrap();
}

#[test]
fn a_drop_that_took_effect_succeeds() {
    let it = Fixture::new();
    it.db.drop_tree("a").unwrap();
    it.check_freed();
}

#[test]
fn a_flush_without_outputs_frees_the_wal() {
    let it = Fixture::new();
    it.delete(&it.db.tree("b").unwrap());
    let flushed = it.db.flush();
    it.db.finish_jobs().unwrap();
    assert_eq!(it.count("log"), 1);
    flushed.unwrap();
}

#[test]
fn a_tree_is_created_once() {
    let it = Fixture::new();
    assert!(it.db.create_tree(config("new")).unwrap_err().is_for_want_of_room());
    it.faults.heal();
    it.db.create_tree(config("new")).unwrap();
    it.db.drop_tree("new").unwrap();
    assert_eq!(it.reopen().trees(), ["a", "b"]);
}
