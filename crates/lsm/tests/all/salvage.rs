//! Damage costs only the damaged blocks, and a manifest that has lost its end costs nothing.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use meridian_lsm::{
    Compression, Db, DbOptions, Error, OnDamage, Recovery, TreeConfig, WriteBatch, repair,
};
use meridian_vfs::{CrashChoice, FaultFs, Fs, MemFs, read_all};
use parking_lot::Mutex;

use crate::common::oracle::{self, cut_at_every_sync};
use crate::common::{DIR, small, small_options, small_trees};

const KEYS: u16 = 240;
/// A block of 1 KiB holds nine values and the tombstones between them.
const BLOCK_KEYS: usize = 12;

fn open(fs: &(impl Fs + Clone + 'static), trees: Vec<TreeConfig>) -> Result<(Db, Recovery), Error> {
    let options = DbOptions { on_damage: OnDamage::OpenWithoutTables, ..small_options() };
    let options = DbOptions { table_bytes: 1 << 20, wal_segment_bytes: 1 << 20, ..options };
    Db::open(Arc::new(fs.clone()), DIR.as_ref(), options, trees)
}

fn contents(fs: &MemFs) -> BTreeMap<PathBuf, Vec<u8>> {
    let files = fs.list(DIR.as_ref()).unwrap().into_iter().map(|name| Path::new(DIR).join(name));
    files.map(|file| (file.clone(), read_all(fs, &file).unwrap())).collect()
}

fn newest(fs: &MemFs, kind: &str) -> (PathBuf, Vec<u8>) {
    contents(fs).into_iter().rfind(|it| it.0.extension().is_some_and(|end| end == kind)).unwrap()
}

fn with_file(fs: &MemFs, file: &Path, bytes: &[u8]) -> MemFs {
    let copy = fs.crash_clone(CrashChoice::KeepEverything);
    copy.create(file).unwrap().append(bytes).unwrap();
    copy.crash_clone(CrashChoice::KeepEverything)
}

fn value(key: u16) -> Option<Bytes> {
    let hash = blake3::hash(&key.to_be_bytes());
    (!key.is_multiple_of(5)).then(|| [&hash.as_bytes()[..], &[b'x'; 68]].concat().into())
}

/// A suspect table that overwrites or deletes every key of an older one.
fn overwritten(config: TreeConfig) -> (MemFs, PathBuf, Vec<u8>) {
    let fs = MemFs::new();
    let (db, _) = open(&fs, vec![config]).unwrap();
    let tree = db.tree("t").unwrap();
    for value in [|_| Some(Bytes::from("old")), value] {
        let mut batch = WriteBatch::new();
        for key in 0..KEYS {
            match value(key) {
                Some(value) => batch.put(&tree, key.to_be_bytes(), value),
                None => batch.delete(&tree, key.to_be_bytes()),
            }
        }
        db.write(batch).unwrap();
        db.flush().unwrap();
    }
    let (file, bytes) = newest(&fs, "sst");
    db.suspect(&file).unwrap();
    db.close().unwrap();
    (fs, file, bytes)
}

/// Counts the wrong keys after a compaction and a restart. All of them must be reported, and no
/// others but the neighbours of each range.
fn lost_keys(fs: &MemFs) -> usize {
    open(fs, Vec::new()).unwrap().0.compact("t").unwrap();
    let (db, Recovery { lost, lost_tables, .. }) = open(fs, Vec::new()).unwrap();
    let rows = db.tree("t").unwrap().scan((Bound::Unbounded, Bound::Unbounded), &db.snapshot());
    let rows: BTreeMap<Bytes, Bytes> = rows.map(Result::unwrap).collect();
    let (mut wrong, mut reported) = (0, 0);
    for number in 0..KEYS {
        let key = &number.to_be_bytes()[..];
        let is_reported = lost_tables.iter().any(|it| it.smallest <= key && key <= it.largest);
        let is_wrong = rows.get(key) != value(number).as_ref();
        assert!(is_reported || !is_wrong, "key {number} is not in {lost_tables:?}");
        wrong += usize::from(is_wrong);
        reported += usize::from(is_reported);
    }
    assert!(lost.is_empty() && reported <= wrong + 2 * lost_tables.len(), "{lost_tables:?}");
    wrong
}

fn flipped(bytes: &[u8], places: &[usize]) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    places.iter().for_each(|at| bytes[*at] ^= 1 << (at % 8));
    bytes
}

