//! Writes that grow far beyond their deltas: by index entries, rewritten rows and discarded values.

use std::collections::BTreeSet;
use std::num::NonZeroU64;
use std::ops::Bound::Included;

use meridian_base::random::SplitMix64;
use meridian_crdt::{Delta, DotSet, Renewal};
use meridian_store::{IndexMerge, IndexRange, IndexScan, IndexTerm};
use meridian_types::{OnMergeFault, TableEdit, TableMerge};
use meridian_vfs::CrashChoice;

use super::indexes::define;
use super::*;

const LWW: &str = "ks.lww";
const SIBLINGS: &str = "ks.siblings";
const FIELD: &str = ".to[]";
const MIB: usize = 1 << 20;

type Group = Vec<(RowKey, Delta)>;

/// A node whose writes stay in one WAL segment.
fn roomy(number: u32) -> Node {
    let options =
        StoreOptions { memtable_bytes: 64 * MIB, total_memtable_bytes: 256 * MIB, ..options() };
    Node::with(number, (MemFs::new(), MemMetadata::new()), options, number.into())
}

/// Keys of one vnode. Each index entry repeats its key, so an array of 250 elements derives 1 MB.
fn keys(node: &Node, count: usize) -> Vec<String> {
    let all = (0..).map(|n| format!("{n:04}{:4000}", ""));
    all.filter(|key| node.store.vnode_of(key.as_bytes()).0 == 0).take(count).collect()
}

