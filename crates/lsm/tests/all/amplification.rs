//! How often leveled compaction rewrites what was flushed.

use std::path::Path;
use std::sync::Arc;

use meridian_lsm::{Compaction, Compression, Db, DbOptions, TreeConfig, WriteBatch};
use meridian_vfs::MemFs;

use crate::common::DIR;

/// Two million small keys on a node with a budget of 256 MiB, at a fiftieth of the size.
#[test]
fn a_tree_of_a_few_batches_is_not_rewritten_for_each_of_them() {
    const FLUSHES: u32 = 28;
    const KEYS: u32 = 200;
    let compaction = Compaction::Leveled { l0_files: 4, l1_bytes: 200 << 10, factor: 10 };
    let config = TreeConfig { compaction, compression: Compression::None, ..TreeConfig::new("t") };
    let options = DbOptions { table_bytes: 1_300 << 10, ..DbOptions::default() };
    let (db, _) = Db::open(Arc::new(MemFs::new()), Path::new(DIR), options, vec![config]).unwrap();
    let tree = db.tree("t").unwrap();
    for flush in 0..FLUSHES {
        let mut batch = WriteBatch::new();
        for key in flush * KEYS..(flush + 1) * KEYS {
            batch.put(&tree, key.wrapping_mul(0x9e37_79b9).to_be_bytes(), [7; 1_000]);
        }
        db.write(batch).unwrap();
        db.flush().unwrap();
        while db.poll_job().unwrap() {}
    }
    let stats = db.stats().trees.remove(0);
    let percent = stats.compaction_written_bytes * 100 / stats.flushed_bytes;
    assert!(percent <= 300, "compactions wrote {percent} % of what was flushed");
}
