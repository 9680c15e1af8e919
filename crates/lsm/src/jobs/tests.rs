//! Orders of events between jobs that the public interface cannot force.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use meridian_vfs::MemFs;

use crate::compaction::choice::everything;
use crate::compaction::merge::Merge;
use crate::options::{Compression, DbOptions, TreeConfig};
use crate::{Db, Tree, WriteBatch};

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
