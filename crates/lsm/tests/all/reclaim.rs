//! The space of deleted data returns without a manual flush or compaction.

use std::ops::Bound::Unbounded;
use std::path::Path;
use std::sync::Arc;

use meridian_lsm::{Blobs, Compaction, Compression, Db, DbOptions, Tiers, TreeConfig, WriteBatch};
use meridian_vfs::{Fs, MemFs};

use crate::common::DIR;

const KEYS: u32 = 4_000;
const VALUE: usize = 4_000;
const FULL: u64 = KEYS as u64 * VALUE as u64;

struct Filled {
    fs: Arc<MemFs>,
    db: Db,
    now_ms: u64,
    /// The highest disk usage after any job.
    peak: u64,
}

fn config() -> TreeConfig {
    TreeConfig { compression: Compression::None, ..TreeConfig::new("data") }
}

impl Filled {
    /// All data is in the WAL, together with a write to another tree.
    fn new(config: TreeConfig) -> Self {
        let (fs, trees) = (Arc::new(MemFs::new()), vec![config, TreeConfig::new("idle")]);
        let options = DbOptions { table_bytes: 256 << 10, ..DbOptions::default() };
        let (db, _) = Db::open(fs.clone(), Path::new(DIR), options, trees).unwrap();
        let filled = Self { fs, db, now_ms: 0, peak: 0 };
        filled.write("idle", 0..1, Some(1));
        filled.write("data", 0..KEYS, Some(VALUE));
        filled
    }

    fn compacted() -> Self {
        let filled = Self::new(config());
        filled.db.compact("data").unwrap();
        filled
    }

    /// Puts values of a size, or deletes.
    fn write(&self, tree: &str, keys: impl Iterator<Item = u32>, size: Option<usize>) {
        let (tree, mut batch) = (self.db.tree(tree).unwrap(), WriteBatch::new());
        keys.map(u32::to_be_bytes).for_each(|key| match size {
            Some(size) => batch.put(&tree, key, vec![7; size]),
            None => batch.delete(&tree, key),
        });
        self.db.write(batch).unwrap();
        self.db.sync().unwrap();
    }

    fn used(&self) -> u64 {
        let files = self.fs.list(Path::new(DIR)).unwrap();
        let open = |file| self.fs.open(&Path::new(DIR).join(file)).unwrap();
        files.iter().map(|file| open(file).len().unwrap()).sum()
    }

    /// Lets a minute pass, and returns the number of jobs that ran.
    fn idle(&mut self) -> usize {
        let mut jobs = 0;
        for _ in 0..60 {
            self.now_ms += 1_000;
            self.db.set_time(self.now_ms);
            while self.db.poll_job().unwrap() {
                (jobs, self.peak) = (jobs + 1, self.peak.max(self.used()));
            }
        }
        jobs
    }

    #[track_caller]
    fn assert_shrinks_to(&mut self, percent: u64, keys: impl Iterator<Item = u32>) {
        self.idle();
        assert!(self.used() < FULL * percent / 100, "{} bytes are left", self.used());
        assert_eq!(self.idle(), 0, "the work ends");
        let rows = self.db.tree("data").unwrap().scan((Unbounded, Unbounded), &self.db.snapshot());
        let found = rows.map(|row| u32::from_be_bytes(row.unwrap().0[..].try_into().unwrap()));
        assert!(found.eq(keys));
    }
}

#[test]
fn deleted_data_leaves_the_wal_the_tables_and_the_blob_files() {
    let tiers = Tiers::default();
    let strategies = [
        Compaction::default(),
        Compaction::SizeTiered(tiers),
        Compaction::TimeWindow { window_ms: 1_000, tiers },
        Compaction::Hybrid { tiers, run_bytes: 1 << 20, factor: 10 },
    ];
    let blobs = Some(Blobs { threshold: 100, ..Blobs::default() });
    let configs = strategies.map(|compaction| TreeConfig { compaction, ..config() });
    for config in configs.into_iter().chain([TreeConfig { blobs, ..config() }]) {
        for is_flushed in [false, true] {
            let mut filled = Filled::new(config.clone());
            if is_flushed {
                filled.db.flush().unwrap();
            }
            filled.write("data", (0..KEYS).filter(|key| key % 10 != 0), None);
            filled.assert_shrinks_to(15, (0..KEYS).step_by(10));
        }
    }
}

#[test]
fn a_dropped_tree_leaves_the_wal() {
    let mut filled = Filled::new(config());
    assert_eq!(filled.idle(), 0, "nothing is deleted yet");
    filled.db.drop_tree("data").unwrap();
    filled.db.create_tree(config()).unwrap();
    filled.assert_shrinks_to(5, 0..0);
}

#[test]
fn scattered_ranges_are_reclaimed_in_steps_that_need_little_space() {
    let (mut filled, has_moved) = (Filled::compacted(), |key: &u32| key % 30 < 20);
    filled.write("data", (0..KEYS).filter(has_moved), None);
    filled.assert_shrinks_to(40, (0..KEYS).filter(|key| !has_moved(key)));
    assert!(filled.peak < FULL * 115 / 100, "{} bytes at the peak", filled.peak);
}

#[test]
fn the_size_of_the_deleted_values_counts_and_not_their_number() {
    let (mut filled, small) = (Filled::compacted(), KEYS..KEYS * 6);
    filled.write("data", small.clone(), Some(1));
    filled.db.compact("data").unwrap();
    filled.write("data", small.chain([0]), None);
    filled.write("data", (1..KEYS).step_by(1_000), None);
    filled.db.flush().unwrap();
    assert_eq!(filled.idle(), 0, "most keys are deleted, but few bytes");

    let mut filled = Filled::compacted();
    filled.write("data", KEYS..KEYS + 4, Some(1 << 20));
    filled.db.compact("data").unwrap();
    filled.write("data", KEYS..KEYS + 4, None);
    filled.assert_shrinks_to(105, 0..KEYS);
}

#[test]
fn a_snapshot_postpones_the_work() {
    let mut filled = Filled::compacted();
    let snapshot = filled.db.snapshot();
    filled.write("data", 1..KEYS, None);
    filled.db.compact("data").unwrap();
    assert_eq!(filled.idle(), 0);
    drop(snapshot);
    filled.assert_shrinks_to(10, 0..1);
}
