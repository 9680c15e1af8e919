//! Table settings reach the storage engine, also after a restart.

use meridian_lsm::TreeStats;

use super::*;

const ROWS: usize = 400;

/// Sets a setting of `ks.lww`, restarts the node, and writes 1.6 MB to the table.
fn written_with(setting: Option<(&str, &str)>) -> Node {
    let node = Node::new(1);
    let set = setting.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect();
    let mut catalog = catalog();
    catalog.alter_table_settings(&"ks.lww".parse().unwrap(), &set, &[], Version::default());
    node.store.join_catalog(&catalog).unwrap();
    node.store.close().unwrap();
    let roomy = StoreOptions {
        memtable_bytes: 16 << 20,
        total_memtable_bytes: 64 << 20,
        block_cache_bytes: 16 << 20,
        ..options()
    };
    let node = Node::with(1, (node.fs, node.metadata), roomy, 2);
    for row in 0..ROWS {
        node.put("ks.lww", &row.to_string(), &format!("{row:4000}"), WriteContext::None);
    }
    node.store.flush().unwrap();
    for row in 0..ROWS {
        assert_eq!(values(&node.read("ks.lww", &row.to_string())), [format!("{row:4000}")]);
    }
    node
}

fn tree(node: &Node) -> TreeStats {
    let trees = node.store.stats().engine.trees;
    trees.into_iter().max_by_key(|tree| tree.approximate_entries).unwrap()
}

#[test]
fn each_setting_changes_the_files_of_its_table() {
    let default = written_with(None);
    assert_eq!((tree(&default).flushes, tree(&default).blobs), (1, 0));

    assert!(tree(&written_with(Some(("memtable_size", "1MiB")))).flushes > 1);

    let blocks_read = |node: &Node| node.store.stats().engine.cache.misses;
    let large_blocks = written_with(Some(("block_size", "64KiB")));
    assert!(blocks_read(&large_blocks) * 4 < blocks_read(&default));

    let with_blobs = written_with(Some(("blob_threshold", "2KiB")));
    let blob_bytes = tree(&with_blobs).blob_bytes;
    let tables = with_blobs.store.stats().tables;
    assert!(blob_bytes > 0 && tables.iter().any(|table| table.disk_bytes > blob_bytes));
}