fn mail(to: std::ops::Range<u64>, padding: usize) -> String {
    format!(r#"{{"to":{:?},"text":"{}"}}"#, Vec::from_iter(to), " ".repeat(padding))
}

fn mint(node: &Node, table: &str, key: &str, write: LocalWrite) -> (RowKey, Delta) {
    let row = node.row(table, key);
    let delta = node.store.mint(&row, write, NOW).unwrap().delta;
    (row, delta)
}

fn touch(node: &Node, table: &str, key: &str, until: Millis) -> Option<(RowKey, Delta)> {
    let (renewal, replaced) = Renewal::of(&node.read(table, key), NOW, Some(until))?;
    let (value, expires) = (Some(renewal.to_bytes()), Some(Renewal::EXPIRES));
    let context = WriteContext::Seen(replaced);
    Some(mint(node, table, key, LocalWrite { value, expires, context, ..LocalWrite::default() }))
}

fn found(node: &Node, name: &str, to: u64, merge: Option<&dyn IndexMerge>) -> BTreeSet<Bytes> {
    let bound = Included(IndexTerm::parse_bound(&to.to_string()).unwrap());
    let range = IndexRange::new(FIELD, &bound, &bound).unwrap().entries();
    let wanted = IndexScan::new(range, usize::MAX, Some(NOW));
    let page = node.store.index_page(table(name), FIELD, &wanted, merge).unwrap().unwrap();
    assert_eq!(page.last, None);
    page.entries.iter().filter_map(IndexRange::key_of).collect()
}

fn wal_growth(node: &Node, write: impl FnOnce()) -> u64 {
    let position = || {
        node.store.sync().unwrap();
        node.store.stats().engine.wal
    };
    let before = position();
    write();
    let after = position();
    assert_eq!(after.segment, before.segment);
    after.segment_bytes - before.segment_bytes
}

#[test]
fn a_power_cut_leaves_no_row_without_its_index_entries() {
    let (source, replica) = (roomy(1), roomy(2));
    define(&replica, LWW, Some(FIELD));
    replica.store.sync().unwrap();
    let keys = keys(&source, 12);
    for keys in keys.chunks(4) {
        let put = |key: &String| mint(&source, LWW, key, write(&mail(0..250, 0), <_>::default()));
        let group = Group::from_iter(keys.iter().map(put));
        let applied = replica.store.apply_group(&group, None, NOW).unwrap();
        replica.store.wait(&applied.commit).unwrap();
    }
    let mut counts = BTreeSet::new();
    for choice in (0..8).map(CrashChoice::Torn).chain([CrashChoice::KeepEverything]) {
        let node = Node::on(2, replica.fs.crash_clone(choice), replica.metadata.crash_clone(), 9);
        let stored = keys.iter().filter(|key| !node.read(LWW, key).is_empty());
        let stored = BTreeSet::from_iter(stored.map(|key| Bytes::from(key.clone())));
        assert_eq!(stored.len() % 4, 0, "{choice:?} has split a group");
        for to in [0, 249] {
            assert!(found(&node, LWW, to, None) == stored, "{choice:?}, element {to}");
        }
        counts.insert(stored.len());
    }
    assert!(counts.len() > 1 && counts.contains(&12), "{counts:?}");
}

#[test]
fn a_touch_neither_rewrites_nor_indexes_all_its_rows() {
    let (source, replica) = (roomy(1), roomy(2));
    define(&replica, SIBLINGS, Some(FIELD));
    let (keys, value) = (keys(&source, 20), mail(0..100, MIB));
    let put = |key: &String| mint(&source, SIBLINGS, key, write(&value, <_>::default()));
    replica.store.apply_group(&Group::from_iter(keys.iter().map(put)), None, NOW).unwrap();
    let touches = keys.iter().map(|key| touch(&source, SIBLINGS, key, NOW.plus(1)).unwrap());
    let touches = Group::from_iter(touches);
    let bytes =
        wal_growth(&replica, || _ = replica.store.apply_group(&touches, None, NOW).unwrap());
    assert!(bytes < 5 * MIB as u64, "{bytes} bytes");
    let replica = replica.restarted(3);
    for key in &keys {
        assert!(replica.read(SIBLINGS, key).entries() == source.read(SIBLINGS, key).entries());
    }
    assert_eq!(found(&replica, SIBLINGS, 99, None).len(), keys.len());
}

#[test]
fn a_group_on_large_rows_has_the_effect_of_its_deltas() {
    for (seed, name) in [(1, LWW), (2, SIBLINGS)] {
        let nodes = [1, 2, 3, 4].map(roomy);
        let [sources @ .., single, grouped] = &nodes;
        for node in &nodes {
            let mut catalog = Catalog::clone(&node.store.catalog());
            let set = BTreeMap::from([("keep_discarded".to_owned(), "1d".to_owned())]);
            catalog.alter_table_settings(&LWW.parse().unwrap(), &set, &[], Version::default());
            node.store.join_catalog(&catalog).unwrap();
        }
        define(grouped, name, Some(FIELD));
        let (keys, mut random) = (keys(single, 12), SplitMix64::new(seed));
        for round in 0..6 {
            let mut group = Group::new();
            for key in keys.iter().chain(&keys[8..]) {
                let (source, to) = (&sources[random.index(2)], random.below(3));
                let mut put = write(&mail(to..to + 9, 0), WriteContext::WhatIsHere);
                match if round == 0 { 0 } else { random.below(8) } {
                    0 => put.value = Some(mail(to..to + 99, MIB).into()),
                    1 => put.value = None,
                    2 | 3 => put.context = WriteContext::None,
                    4 => {}
                    _ => {
                        group.extend(touch(source, name, key, NOW.plus(1 + round)));
                        continue;
                    }
                }
                group.push(mint(source, name, key, put));
            }
            grouped.store.apply_group(&group, None, NOW).unwrap();
            for (row, delta) in &group {
                single.store.apply(row, delta, None, NOW).unwrap();
            }
            let mut addressed = BTreeSet::new();
            for key in &keys {
                let [one, other] = [single, grouped].map(|node| {
                    let (row, none) = (node.row(name, key), DotSet::default());
                    let kept = node.store.discarded_of(&row, &none, NOW).unwrap().1;
                    (
                        node.read(name, key).entries().to_vec(),
                        Vec::from_iter(kept.unresolved().cloned()),
                    )
                });
                assert!(one == other, "{name}, round {round}, key {}", key.trim());
                let values = values(&grouped.read(name, key));
                if values.iter().any(|it| it.starts_with(r#"{"to":[0,"#)) {
                    addressed.insert(Bytes::from(key.clone()));
                }
            }
            assert!(found(grouped, name, 0, None) == addressed, "{name}, round {round}");
        }
    }
}

#[test]
fn a_build_step_ends_after_some_megabytes_of_entries() {
    let node = roomy(1);
    for key in keys(&node, 12) {
        node.put(LWW, &key, &mail(0..250, 0), WriteContext::None);
    }
    define(&node, LWW, Some(FIELD));
    let mut has_more = true;
    while has_more {
        let step = || has_more = node.store.maintain_index(table(LWW), FIELD).unwrap();
        assert!(wal_growth(&node, step) < 6 * MIB as u64);
    }
    assert_eq!(found(&node, LWW, 249, None).len(), 12);
}

/// Merges `n` siblings into the thousand numbers from `1000 * n` on.
struct Thousand;

impl IndexMerge for Thousand {
    fn id(&self) -> NonZeroU64 {
        NonZeroU64::MIN
    }

    fn past(&self) -> Millis {
        NOW
    }

    fn merge(&self, siblings: &[Bytes]) -> Option<Bytes> {
        let first = 1_000 * siblings.len() as u64;
        Some(mail(first..first + 1_000, 0).into())
    }

    fn is_cancelled(&self) -> bool {
        false
    }
}

#[test]
fn the_merged_values_of_many_deadlines_are_indexed_in_pieces() {
    let node = roomy(1);
    let mut catalog = Catalog::clone(&node.store.catalog());
    let merge = TableMerge { function: "thousand".into(), on_fault: OnMergeFault::Error };
    let edits = [TableEdit::Merge(Some(merge))];
    catalog.alter_table(&SIBLINGS.parse().unwrap(), &edits, Version::default());
    node.store.join_catalog(&catalog).unwrap();
    define(&node, SIBLINGS, Some(FIELD));
    let key = &keys(&node, 1)[0];
    for n in 1..=5 {
        let put = write(&n.to_string(), WriteContext::None);
        mint(&node, SIBLINGS, key, LocalWrite { expires: Some(NOW.plus(n)), ..put });
    }
    while node.store.merge_index(table(SIBLINGS), FIELD, &Thousand, 0).unwrap() {}
    for to in [2_000, 3_999, 4_000, 5_999] {
        assert_eq!(found(&node, SIBLINGS, to, Some(&Thousand)).len(), 1, "{to}");
    }
}

#[test]
fn a_row_above_the_write_cap_of_two_datacenters_is_joined() {
    let (source, replica) = (roomy(1), roomy(2));
    for letter in 'a'..='i' {
        source.put(SIBLINGS, "key", &letter.to_string().repeat(8 * MIB), WriteContext::None);
    }
    let row = source.row(SIBLINGS, "key");
    let version = source.store.read(&row).unwrap();
    replica.store.join(&row, &version.row, &version.row.full_context(&version.clock)).unwrap();
    replica.store.flush().unwrap();
    assert!(replica.restarted(3).read(SIBLINGS, "key").entries() == version.row.entries());
}
