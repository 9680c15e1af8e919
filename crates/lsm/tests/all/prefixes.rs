//! Prefix filters save the reads of absent prefixes, and change no result.

use std::collections::BTreeMap;
use std::ops::{Bound, RangeBounds};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use meridian_lsm::{
    Compaction, Db, DbOptions, KeyRange, Looked, PrefixRule, Tree, TreeConfig, WriteBatch,
};
use meridian_vfs::{FaultFs, MemFs, Op, StdFs};
use proptest::prelude::*;

use crate::common::{DIR, config, settings, small_options, strategies};
use crate::formats::copy_of;

const RULE: PrefixRule = PrefixRule::new(1, [0, 1]);
const ASKED: u32 = 500;

/// Spreads consecutive numbers over the key space, as tokens do.
fn prefix(number: u32) -> Vec<u8> {
    [format!("{:08x}", number.wrapping_mul(0x9e37_79b9)).as_bytes(), &[0, 1]].concat()
}

fn range_of(prefix: &[u8]) -> KeyRange {
    let end = [&prefix[..prefix.len() - 1], &[2]].concat();
    (Bound::Excluded(Bytes::copy_from_slice(prefix)), Bound::Excluded(end.into()))
}

/// A tree on a disk that counts reads, without a block cache.
struct Counted {
    disk: FaultFs,
    db: Db,
    tree: Tree,
}

impl Counted {
    fn open(disk: FaultFs, compaction: Compaction) -> Self {
        let options = DbOptions { block_cache_bytes: 0, ..DbOptions::default() };
        let config = TreeConfig { block_bytes: 1 << 10, compaction, ..config("a") };
        let (db, _) =
            Db::open(Arc::new(disk.clone()), Path::new(DIR), options, vec![config]).unwrap();
        Self { disk, tree: db.tree("a").unwrap(), db }
    }

    /// Writes three SSTables.
    fn fill(&self, prefixes: u32) {
        for part in 0..3 {
            let mut batch = WriteBatch::new();
            for number in (part..prefixes).step_by(3) {
                batch.put(&self.tree, [&prefix(number)[..], b"row"].concat(), [7; 20]);
            }
            self.db.write(batch).unwrap();
            self.db.flush().unwrap();
        }
    }

    /// The disk reads of every kind of lookup for [`ASKED`] absent prefixes.
    fn reads_of_absent(&self) -> u64 {
        let (before, at) = (self.disk.calls(Op::Read), self.db.snapshot());
        for prefix in (0..ASKED).map(|number| prefix(1_000_000 + number)) {
            assert_eq!(self.tree.get(&prefix, &at).unwrap(), None);
            assert_eq!(self.tree.scan(range_of(&prefix), &at).count(), 0);
            assert_eq!(self.tree.scan_rev(range_of(&prefix), &at).count(), 0);
            let changed = self.tree.changed(range_of(&prefix), 0, &at).look(&mut 1);
            assert_eq!(changed.unwrap(), Looked::End);
        }
        self.disk.calls(Op::Read) - before
    }

    fn assert_has(&self, prefixes: u32) {
        let at = self.db.snapshot();
        for number in 0..prefixes {
            assert_eq!(self.tree.scan(range_of(&prefix(number)), &at).count(), 1, "{number}");
        }
    }
}

fn new_disk() -> FaultFs {
    FaultFs::new(Arc::new(MemFs::new()))
}

#[test]
fn an_absent_prefix_is_not_read_at_any_size() {
    for prefixes in [600, 6_000] {
        let counted = Counted::open(new_disk(), Compaction::default());
        counted.db.filter_prefixes(&counted.tree, RULE).unwrap();
        counted.fill(prefixes);
        let reads = counted.reads_of_absent();
        assert!(reads <= u64::from(ASKED / 5), "{reads} reads among {prefixes} prefixes");
    }
}

#[test]
fn older_sstables_get_the_filter_in_the_background_across_a_restart() {
    for compaction in strategies().into_iter().chain([Compaction::default()]) {
        let old = Counted::open(new_disk(), compaction);
        old.fill(300);
        while old.db.poll_job().unwrap() {}
        old.db.filter_prefixes(&old.tree, RULE).unwrap();
        old.assert_has(300);
        assert!(old.reads_of_absent() >= u64::from(ASKED));
        assert!(old.db.poll_job().unwrap());
        old.assert_has(300);
        let Counted { disk, db, tree } = old;
        db.close().unwrap();
        drop(tree);

        // The rewritten SSTable tells the rule.
        let new = Counted::open(disk, compaction);
        while new.db.poll_job().unwrap() {}
        new.assert_has(300);
        let reads = new.reads_of_absent();
        assert!(reads <= u64::from(ASKED / 5), "{reads} reads with {compaction:?}");
    }
}

