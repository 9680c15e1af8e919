//! The interleavings of readers and writers that the cache's rules exist for.

use std::sync::Arc;

use meridian_vfs::MemFs;

use super::*;
use crate::{DbOptions, TreeConfig, WriteBatch};

fn cached_tree() -> (Db, Tree) {
    let (fs, trees) = (Arc::new(MemFs::new()), vec![TreeConfig::new("t")]);
    let (db, _) = Db::open(fs, "/db".as_ref(), DbOptions::default(), trees).unwrap();
    let tree = db.tree("t").unwrap();
    db.set_row_cache_bytes(1 << 20);
    db.cache_rows(&tree, |_| Some(1)).unwrap();
    (db, tree)
}

fn put(db: &Db, tree: &Tree, key: &[u8]) {
    let mut batch = WriteBatch::new();
    batch.put(tree, key, "new");
    db.write(batch).unwrap();
}

#[test]
fn a_read_that_a_write_overtakes_is_not_cached() {
    let (db, tree) = cached_tree();
    let slow_read = || {
        put(&db, &tree, b"k");
        Ok(None)
    };
    tree.row_cache().unwrap().get_or_read(b"k", db.visible_seqno(), slow_read).unwrap();
    assert_eq!(tree.get_latest(b"k").unwrap().unwrap(), "new");
}

#[test]
fn an_empty_scan_that_a_write_overtakes_is_not_cached() {
    use std::ops::Bound::Excluded;
    let (db, tree) = cached_tree();
    let group = || (Excluded("k".into()), Excluded("l".into()));
    tree.get_latest(b"k").unwrap();
    let before = db.snapshot();
    let slow_scan = tree.scan_cached(group(), &before);
    put(&db, &tree, b"k1");
    assert_eq!(slow_scan.count(), 0);
    assert_eq!(tree.scan_cached(group(), &db.snapshot()).count(), 1);
}

#[test]
fn writes_that_arrive_out_of_order_remove_the_entry() {
    let (_db, tree) = cached_tree();
    let cache = tree.row_cache().unwrap();
    tree.get_latest(b"k").unwrap();
    let op = |value| Op { kind: ValueKind::Put, tree: tree.id(), key: b"k", value };
    cache.write(&op(b"second"), 2);
    cache.write(&op(b"first"), 1);
    let read = cache.get_or_read(b"k", 2, || Ok(Some("stored".into())));
    assert_eq!(read.unwrap().unwrap(), "stored");
}

#[test]
fn scaled_caches_evict_the_excess_and_fill_again() {
    let (db, tree) = cached_tree();
    let fill = || (0..10_000_u32).for_each(|key| _ = tree.get_latest(&key.to_be_bytes()).unwrap());
    let percent = || db.row_cache_stats().bytes * 100 / (1 << 20);
    fill();
    db.scale_caches(25);
    assert!((20..=25).contains(&percent()), "{}", percent());
    db.scale_caches(100);
    fill();
    assert!((90..=100).contains(&percent()), "{}", percent());
}
