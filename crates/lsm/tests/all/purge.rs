//! Time-window compaction drops and purges what has been deleted, and disk use levels off.

use std::collections::BTreeMap;
use std::ops::Bound::Unbounded;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use meridian_lsm::{
    Blobs, Compaction, Compression, Db, DbOptions, Snapshot, Tiers, TreeConfig, TreeStats,
    WriteBatch,
};
use meridian_vfs::{CrashChoice, FaultFs, MemFs, Op};
use proptest::prelude::*;

use crate::common::{DIR, config};

/// Longer than the interval of the engine's surveys.
const WINDOW_MS: u64 = 6_000;
const VALUE: usize = 4_000;
/// The keys of a window, which make a little more than 1 MiB.
const KEYS: u32 = 300;

type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

#[derive(Clone, Copy, Debug)]
enum Write {
    Put(usize),
    Merge,
    Delete,
}

struct Windows {
    disk: Arc<MemFs>,
    fs: Arc<FaultFs>,
    db: Db,
    now_ms: u64,
    expected: Rows,
}

fn windowed() -> TreeConfig {
    let compaction = Compaction::TimeWindow { window_ms: WINDOW_MS, tiers: Tiers::default() };
    TreeConfig { compaction, compression: Compression::None, ..config("data") }
}

fn window(number: u32) -> Range<u32> {
    number * KEYS..(number + 1) * KEYS
}

fn rows(db: &Db, at: &Snapshot) -> Rows {
    let rows = db.tree("data").unwrap().scan((Unbounded, Unbounded), at).map(Result::unwrap);
    rows.map(|(key, value)| (key.to_vec(), value.to_vec())).collect()
}

impl Windows {
    fn new(config: TreeConfig) -> Self {
        let disk = Arc::new(MemFs::new());
        let fs = Arc::new(FaultFs::new(disk.clone()));
        let options =
            DbOptions { table_bytes: 1 << 20, block_cache_bytes: 0, ..DbOptions::default() };
        let (db, _) = Db::open(fs.clone(), Path::new(DIR), options, vec![config]).unwrap();
        Self { disk, fs, db, now_ms: 0, expected: Rows::new() }
    }

    fn filled(windows: u32) -> Self {
        let mut this = Self::new(windowed());
        for number in 0..windows {
            this.write(window(number), Write::Put(VALUE));
            this.end_window();
        }
        this
    }

    /// The keys are scattered as tokens are, so every SSTable overlaps every other.
    fn write(&mut self, keys: impl IntoIterator<Item = u32>, write: Write) {
        let (tree, mut batch) = (self.db.tree("data").unwrap(), WriteBatch::new());
        for key in keys.into_iter().map(|key| key.wrapping_mul(0x9e37_79b9).to_be_bytes()) {
            match write {
                Write::Put(size) => {
                    let value = vec![self.now_ms.to_le_bytes()[1]; size];
                    batch.put(&tree, key, &value);
                    self.expected.insert(key.to_vec(), value);
                }
                Write::Merge => {
                    batch.merge(&tree, key, b"renewal");
                    self.expected.entry(key.to_vec()).or_default().extend(b"renewal,");
                }
                Write::Delete => {
                    batch.delete(&tree, key);
                    self.expected.remove(&key[..]);
                }
            }
        }
        if !batch.is_empty() {
            self.db.write(batch).unwrap();
        }
    }

    fn end_window(&mut self) {
        self.db.flush().unwrap();
        self.wait(1);
    }

    fn wait(&mut self, windows: usize) {
        for _ in 0..windows {
            self.now_ms += WINDOW_MS;
            self.db.set_time(self.now_ms);
            while self.db.poll_job().unwrap() {}
        }
    }

    /// The SSTables, oldest first.
    fn files(&self) -> Vec<PathBuf> {
        let files = self.disk.files().into_iter().map(|(path, _)| path);
        let mut files =
            Vec::from_iter(files.filter(|it| it.extension().is_some_and(|it| it == "sst")));
        files.sort();
        files
    }