/// `MERIDIAN_PREFIX_FIXTURE` names a directory in which to write such a database instead.
#[test]
fn the_filters_of_a_stored_database_stay_valid() {
    if let Some(dir) = std::env::var_os("MERIDIAN_PREFIX_FIXTURE") {
        let config = TreeConfig { block_bytes: 1 << 10, ..config("a") };
        let disk = FaultFs::new(Arc::new(StdFs::new()));
        let (db, _) =
            Db::open(Arc::new(disk.clone()), dir.as_ref(), DbOptions::default(), vec![config])
                .unwrap();
        let new = Counted { disk, tree: db.tree("a").unwrap(), db };
        new.db.filter_prefixes(&new.tree, RULE).unwrap();
        new.fill(90);
        return new.db.close().unwrap();
    }
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/prefix-filters");
    let stored = Counted::open(FaultFs::new(copy_of(&dir)), Compaction::default());
    stored.assert_has(90);
    assert!(stored.reads_of_absent() <= u64::from(ASKED / 5));
}

#[derive(Clone, Debug)]
enum Step {
    Write(Vec<(Vec<u8>, bool)>),
    Flush,
    Poll,
    Rule(u8),
}

/// Few different bytes, so that keys share prefixes and hold the terminator anywhere.
fn key() -> impl Strategy<Value = Vec<u8>> {
    let bytes = |most| proptest::collection::vec(0..3u8, 0..most);
    (bytes(3), 1..3u8, bytes(3)).prop_map(|(a, end, b)| [&[1], &a[..], &[0, end], &b[..]].concat())
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => proptest::collection::vec((key(), any::<bool>()), 1..12).prop_map(Step::Write),
        3 => Just(Step::Flush),
        2 => Just(Step::Poll),
        1 => (0..3u8).prop_map(Step::Rule),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn filters_change_no_result(
        steps in proptest::collection::vec(step(), 1..24),
        ends in proptest::collection::vec((key(), key()), 20),
        which in 0..540usize,
    ) {
        let config = TreeConfig { bottom_compression: None, ..settings("a", which) };
        let (db, _) =
            Db::open(Arc::new(MemFs::new()), Path::new(DIR), small_options(), vec![config]).unwrap();
        let (tree, mut model) = (db.tree("a").unwrap(), BTreeMap::new());
        db.filter_prefixes(&tree, RULE).unwrap();
        for (number, step) in (0u8..).zip(steps) {
            match step {
                Step::Write(writes) => {
                    let mut batch = WriteBatch::new();
                    for (key, is_put) in writes {
                        // A few of these fill a block.
                        let (key, value) = (Bytes::from(key), Bytes::from(vec![number; 300]));
                        if is_put {
                            batch.put(&tree, &key, &value);
                            model.insert(key, value);
                        } else {
                            batch.delete(&tree, &key);
                            model.remove(&key);
                        }
                    }
                    db.write(batch).unwrap();
                }
                Step::Flush => db.flush().unwrap(),
                Step::Poll => _ = db.poll_job().unwrap(),
                Step::Rule(skip) => db.filter_prefixes(&tree, PrefixRule::new(skip, [0, 1])).unwrap(),
            }
        }
        let at = db.snapshot();
        let mut ranges: Vec<KeyRange> = Vec::new();
        for (key, value) in &model {
            prop_assert_eq!(tree.get(key, &at).unwrap(), Some(value.clone()));
            let heads = (2..=key.len()).map(|len| &key[..len]).filter(|it| it.ends_with(&[0, 1]));
            ranges.extend(heads.map(range_of));
            ranges.push((Bound::Included(key.clone()), Bound::Included(key.clone())));
        }
        for (low, high) in ends {
            ranges.push((Bound::Included(low.clone().into()), Bound::Included(high.clone().into())));
            ranges.push((Bound::Excluded(low.into()), Bound::Excluded(high.into())));
        }
        for range in ranges {
            let inside = model.clone().into_iter().filter(|(key, _)| range.contains(key));
            let mut expected: Vec<_> = inside.collect();
            let found: Vec<_> = tree.scan(range.clone(), &at).map(Result::unwrap).collect();
            prop_assert_eq!(&found, &expected, "{:?}", range);
            expected.reverse();
            let found: Vec<_> = tree.scan_rev(range.clone(), &at).map(Result::unwrap).collect();
            prop_assert_eq!(&found, &expected, "{:?}", range);
        }
    }
}
