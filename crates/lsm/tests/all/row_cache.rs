//! The row cache changes no result, stays within its size and survives a scan.

use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use meridian_base::random::SplitMix64;
use meridian_lsm::{
    CompactionFilter, Db, FilterDecision, FilterPass, KeyRange, Snapshot, Tree, TreeConfig,
    WriteBatch,
};
use meridian_vfs::{Fs, MemFs};

use crate::common::{config, open};

/// The bytes that follow a head, which is one byte long.
const CLASSES: [u8; 5] = [0, 1, 5, 31, 200];

fn cached(bytes: u64) -> (Db, Tree) {
    let fs: Arc<dyn Fs> = Arc::new(MemFs::new());
    let (db, _) = open(&fs, &["t"]);
    let tree = db.tree("t").unwrap();
    db.set_row_cache_bytes(bytes);
    db.cache_rows(&tree, |key| (!key.is_empty()).then_some(1)).unwrap();
    (db, tree)
}

fn write(db: &Db, fill: impl FnOnce(&mut WriteBatch)) {
    let mut batch = WriteBatch::new();
    fill(&mut batch);
    db.write(batch).unwrap();
}

/// A head, or a key of its group.
fn key_of(head: u8, random: &mut SplitMix64) -> Vec<u8> {
    [head, CLASSES[random.index(CLASSES.len())], 7][..=random.index(3)].to_vec()
}

fn range_of(head: u8, random: &mut SplitMix64) -> KeyRange {
    let start = Bytes::from(key_of(head, random));
    let ends = [key_of(head, random), vec![head + 1], vec![head + 1], vec![head + 2]];
    let end = Bytes::from(ends[random.index(ends.len())].clone()).max(start.clone());
    let start = if random.below(2) == 0 { Bound::Included(start) } else { Bound::Excluded(start) };
    (start, Bound::Excluded(end))
}

fn assert_exact(tree: &Tree, at: &Snapshot, head: u8, random: &mut SplitMix64) {
    let (key, range, plain) = (key_of(head, random), range_of(head, random), at.clone().uncached());
    assert_eq!(tree.get(&key, at).ok(), tree.get(&key, &plain).ok(), "{key:?}");
    let scanned: Vec<_> = tree.scan(range.clone(), at).map(Result::ok).collect();
    let cached: Vec<_> = tree.scan_cached(range.clone(), at).map(Result::ok).collect();
    assert_eq!(cached, scanned, "{range:?}");
}

fn write_something(db: &Db, tree: &Tree, head: u8, random: &mut SplitMix64) {
    write(db, |batch| {
        for _ in 0..=random.below(2) {
            let key = key_of(head, random);
            match random.below(12) {
                0 => batch.put(tree, key, vec![b'x'; random.index(6_000)]),
                1 => batch.put(tree, key, random.next_u64().to_string()),
                2 | 3 => batch.merge(tree, key, random.below(100).to_string()),
                4 => batch.merge(tree, key, "clear"),
                _ => batch.delete(tree, key),
            }
        }
    });
}

#[test]
fn random_histories_read_the_same_with_and_without_the_cache() {
    for seed in 0..12 {
        let capacity = if seed % 2 == 0 { 64 << 10 } else { 8 << 20 };
        let ((db, tree), mut random) = (cached(capacity), SplitMix64::new(seed));
        let mut old = db.snapshot();
        for _ in 0..1_500 {
            let head = random.next_u64().to_le_bytes()[0] % 4;
            match random.below(200) {
                0 => db.flush().unwrap(),
                1 => db.compact("t").unwrap(),
                2..12 => old = db.snapshot(),
                12..50 => write_something(&db, &tree, head, &mut random),
                50..90 => assert_exact(&tree, &old, head, &mut random),
                _ => assert_exact(&tree, &db.snapshot(), head, &mut random),
            }
        }
        let stats = db.row_cache_stats();
        assert!(stats.hits > 100 && stats.bytes <= capacity, "seed {seed}: {stats:?}");
    }
}

#[test]
fn concurrent_writers_of_one_group_leave_the_cache_exact() {
    let ((db, tree), done) = (cached(1 << 20), AtomicBool::new(false));
    std::thread::scope(|scope| {
        for seed in 0..3 {
            let (db, tree, done) = (&db, &tree, &done);
            scope.spawn(move || {
                let mut random = SplitMix64::new(seed);
                for _ in 0..1_000 {
                    write_something(db, tree, 0, &mut random);
                    tree.get_latest(&key_of(0, &mut random)).unwrap();
                }
                done.store(true, Ordering::Relaxed);
            });
        }
        let mut random = SplitMix64::new(9);
        while !done.load(Ordering::Relaxed) {
            assert_exact(&tree, &db.snapshot(), 0, &mut random);
        }
    });
    let mut random = SplitMix64::new(10);
    (0..200).for_each(|_| assert_exact(&tree, &db.snapshot(), 0, &mut random));
}

#[test]
fn hot_keys_survive_a_pass_over_many_others_and_growth_stays_bounded() {
    let (db, tree) = cached(1 << 20);
    let read = |keys: std::ops::Range<u32>| {
        keys.for_each(|key| drop(tree.get_latest(&key.to_be_bytes()).unwrap()));
    };
    (0..3).for_each(|_| read(0..500));
    read(1_000..30_000);
    let before = db.row_cache_stats();
    read(0..500);
    assert_eq!(db.row_cache_stats().misses, before.misses);

    (0..5_000u32).for_each(|key| write(&db, |it| it.put(&tree, key.to_be_bytes(), [0; 1_000])));
    assert!(db.row_cache_stats().bytes <= 1 << 20, "{:?}", db.row_cache_stats());
}

struct RemoveAll;

impl CompactionFilter for RemoveAll {
    fn begin(&self, _now_ms: u64) -> Box<dyn FilterPass + '_> {
        Box::new(Self)
    }
}

impl FilterPass for RemoveAll {
    fn decide(&mut self, _key: &[u8], _value: &[u8], _bottom: bool) -> FilterDecision {
        FilterDecision::Remove
    }
}

#[test]
fn changes_that_are_not_writes_show_too() {
    let (db, tree) = cached(1 << 20);
    assert_eq!(tree.get_latest(b"k").unwrap(), None);
    db.ingest(&tree, [("k", "ingested")]).unwrap();
    assert_eq!(tree.get_latest(b"k").unwrap().unwrap(), "ingested");

    let (db, tree) = cached(1 << 20);
    write(&db, |batch| batch.put(&tree, "k", "filtered"));
    assert!(tree.get_latest(b"k").unwrap().is_some());
    let filtered = TreeConfig { compaction_filter: Some(Arc::new(RemoveAll)), ..config("t") };
    db.create_tree(filtered).unwrap();
    db.compact("t").unwrap();
    assert_eq!(tree.get_latest(b"k").unwrap(), None);
}

#[test]
fn an_uncached_scan_leaves_the_block_cache_alone() {
    let (db, tree) = cached(0);
    for key in 0..500_u32 {
        write(&db, |batch| batch.put(&tree, key.to_be_bytes(), [7; 100]));
    }
    db.flush().unwrap();
    let cached_after = |at: Snapshot| {
        assert_eq!(tree.scan((Bound::Unbounded, Bound::Unbounded), &at).count(), 500);
        db.stats().cache.bytes
    };
    assert!(10 * cached_after(db.snapshot().uncached()) < cached_after(db.snapshot()));
}
