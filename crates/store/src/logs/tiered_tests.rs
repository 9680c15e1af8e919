use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use meridian_types::{Incarnation, NodeId};
use meridian_vfs::{CrashChoice, MemFs};

use super::hints::{Fulfilment, Hint, HintLimits, HintLog, Hints};
use super::registers::{RegisterError, Registers};
use crate::logs::hints::tests::hint;
use crate::metadata::*;

const PEER: NodeId = NodeId(1);
const TREES: [&str; 5] = [META_TREE, REGISTERS_TREE, "batches", "intents", "hints/1"];

fn simulated(fs: &MemFs, sled: &MemMetadata) -> SledMetadata {
    let memory = HintMemory::new(8 << 20);
    SledMetadata::simulated(Arc::new(fs.clone()), Path::new("/meta"), sled.clone(), memory).unwrap()
}

fn hints(metadata: &SledMetadata) -> Hints {
    Hints::on_sled(metadata, HintLimits::default()).unwrap()
}

fn sized_hint(counter: u64, bytes: usize) -> Hint {
    let mut hint = hint(counter, 10);
    hint.delta.entry.value = Some(vec![7; bytes].into());
    hint
}

/// Removes all hints, page by page; returns their counters.
fn deliver(log: &Hints) -> Vec<u64> {
    let (mut counters, mut after) = (Vec::new(), None);
    loop {
        let page = log.page(PEER, after, 7, usize::MAX).unwrap();
        if page.is_empty() {
            return counters;
        }
        for (id, hint) in page {
            log.remove(PEER, &[id], Fulfilment::Delivered).unwrap();
            counters.push(hint.delta.entry.dot.counter);
            after = Some(id);
        }
    }
}

fn acceptor(metadata: &SledMetadata, fresh: u64) -> Registers {
    Registers::on_sled(metadata, Incarnation(fresh)).unwrap()
}

fn vote_of(registers: &Registers) -> Result<Option<Bytes>, RegisterError> {
    registers.answer_for_chain("chain", |vote| Ok((None, vote)))
}

#[test]
fn acknowledged_state_survives_a_power_cut_that_rolls_sled_back() {
    let (fs, sled) = (MemFs::new(), MemMetadata::new());
    let metadata = simulated(&fs, &sled);
    metadata.put(b"changed", b"old").unwrap();
    metadata.put(b"removed", b"old").unwrap();
    let stale = sled.copy();
    metadata.put(b"changed", b"new").unwrap();
    metadata.remove(b"removed").unwrap();
    acceptor(&metadata, 1).answer_for_chain("chain", |_| Ok((Some(vec![9]), ()))).unwrap();
    let log = hints(&metadata);
    log.append_best_effort(PEER, &hint(1, 10)).unwrap();
    log.append(PEER, &hint(2, 10)).unwrap();
    log.flush().unwrap();

    let metadata = simulated(&fs.crash_clone(CrashChoice::LoseUnsynced), &stale);
    assert_eq!(stale.scan(b"").unwrap(), [("changed".into(), "new".into())]);
    let registers = acceptor(&metadata, 2);
    assert_eq!(registers.life(), Incarnation(1));
    assert_eq!(vote_of(&registers).unwrap(), Some(vec![9].into()));
    assert_eq!(deliver(&hints(&metadata)), [2]);
}

#[test]
fn a_flushed_entry_of_any_tree_survives_a_torn_power_cut() {
    for (seed, name) in (0..20).zip(TREES.iter().cycle()) {
        let fs = MemFs::new();
        let metadata = simulated(&fs, &MemMetadata::new());
        let tree = metadata.tree(name).unwrap();
        tree.insert(b"flushed", b"value").unwrap();
        MetadataTrees::flush(&metadata).unwrap();
        tree.insert(b"unflushed", &[1; 5000]).unwrap();
        let restarted = simulated(&fs.crash_clone(CrashChoice::Torn(seed)), &MemMetadata::new());
        assert_eq!(restarted.tree(name).unwrap().get(b"flushed").unwrap(), Some("value".into()));
    }
}