#[test]
fn a_flipped_bit_costs_at_most_its_block() {
    for (compression, partition_bytes) in [(Compression::None, 16 << 10), (Compression::Lz4, 40)] {
        let (fs, file, bytes) =
            overwritten(TreeConfig { partition_bytes, ..small("t", compression) });
        for at in (0..bytes.len()).step_by(bytes.len() / 60) {
            let fs = with_file(&fs, &file, &flipped(&bytes, &[at]));
            assert!(lost_keys(&fs) <= BLOCK_KEYS, "{compression:?}, byte {at}");
            assert!(fs.exists(&file.with_extension("sst.damaged")).unwrap());
        }
    }
}

#[test]
fn a_damaged_header_filter_index_or_footer_costs_nothing() {
    for compression in [Compression::None, Compression::Snappy, Compression::ZstdTrained(3)] {
        let (fs, file, bytes) = overwritten(small("t", compression));
        let footer = bytes.len() - 56;
        let offset = |at: usize| usize::from_le_bytes(*bytes[footer + at..].first_chunk().unwrap());
        let (index, filter, metadata) = (offset(0), offset(12), offset(24));
        for at in [0, filter, index, metadata, footer] {
            assert_eq!(lost_keys(&with_file(&fs, &file, &flipped(&bytes, &[at]))), 0, "{at}");
        }
        assert_eq!(lost_keys(&with_file(&fs, &file, &bytes[..filter])), 0);
        let twice = with_file(&fs, &file, &flipped(&bytes, &[100, footer]));
        assert!((1..=BLOCK_KEYS).contains(&lost_keys(&twice)), "{compression:?}");
    }
}

#[test]
fn a_cut_or_zeroed_table_keeps_its_other_blocks() {
    let (fs, file, bytes) = overwritten(small("t", Compression::None));
    let half = lost_keys(&with_file(&fs, &file, &bytes[..bytes.len() / 2]));
    assert!(half.abs_diff(usize::from(KEYS) / 2) <= BLOCK_KEYS, "{half}");
    for sector in 0..bytes.len().div_ceil(512) {
        let mut bytes = bytes.clone();
        bytes.chunks_mut(512).nth(sector).unwrap().fill(0);
        assert!(lost_keys(&with_file(&fs, &file, &bytes)) <= 2 * BLOCK_KEYS, "sector {sector}");
    }
}

#[test]
fn a_bad_sector_costs_only_the_blocks_of_its_page() {
    for has_manifest in [true, false] {
        let (fs, file, _) = overwritten(small("t", Compression::None));
        let fs = fs.crash_clone(CrashChoice::KeepEverything);
        let disk = FaultFs::new(Arc::new(fs.clone()));
        disk.make_unreadable(&file, 5000);
        if !has_manifest {
            fs.remove(&Path::new(DIR).join("MANIFEST")).unwrap();
            repair(Arc::new(disk.clone()), DIR.as_ref(), &[], true).unwrap();
        }
        open(&disk, Vec::new()).unwrap();
        assert!((1..=6 * BLOCK_KEYS).contains(&lost_keys(&fs)));
    }
}

