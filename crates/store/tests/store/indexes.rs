//! Secondary indexes: their order and format, builds, cleanup and lost files.

use std::num::NonZeroU64;
use std::ops::Bound::{Excluded, Included, Unbounded};

use meridian_base::random::SplitMix64;
use meridian_crdt::Renewal;
use meridian_lsm::{Db, DbOptions};
use meridian_store::{IndexMerge, IndexRange, IndexScan, IndexTerm};
use meridian_types::{OnMergeFault, TableEdit, TableMerge};
use meridian_vfs::{CrashChoice, Fs};

use super::*;

const LWW: &str = "ks.lww";

/// Creates or drops the table's only index.
pub(super) fn define(node: &Node, table: &str, field: Option<&str>) {
    let (mut catalog, name) = (Catalog::clone(&node.store.catalog()), "index.i".to_owned());
    let set = field.iter().map(|field| (name.clone(), (*field).to_owned())).collect();
    catalog.alter_table_settings(&table.parse().unwrap(), &set, &[name], Version::default());
    node.store.join_catalog(&catalog).unwrap();
}

fn everything() -> IndexRange {
    IndexRange::new("f", &Unbounded, &Unbounded).unwrap()
}

/// The keys in the index on `f`, if it is built.
pub(super) fn listed(node: &Node, name: &str) -> Option<Vec<String>> {
    live(node, name, None)
}

fn live(node: &Node, name: &str, now: Option<Millis>) -> Option<Vec<String>> {
    let wanted = IndexScan::new(everything().entries(), usize::MAX, now);
    let page = node.store.index_page(table(name), "f", &wanted, None);
    let key = |entry| String::from_utf8(IndexRange::key_of(&entry).unwrap().into()).unwrap();
    Some(page.unwrap()?.entries.into_iter().map(key).collect())
}