#[test]
fn sled_does_not_hide_a_lost_durable_tier() {
    let sled = MemMetadata::new();
    let metadata = simulated(&MemFs::new(), &sled);
    metadata.put(b"identity", b"x").unwrap();
    acceptor(&metadata, 1);
    let metadata = simulated(&MemFs::new(), &sled);
    assert_eq!(metadata.get(b"identity").unwrap(), None);
    assert_eq!(acceptor(&metadata, 2).life(), Incarnation(2));
}

#[test]
fn hints_overflow_in_order_and_delivery_frees_their_space() {
    let (fs, sled) = (MemFs::new(), MemMetadata::new());
    let log = hints(&simulated(&fs, &sled));
    for counter in 1..=1000 {
        let bytes = if counter % 10 == 0 { 100_000 } else { 3000 };
        log.append_best_effort(PEER, &sized_hint(counter, bytes)).unwrap();
    }
    log.maintain().unwrap();
    let in_sled = scan_tree(&*sled.tree("hints/1").unwrap(), b"").unwrap();
    let in_sled: usize = in_sled.iter().map(|(_, hint)| hint.len()).sum();
    assert!((1 << 19..1 << 20).contains(&in_sled), "{in_sled}");
    assert!(fs.used() > 10_000_000);

    let fs = fs.fork();
    let log = hints(&simulated(&fs, &sled));
    assert_eq!(deliver(&log), Vec::from_iter(1..=1000));
    log.maintain().unwrap();
    assert!(fs.used() < 1 << 20, "{:?}", fs.files());
    assert_eq!(sled.names().unwrap(), [META_TREE], "sled was recreated");
}

#[test]
fn a_failed_sled_is_replaced_and_its_hints_are_reported_as_dropped() {
    let sled = MemMetadata::new();
    let metadata = simulated(&MemFs::new(), &sled);
    let log = hints(&metadata);
    log.append_best_effort(PEER, &hint(1, 10)).unwrap();
    sled.set_failing(true);
    log.append_best_effort(PEER, &hint(2, 10)).unwrap();
    metadata.put(b"key", b"value").unwrap();
    assert_eq!(metadata.get(b"key").unwrap(), Some("value".into()));
    sled.set_failing(false);
    log.maintain().unwrap();
    assert_eq!(sled.get(b"key").unwrap(), Some("value".into()));
    assert!(log.take_undelivered().contains_key(&PEER));
    assert_eq!(deliver(&log), [2]);
    assert_eq!((log.counters().dropped, log.counters().hint_bytes), (1, 0));
    assert!(log.counts().is_empty());
}

#[test]
fn an_acceptor_on_a_full_disk_never_answers_from_an_unsynced_vote() {
    let fs = MemFs::new();
    let registers = acceptor(&simulated(&fs, &MemMetadata::new()), 1);
    fs.set_quota(Some(fs.used()));
    let refused = registers.answer_for_chain("chain", |_| Ok((Some(vec![9; 200_000]), ())));
    assert!(matches!(refused, Err(RegisterError::Metadata(error)) if error.is_disk_full()));
    assert!(vote_of(&registers).is_err());
    fs.set_quota(None);
    let answered = vote_of(&registers).unwrap();
    let restarted = simulated(&fs.crash_clone(CrashChoice::LoseUnsynced), &MemMetadata::new());
    assert_eq!(vote_of(&acceptor(&restarted, 2)).unwrap(), answered);
}