    fn stats(&self) -> TreeStats {
        self.db.stats().trees.remove(0)
    }

    #[track_caller]
    fn assert_rows(&self) {
        assert!(rows(&self.db, &self.db.snapshot()) == self.expected);
    }
}

#[test]
fn a_window_is_dropped_whole_once_its_last_key_is_deleted() {
    let mut tree = Windows::filled(6);
    let files = tree.files();
    tree.write(window(0).step_by(2), Write::Delete);
    tree.end_window();
    tree.wait(2);
    assert!(tree.files().starts_with(&files), "half a window is not worth a rewrite");

    tree.write(window(0).skip(1).step_by(2), Write::Delete);
    tree.wait(4);
    assert_eq!(tree.files(), files[1..], "the tombstones have left too");
    assert_eq!((tree.stats().drops, tree.stats().compaction_written_bytes), (3, 0));
    tree.assert_rows();

    let reads = tree.fs.calls(Op::Read);
    tree.wait(10);
    assert_eq!(tree.fs.calls(Op::Read), reads, "an idle tree is not read");
}

#[test]
fn dropping_a_window_costs_the_same_beside_ten_times_the_data() {
    let [small, large] = [60, 600].map(|keys| {
        let mut tree = Windows::filled(1);
        for other in 1..5 {
            tree.write(other * 1_000..other * 1_000 + keys, Write::Put(VALUE));
            tree.end_window();
        }
        let reads = tree.fs.calls(Op::Read);
        tree.write(window(0), Write::Delete);
        tree.end_window();
        tree.wait(2);
        assert_eq!(tree.files().len(), 4);
        tree.fs.calls(Op::Read) - reads
    });
    assert!(large <= 2 * small, "{small} and {large} reads");
}

#[test]
fn a_start_reads_only_a_sample_of_the_sstables_with_tombstones() {
    let [small, large] = [1_000, 10_000].map(|keys| {
        let config = TreeConfig { compaction: Compaction::default(), ..windowed() };
        let mut tree = Windows::new(config);
        tree.write([0], Write::Put(1));
        tree.db.flush().unwrap();
        tree.write(1..keys, Write::Put(VALUE));
        tree.write([0], Write::Delete);
        // The database has not been told the time yet, so this SSTable precedes its start.
        tree.db.flush().unwrap();
        let reads = tree.fs.calls(Op::Read);
        tree.wait(2);
        tree.fs.calls(Op::Read) - reads
    });
    assert!(small > 0 && large <= 2 * small, "{small} and {large} reads");
}

#[test]
fn a_key_that_the_estimate_missed_stays_and_so_does_one_beneath_an_operand() {
    let mut tree = Windows::filled(3);
    tree.write([0], Write::Merge);
    tree.write(window(0).skip(2).chain(window(1)), Write::Delete);
    tree.end_window();
    tree.wait(3);
    tree.assert_rows();
    assert!(tree.disk.used() < u64::from(KEYS + 30) * VALUE as u64, "{}", tree.disk.used());
}

#[test]
fn a_snapshot_keeps_the_window_that_it_sees() {
    let mut tree = Windows::filled(2);
    let (files, snapshot, before) = (tree.files(), tree.db.snapshot(), tree.expected.clone());
    tree.write(window(0), Write::Delete);
    tree.wait(3);
    assert!(rows(&tree.db, &snapshot) == before);
    drop(snapshot);
    tree.wait(3);
    assert_eq!(tree.files(), files[1..]);
}

#[test]
fn a_tombstone_stays_while_an_older_window_has_its_key() {
    let mut tree = Windows::filled(2);
    tree.write([0], Write::Delete);
    tree.write(window(2), Write::Put(VALUE));
    tree.end_window();
    tree.write(window(2), Write::Delete);
    tree.wait(4);
    assert_eq!(tree.files().len(), 3, "two windows and the tombstone");
    tree.assert_rows();
}