fn set(node: &Node, key: impl ToString, json: impl std::fmt::Display) {
    node.put(LWW, &key.to_string(), &format!(r#"{{"f":{json}}}"#), WriteContext::None);
}

fn step(node: &Node) -> bool {
    node.store.maintain_index(table(LWW), "f").unwrap()
}

fn indexed() -> Node {
    let node = Node::new(1);
    define(&node, LWW, Some("f"));
    node
}

fn numbers(count: usize) -> Option<Vec<String>> {
    Some((0..count).map(|n| n.to_string()).collect())
}

/// Closes the store, and returns everything in its index trees.
fn stored(node: Node) -> Vec<(Bytes, Bytes)> {
    node.store.close().unwrap();
    let (db, _) =
        Db::open(Arc::new(node.fs), Path::new(DIR), DbOptions::default(), vec![]).unwrap();
    let trees = db.trees().into_iter().filter(|name| name.starts_with("index1-"));
    let scan = |name: String| db.tree(&name).unwrap().scan((Unbounded, Unbounded), &db.snapshot());
    trees.flat_map(scan).map(Result::unwrap).collect()
}

#[test]
fn entries_sort_as_their_values() {
    let ascending = r#"false true -1e400 -10 -1.5 -1 -0.01 0 1e-9 0.5 1 1.05 2 10
        9007199254740992 9007199254740993 1e400 "" "1" "a" "a\u0000" "a\"" "ab" "é""#;
    let (node, ascending) = (indexed(), Vec::from_iter(ascending.split_whitespace()));
    ascending.iter().for_each(|json| set(&node, json, json));
    assert_eq!(listed(&node, LWW).unwrap(), ascending);
    for (one, other) in
        [("42", "4.20E+1"), ("0", "-0.0"), ("0.05", "5e-2"), (r#""é""#, r#""\u00e9""#)]
    {
        assert_eq!(IndexTerm::parse(one).unwrap(), IndexTerm::parse(other).unwrap());
    }
}

#[test]
fn a_range_tells_long_strings_apart() {
    let json = |end| format!("\"{}{end}\"", "x".repeat(2_000));
    let term = |end| IndexTerm::parse_bound(&json(end)).unwrap();
    for (lower, upper, expected) in [
        (Excluded(term(1)), Excluded(term(3)), [false, true, false]),
        (Included(term(2)), Unbounded, [false, true, true]),
    ] {
        let range = IndexRange::new("a.b", &lower, &upper).unwrap();
        let is_found = |end| {
            let value = format!(r#" {{"b":1,"a":{{"b":{}}}}}"#, json(end));
            let entry = range.matching_entry(b"key", value.as_bytes());
            entry.is_some_and(|entry| range.entries().contains(&entry))
        };
        assert_eq!([1, 2, 3].map(is_found), expected);
    }
}

#[test]
fn format_1_is_unchanged() {
    let node = indexed();
    let values = ["true", "-1.5", "0", "420", r#""ann""#, "null", "[1]", "{}", "broken", "1} }"];
    ('a'..).zip(values).for_each(|(key, json)| set(&node, format!("{key}\0"), json));
    step(&node);
    let fixture: [(&[u8], &[u8]); 6] = [
        (b"\0", b"\x01\0\0\0\0\0\0\0\x02"),
        (b"\x01\x01\0\x01a\0", b""),
        (b"\x02\x01\x7f\xff\xff\xfe\xce\xca\xff\0\x01b\0", b""),
        (b"\x02\x02\0\x01c\0", b""),
        (b"\x02\x03\x80\0\xff\0\xff\x0342\0\x01d\0", b""),
        (b"\x03ann\0\x01e\0", b""),
    ];
    assert_eq!(stored(node), fixture.map(|(key, value)| (Bytes::from(key), Bytes::from(value))));
}

#[test]
fn a_build_resumes_after_a_power_cut_and_a_split() {
    let node = Node::new(1);
    (0..2_500).for_each(|n| set(&node, n, n));
    define(&node, LWW, Some("f"));
    assert!(step(&node));
    (2_500..2_600).for_each(|n| set(&node, n, n));
    node.store.sync().unwrap();
    let disk = node.fs.crash_clone(CrashChoice::LoseUnsynced);
    let mut node = Node::on(1, disk, node.metadata.crash_clone(), 2);
    assert!((30..50).contains(&node.store.index_state(table(LWW), "f").unwrap().percent));
    assert_eq!(listed(&node, LWW), None);
    node.store.record_split(1).unwrap();
    node.store = node.store.split(options(), Incarnation(99), NOW).unwrap();
    assert_eq!([step(&node), step(&node)], [true, false]);
    assert_eq!(listed(&node.restarted(100), LWW), numbers(2_600));
}

#[test]
fn a_dropped_index_leaves_nothing_for_its_successor() {
    let node = indexed();
    set(&node, 0, 0);
    define(&node, LWW, None);
    set(&node, 1, 1);
    define(&node, LWW, Some("f"));
    assert_eq!(listed(&node, LWW), None);
    step(&node);
    assert_eq!(listed(&node, LWW), numbers(2));
    define(&node, LWW, None);
    assert_eq!(stored(node), []);
}

#[test]
fn the_cleanup_removes_stale_entries_but_not_one_that_a_write_has_revived() {
    let node = indexed();
    set(&node, 0, 1);
    set(&node, 0, 2);
    assert_eq!(listed(&node, LWW), numbers(1), "this reports the first entry as stale");
    set(&node, 0, 1);
    (0..600).for_each(|n| set(&node, 1, n));
    while step(&node) {}
    assert_eq!(listed(&node, LWW), numbers(2));
    assert_eq!(stored(node).len(), 3, "two entries and the progress");
}

#[test]
fn writes_that_race_with_a_drop_a_build_and_the_cleanup_are_indexed() {
    let node = Node::new(1);
    for round in 0..30 {
        std::thread::scope(|scope| {
            let writer =
                scope.spawn(|| (0..200).for_each(|n| set(&node, n % 10, (round + n / 10) % 3)));
            define(&node, LWW, None);
            define(&node, LWW, Some("f"));
            while step(&node) || !writer.is_finished() {
                std::thread::yield_now();
            }
        });
        assert_eq!(listed(&node, LWW), numbers(10));
    }
}

#[test]
fn the_loss_of_any_sstable_rebuilds_the_index() {
    let node = indexed();
    for value in [1, 2] {
        set(&node, 0, value);
        step(&node);
        node.store.flush().unwrap();
    }
    node.store.close().unwrap();
    let mut files = node.fs.list(Path::new(DIR)).unwrap();
    files.retain(|file| file.extension().is_some_and(|it| it == "sst"));
    assert!(files.len() >= 6, "{files:?}");
    for file in files {
        let disk = node.fs.crash_clone(CrashChoice::KeepEverything);
        disk.remove(&Path::new(DIR).join(&file)).unwrap();
        let node = Node::on(1, disk, node.metadata.crash_clone(), 2);
        assert_eq!(listed(&node, LWW), None, "{file:?}");
        step(&node);
        assert_eq!(listed(&node, LWW), numbers(1), "{file:?}");
    }
}

const LATER: Millis = Millis(NOW.0 + 60_000);

/// Gives key `n` a long term, which expires before [`LATER`] if it `is_brief`.
fn put_long(node: &Node, n: u64, is_brief: bool) -> Minted {
    let mut put = write(&format!(r#"{{"f":"{n:04}{:200}"}}"#, ""), WriteContext::None);
    put.expires = is_brief.then(|| NOW.plus(30_000));
    node.store.mint(&node.row(LWW, &n.to_string()), put, NOW).unwrap()
}

fn renew(node: &Node, n: u64, until: Option<Millis>) -> Option<Minted> {
    let (renewal, _) = Renewal::of(&node.read(LWW, &n.to_string()), NOW, until)?;
    let (value, expires) = (Some(renewal.to_bytes()), Some(Renewal::EXPIRES));
    let put = LocalWrite { value, expires, ..LocalWrite::default() };
    Some(node.store.mint(&node.row(LWW, &n.to_string()), put, NOW).unwrap())
}

#[test]
fn expired_stale_and_removed_entries_are_passed_once() {
    for history in ["expired", "stale", "removed"] {
        let node = indexed();
        (0..600).for_each(|n| _ = put_long(&node, n, n != 300));
        node.store.flush().unwrap();
        (0..600).filter(|n| *n != 300 && history != "expired").for_each(|n| set(&node, n, "null"));
        while history == "removed" && step(&node) {}
        let blocks = || {
            let cache = node.store.stats().engine.cache;
            cache.hits + cache.misses
        };
        let [first, second] = [(); 2].map(|()| {
            let before = blocks();
            assert_eq!(live(&node, LWW, Some(LATER)).unwrap(), ["300"]);
            blocks() - before
        });
        assert!(second * 8 < first, "{history}: {first} blocks, then {second}");
    }
}

#[test]
fn writes_renewals_and_an_earlier_time_reveal_skipped_entries() {
    let (node, mut random) = (indexed(), SplitMix64::new(1));
    for round in 0..150 {
        let n = random.below(100);
        match random.below(6) {
            0 | 1 => (n / 2..n / 2 + 50).for_each(|n| _ = put_long(&node, n, true)),
            2 => _ = put_long(&node, n, false),
            3 => set(&node, n, "null"),
            _ => _ = renew(&node, n, [None, Some(NOW.plus(9_000))][random.index(2)]),
        }
        let now = [None, Some(NOW)].get(random.index(12)).copied().unwrap_or(Some(LATER));
        let matches = |key: &String| {
            let row = node.read(LWW, key);
            row.live(now.unwrap_or(NOW)).any(|it| it.value.as_ref().unwrap().len() > 200)
        };
        let expected = Vec::from_iter(numbers(100).unwrap().into_iter().filter(matches));
        assert_eq!(live(&node, LWW, now).unwrap(), expected, "round {round}");
    }
}

#[test]
fn a_write_that_races_with_the_recording_of_its_range_is_found() {
    let node = indexed();
    for n in 0..40 {
        (0..80).for_each(|n| _ = put_long(&node, n, true));
        std::thread::scope(|scope| {
            let reader = scope.spawn(|| live(&node, LWW, Some(LATER)));
            (0..n).for_each(|_| set(&node, "delay", "null"));
            put_long(&node, n, false);
            reader.join().unwrap();
        });
        assert_eq!(live(&node, LWW, Some(LATER)).unwrap(), [n.to_string()]);
    }
}

#[test]
fn a_replica_reports_a_renewal_whose_value_it_lacks() {
    let (one, two) = (indexed(), Node::new(2));
    define(&two, LWW, Some("f"));
    let (value, renewal) = (put_long(&one, 0, true), renew(&one, 0, None).unwrap());
    let is_sure = |node: &Node| node.store.has_renewed_values(table(LWW), "f", LATER).unwrap();
    two.store.apply(&two.row(LWW, "0"), &renewal.delta, None, NOW).unwrap();
    let two = two.restarted(3);
    step(&two);
    assert!(is_sure(&one) && !is_sure(&two));
    two.store.apply(&two.row(LWW, "0"), &value.delta, None, NOW).unwrap();
    assert!(is_sure(&two));
    assert_eq!(live(&two, LWW, Some(LATER)), numbers(1));
    assert_eq!(stored(two)[1], (Bytes::from_static(b"\0\x010"), Bytes::new()));
}

const MERGED: &str = "ks.siblings";

/// Merges siblings into their number.
struct Count;

impl IndexMerge for Count {
    fn id(&self) -> NonZeroU64 {
        NonZeroU64::MIN
    }

    fn past(&self) -> Millis {
        NOW
    }

    fn merge(&self, siblings: &[Bytes]) -> Option<Bytes> {
        Some(format!(r#"{{"f":"{}"}}"#, siblings.len()).into())
    }

    fn is_cancelled(&self) -> bool {
        false
    }
}

/// Merges what is due, and counts the entries.
fn merge_all(node: &Node) -> usize {
    while node.store.merge_index(table(MERGED), "f", &Count, 0).unwrap() {}
    let (id, range) = (table(MERGED), everything().entries());
    let (mut start, mut count) = (Some(range.start), 0);
    while let Some(from) = start {
        let wanted = IndexScan::new(from..range.end.clone(), 100, Some(NOW));
        let page = node.store.index_page(id, "f", &wanted, Some(&Count));
        let page = page.unwrap().unwrap();
        count += page.entries.len();
        start = page.last.map(|last| [&last[..], &[0]].concat().into());
    }
    count
}

fn merging() -> Node {
    let node = Node::new(1);
    let mut catalog = Catalog::clone(&node.store.catalog());
    let merge = TableMerge { function: "count".into(), on_fault: OnMergeFault::Error };
    catalog.alter_table(
        &MERGED.parse().unwrap(),
        &[TableEdit::Merge(Some(merge))],
        Version::default(),
    );
    node.store.join_catalog(&catalog).unwrap();
    define(&node, MERGED, Some("f"));
    assert_eq!(merge_all(&node), 0);
    node
}

fn add_siblings(node: &Node, key: &str, values: &[&str]) {
    for value in values {
        node.put(MERGED, key, value, WriteContext::None);
    }
}

#[test]
fn rows_are_merged_after_the_backlog_has_overflowed_and_after_a_restart() {
    let node = merging();
    (0..1_200).for_each(|n| add_siblings(&node, &format!("{n:4000}"), &["1", "2"]));
    assert_eq!(merge_all(&node), 1_200);
    add_siblings(&node, "last", &["1", "2"]);
    assert_eq!(merge_all(&node.restarted(2)), 1_201);
}

#[test]
fn only_the_merged_value_of_siblings_has_entries() {
    let node = merging();
    for value in [r#"{"f":"open"}"#, r#"{"f":"closed"}"#] {
        add_siblings(&node, "task", &[value]);
        assert_eq!(merge_all(&node), 1);
    }
    node.store.maintain_index(table(MERGED), "f").unwrap();
    let keys = Vec::from_iter(stored(node).into_iter().map(|(key, _)| key));
    assert_eq!(keys, [&b"\0"[..], b"\x032\0\x01task", b"\xff\0\0\0\0\0\0\0\x01task"]);
}

#[test]
fn the_format_of_merged_entries_is_unchanged_and_stale_ones_are_removed() {
    let node = merging();
    for value in ["1", "2", "3"] {
        add_siblings(&node, "a", &[value]);
        merge_all(&node);
    }
    add_siblings(&node, "b", &["1"]);
    node.store.maintain_index(table(MERGED), "f").unwrap();
    let fixture: [(&[u8], usize); 4] = [
        (b"\0", 9),
        (b"\x033\0\x01a", 16),
        (b"\xff\0\0\0\0\0\0\0\0b", 0),
        (b"\xff\0\0\0\0\0\0\0\x01a", 0),
    ];
    let stored = stored(node);
    assert_eq!(Vec::from_iter(stored.iter().map(|(key, value)| (&key[..], value.len()))), fixture);
}

#[test]
fn the_entries_of_an_expression_are_unchanged() {
    let node = Node::new(1);
    define(&node, LWW, Some(".f.tags[], .f.name desc"));
    set(&node, "a", r#"{"tags":["x",true,"x",null],"name":"n"}"#);
    set(&node, "b", r#"{"tags":["x"]}"#);
    set(&node, "c", r#"{"tags":[],"name":"n"}"#);
    set(&node, "d", format!(r#"{{"tags":{:?}}}"#, [0; 1_001]));
    let fixture: [&[u8]; 5] = [
        b"\0",
        b"\x04\x01\x01\0\xff\x01\xfc\x91\xff\xfe\0\x01a",
        b"\x04\x03x\0\xff\x01\xfc\x91\xff\xfe\0\x01a",
        b"\x04\x03x\0\xff\x01\xff\xfe\0\x01b",
        b"\xf0\0\x01d",
    ];
    assert_eq!(Vec::from_iter(stored(node).into_iter().map(|(key, _)| key)), fixture);
}

#[test]
fn the_elements_of_one_key_do_not_fill_a_page() {
    let node = Node::new(1);
    define(&node, LWW, Some(".f[]"));
    set(&node, "long", format!("{:?}", Vec::from_iter(0..1_000)));
    set(&node, "short", "[5000]");
    let range = IndexRange::new(".f[]", &Unbounded, &Unbounded).unwrap().entries();
    let page = node.store.index_page(table(LWW), ".f[]", &IndexScan::new(range, 10, None), None);
    let entries = page.unwrap().unwrap().entries;
    assert_eq!(Vec::from_iter(entries.iter().filter_map(IndexRange::key_of)), ["long", "short"]);
}