#[test]
fn a_tree_can_be_created_after_the_disk_filled_at_any_step() {
    for free in (0..400).step_by(10) {
        let fs = MemFs::new();
        let metadata = simulated(&fs, &MemMetadata::new());
        fs.set_quota(Some(fs.used() + free));
        assert!(metadata.tree("batches").err().is_none_or(|error| error.is_disk_full()));
        fs.set_quota(None);
        metadata.tree("batches").unwrap().insert(b"key", b"value").unwrap();
        Metadata::flush(&metadata).unwrap();
        let restarted = simulated(&fs.fork(), &MemMetadata::new());
        assert_eq!(restarted.tree("batches").unwrap().get(b"key").unwrap(), Some("value".into()));
    }
}

/// Overwrites every file directly in `dir` with `len` bytes of garbage.
fn damage(dir: &Path, len: usize) {
    let paths = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    for path in paths.filter(|path| path.is_file()) {
        std::fs::write(path, vec![0xa5; len]).unwrap();
    }
}

#[test]
fn a_damaged_sled_directory_does_not_prevent_a_start() {
    let dir = tempfile::tempdir().unwrap();
    SledMetadata::open(dir.path()).unwrap().put(b"key", b"value").unwrap();
    for len in [0, 5, 4096] {
        damage(&dir.path().join(SLED_DIR), len);
        let metadata = SledMetadata::open(dir.path()).unwrap();
        assert_eq!(metadata.get(b"key").unwrap(), Some("value".into()));
    }
}

fn old_layout() -> (tempfile::TempDir, impl MetadataTrees) {
    let dir = tempfile::tempdir().unwrap();
    let old = sled_db::open(dir.path()).unwrap();
    for name in TREES {
        let tree = old.tree(name).unwrap();
        tree.insert(b"large", &vec![1; 200_000]).unwrap();
        tree.insert(b"small", name.as_bytes()).unwrap();
    }
    old.flush().unwrap();
    (dir, old)
}

/// Closes a database and waits until its background threads have released the file lock.
fn close(dir: &Path, old: impl MetadataTrees) {
    drop(old);
    std::fs::File::open(dir.join("db")).unwrap().lock().unwrap();
}

fn assert_migrated(dir: &Path) {
    let metadata = SledMetadata::open(dir).unwrap();
    for name in TREES {
        let expected = [("large".into(), vec![1; 200_000].into()), ("small".into(), name.into())];
        assert!(scan_tree(&*metadata.tree(name).unwrap(), b"").unwrap() == expected, "{name}");
    }
    assert_eq!(metadata.get(b"small").unwrap(), Some(META_TREE.into()));
    assert!(!dir.join("blobs").exists() && !dir.join("conf").exists());
}

#[test]
fn the_old_layout_migrates_whole_after_interruptions() {
    let (dir, old) = old_layout();
    let dir = dir.path();
    assert!(SledMetadata::open(dir).is_err(), "an older process still uses it");
    close(dir, old);

    // Interrupted while copying; an older process has since removed the copied entry.
    let fs = Arc::new(meridian_vfs::StdFs::new());
    let partial = durable::Durable::open(fs, &dir.join(DURABLE_DIR), 1 << 20).unwrap();
    partial.tree("batches").unwrap().insert(b"stale", b"x").unwrap();
    partial.sync().unwrap();
    drop(partial);
    assert_migrated(dir);

    // Interrupted between the commit and the cleanup.
    std::fs::remove_dir(dir.join("db")).unwrap();
    std::fs::create_dir(dir.join("blobs")).unwrap();
    assert_migrated(dir);
    assert_migrated(dir);
    assert!(sled_db::open(dir).is_err(), "an older binary must not start without its votes");
}

#[test]
fn a_damaged_old_layout_is_set_aside_and_counts_as_lost_metadata() {
    let (dir, old) = old_layout();
    close(dir.path(), old);
    damage(dir.path(), 4096);
    let metadata = SledMetadata::open(dir.path()).unwrap();
    assert_eq!(metadata.scan(b"").unwrap(), []);
    assert_eq!(acceptor(&metadata, 2).life(), Incarnation(2));
    assert!(dir.path().join("damaged/db").is_file());
}