/// Calls `write` once in each window. Returns the highest disk use of
/// each third of the steps.
fn peaks(tree: &mut Windows, steps: u32, write: impl Fn(&mut Windows, u32)) -> [u64; 3] {
    let mut peaks = [0; 3];
    for step in 0..steps {
        write(tree, step);
        tree.end_window();
        let peak = &mut peaks[(step * 3 / steps) as usize];
        *peak = tree.disk.used().max(*peak);
    }
    tree.assert_rows();
    peaks
}

#[test]
fn disk_use_levels_off_under_every_strategy() {
    const TTL: u32 = 10;
    let (tiers, keys) =
        (Tiers { small_bytes: 0, ..Tiers::default() }, |step| step * 60..(step + 1) * 60);
    for compaction in [
        Compaction::default(),
        Compaction::SizeTiered(tiers),
        Compaction::Hybrid { tiers, run_bytes: 4 << 20, factor: 10 },
        windowed().compaction,
    ] {
        let mut tree = Windows::new(TreeConfig { compaction, ..windowed() });
        let peaks = peaks(&mut tree, 9 * TTL, |tree, step| {
            tree.write(keys(step), Write::Put(VALUE));
            tree.write(step.checked_sub(TTL).map_or(0..0, keys), Write::Delete);
        });
        let live = u64::from(60 * TTL) * VALUE as u64;
        assert!(peaks.iter().all(|peak| *peak < 2 * live), "{compaction:?}: {peaks:?} for {live}");
        if compaction == windowed().compaction {
            assert_eq!(tree.stats().compaction_written_bytes, 0);
        }
    }
}

#[test]
fn windows_do_not_pile_up_beneath_overwrites_or_lasting_rows() {
    let mut tree = Windows::new(windowed());
    let peaks = peaks(&mut tree, 30, |tree, _| tree.write(0..60, Write::Put(VALUE)));
    assert!(peaks.iter().all(|peak| *peak < 2 * 60 * VALUE as u64), "{peaks:?}");

    for step in 0..50 {
        tree.write([100 + step], Write::Put(10));
        tree.write([0], Write::Merge);
        tree.end_window();
    }
    assert_eq!(tree.files().len(), 32);
    tree.assert_rows();
}

#[derive(Clone, Debug)]
enum Step {
    Write(Range<u32>, Write),
    EndWindow,
    Compact,
    Snapshot,
    Release,
}

fn step() -> impl Strategy<Value = Step> {
    let write =
        prop_oneof![(1..600usize).prop_map(Write::Put), Just(Write::Merge), Just(Write::Delete)];
    prop_oneof![
        10 => (0..20u32, 1..20u32, write).prop_map(|(at, n, it)| Step::Write(at..at + n, it)),
        8 => Just(Step::EndWindow),
        1 => Just(Step::Compact),
        1 => Just(Step::Snapshot),
        2 => Just(Step::Release),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]
    #[test]
    fn no_reader_and_no_power_cut_reveals_a_purge(
        steps in proptest::collection::vec(step(), 20..60),
        has_blobs: bool,
    ) {
        let blobs = has_blobs.then(|| Blobs { threshold: 300, ..Blobs::default() });
        let config = TreeConfig { blobs, block_bytes: 1 << 10, partition_bytes: 40, ..windowed() };
        let (mut tree, mut snapshots) = (Windows::new(config.clone()), Vec::new());
        for step in steps {
            match step {
                Step::Write(keys, write) => tree.write(keys, write),
                Step::Compact => tree.db.compact("data").unwrap(),
                Step::Snapshot => snapshots.push((tree.db.snapshot(), tree.expected.clone())),
                Step::Release => snapshots.clear(),
                Step::EndWindow => {
                    tree.end_window();
                    let disk = Arc::new(tree.disk.crash_clone(CrashChoice::Torn(tree.now_ms)));
                    let trees = vec![config.clone()];
                    let (db, _) = Db::open(disk, Path::new(DIR), DbOptions::default(), trees).unwrap();
                    prop_assert!(rows(&db, &db.snapshot()) == tree.expected);
                }
            }
            tree.assert_rows();
            prop_assert!(snapshots.iter().all(|(at, seen)| rows(&tree.db, at) == *seen));
        }
    }
}