#[test]
fn a_power_cut_during_a_salvage_loses_nothing_more() {
    let (fs, file, bytes) = overwritten(small("t", Compression::Lz4));
    let fs = with_file(&fs, &file, &flipped(&bytes, &[2000]));
    let cuts = Arc::new(Mutex::new(Vec::new()));
    let taken = cuts.clone();
    cut_at_every_sync(&fs, move |disk, what| taken.lock().push((disk, what)));
    open(&fs, Vec::new()).unwrap();
    fs.clear_sync_hook();
    let lost = lost_keys(&fs);
    assert!((1..=BLOCK_KEYS).contains(&lost) && cuts.lock().len() > 10);
    cuts.lock().iter().for_each(|(cut, what)| assert_eq!(lost_keys(cut), lost, "{what}"));
}

#[test]
fn a_repair_keeps_intact_blocks_and_the_next_open_reports_the_others() {
    let (fs, file, bytes) = overwritten(small("t", Compression::Lz4));
    for has_manifest in [true, false] {
        let fs = with_file(&fs, &file, &flipped(&bytes, &[2000]));
        if !has_manifest {
            fs.remove(&Path::new(DIR).join("MANIFEST")).unwrap();
        }
        repair(Arc::new(fs.clone()), DIR.as_ref(), &[], true).unwrap();
        assert!((1..=BLOCK_KEYS).contains(&lost_keys(&fs)));
    }
}

#[test]
fn a_manifest_without_its_end_loses_no_data() {
    for (ingests, closes) in [(false, true), (true, true), (false, false), (true, false)] {
        let fs = MemFs::new();
        let (db, _) = open(&fs, small_trees()).unwrap();
        let mut state = oracle::write_history(&db);
        oracle::make_and_drop_another(&db);
        ["a", "a", "b"].iter().for_each(|tree| db.compact(tree).unwrap());
        if ingests {
            oracle::ingest(&db, &mut state, 1, &[(1, 2), (3, 4)]);
        }
        if closes {
            db.close().unwrap();
        }
        let file = Path::new(DIR).join("MANIFEST");
        let bytes = read_all(&fs, &file).unwrap();
        let records = (0..bytes.len()).filter(|at| bytes[*at..].starts_with(b"\xa7me\x1e"));
        for (cut, zeros) in records.flat_map(|at| [(at, 0), (at + 9, bytes.len() - at - 9)]) {
            let fs = with_file(&fs, &file, &[&bytes[..cut], &vec![0; zeros]].concat());
            let before = contents(&fs);
            let (db, recovery) = open(&fs, small_trees()).unwrap_or_else(|refusal| {
                assert!(refusal.to_string().contains("MANIFEST"), "{refusal}");
                assert!(contents(&fs) == before, "cut at {cut}: files were changed");
                repair(Arc::new(fs.clone()), DIR.as_ref(), &[], true).unwrap();
                open(&fs, small_trees()).unwrap()
            });
            assert!(oracle::read_all(&db, &db.snapshot()).unwrap() == state, "cut at {cut}");
            assert!(recovery.lost_tables.is_empty() && (recovery.lost.is_empty() || !closes));
        }
    }
}

#[test]
fn a_wal_that_ends_before_flushed_writes_is_damaged() {
    let fs = MemFs::new();
    let config = |name| TreeConfig { memtable_bytes: 64 << 10, ..TreeConfig::new(name) };
    let (db, _) = open(&fs, vec![config("idle"), config("busy")]).unwrap();
    for (tree, len) in [("idle", 1), ("busy", 100 << 10), ("busy", 1)] {
        let mut batch = WriteBatch::new();
        batch.put(&db.tree(tree).unwrap(), "key", vec![1; len]);
        db.write(batch).unwrap();
    }
    db.finish_jobs().unwrap();
    let (file, bytes) = newest(&fs, "log");
    let (db, recovery) = open(&with_file(&fs, &file, &bytes[..32]), Vec::new()).unwrap();
    assert_eq!(recovery.lost.len(), 1);
    assert!(db.tree("busy").unwrap().get_latest(b"key").unwrap().is_some());
}
