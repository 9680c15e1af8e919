//! Reads and blind puts of items do not pay for their history, and show what whole rows show.

use std::collections::BTreeSet;

use meridian_base::random::SplitMix64;
use meridian_crdt::Row;
use meridian_crdt::typed::items::{Deleted, MergeInputs, Position, row_name};
use meridian_types::{ConflictPolicy, RowKey, RowName};
use meridian_wire::v1::item_write::Action;
use meridian_wire::v1::{Item, ItemWrite, ReadItemsRequest, SortKeyRange};

use super::folding::list;
use super::history::{merged_values, sent_bytes};
use super::items::{FAR, Partition, TABLE, delete_range, expiring, on, put};
use super::*;

/// The sort key under test. A range delete gives the items before it tombstones, and only hides it.
pub(super) const KEY: u8 = 20;

pub(super) fn change(number: u32) -> ItemWrite {
    put(KEY, &format!("[{number}]"))
}

pub(super) fn get(room: &Partition, node: u32) -> Option<Item> {
    let (mut request, mut range) = (ReadItemsRequest::default(), SortKeyRange::default());
    range.equals = Some(vec![KEY].into());
    (request.table, request.partition) = (TABLE.into(), "room".into());
    (request.range, request.with_context) = (Some(range), true);
    room.call(node, &request).unwrap().items.pop()
}

pub(super) fn row_on(room: &Partition, node: u32) -> (&meridian_store::Store, RowKey) {
    let store = room.0.nodes[&NodeId(node)].store();
    let table = store.catalog().table(&TABLE.parse().unwrap()).cloned().unwrap();
    (store, store.row_key(&table, row_name(ConflictPolicy::Siblings, b"room", &[KEY])))
}

fn has_summary(room: &Partition, node: u32) -> bool {
    let (store, row) = row_on(room, node);
    store.read_outline(&row, &|_| true).unwrap().version.row.summary().is_some()
}

fn numbers(list: &[u8]) -> BTreeSet<u32> {
    let words = str::from_utf8(list).unwrap().split(|it: char| !it.is_ascii_digit());
    words.filter_map(|it| it.parse().ok()).collect()
}

/// The version and the numbers of the item, from the whole row on the far datacenter's only replica.
fn whole(room: &Partition) -> Option<(String, BTreeSet<u32>)> {
    let (store, name) = row_on(room, FAR);
    let key = RowName::join(b"room", &Position::Deleted.encoded());
    let deleted = store.read(&RowKey { key, ..name.clone() }).unwrap().row;
    let (row, hidden) = (store.read(&name).unwrap().row, Deleted::of(&deleted).unwrap().at(&[KEY]));
    let all =
        MergeInputs::of(ConflictPolicy::Siblings, &row, (None, &hidden), room.0.world.wall())?;
    let merged = all.values.iter().flat_map(|it| numbers(it.value.as_ref().unwrap())).collect();
    (!all.values.is_empty()).then(|| (format!("{:016x}", all.version()), merged))
}

pub(super) fn summarise(room: &Partition, node: u32) {
    for _ in 0..2 {
        room.0.world.pass(1_000);
        get(room, node);
    }
}

#[test]
fn named_reads_and_ranges_show_what_a_whole_row_does() {
    for seed in 0..3 {
        let (room, mut random) = (Partition::new("merge:union-json"), SplitMix64::new(seed));
        let (mut number, mut context, mut summarised) = (0, None, 0);
        let mut next = || (number += 1, change(number)).1;
        for step in 0..80 {
            let node = [1, 2, FAR][random.index(3)];
            match random.below(12) {
                0 => room.split(),
                1 => room.heal(),
                2 => {
                    room.write(node, (0..KEY).map(|key| put(key, "[]")));
                    room.write(node, [delete_range(0, KEY + 1)]);
                }
                3 => context = get(&room, node).and_then(|it| it.context),
                4 => {
                    let mut replacing = next();
                    replacing.context = context.take();
                    room.write(node, [replacing]);
                }
                5 => room.write(node, [expiring(next(), 5_000)]),
                6 => room.write(node, [next(), next()]),
                7 => room.write(node, [next(), expiring(on(KEY, Action::Touch(true)), 200_000)]),
                _ => (0..random.below(30)).for_each(|_| room.write(node, [next()])),
            }
            room.0.world.pass(random.below(2) * 600);
            for node in [1, FAR] {
                let range = |reverse| {
                    room.items(node, reverse).into_iter().find(|it| it.sort_key[0] == KEY)
                };
                let (before, named, after) = (range(false), get(&room, node), range(true));
                // A write may arrive or expire in between.
                assert!(before != after || named == after, "{seed}.{step}: {named:?} {after:?}");
                if node == FAR {
                    let (before, shown) = (whole(&room), range(false));
                    let shown = shown.map(|it| (it.version, numbers(&it.values[0].value)));
                    assert!(before != whole(&room) || shown == before, "{seed}.{step}: {shown:?}");
                }
                summarised += usize::from(has_summary(&room, node));
            }
        }
        assert!(summarised > 20, "seed {seed} met {summarised} summaries");
    }
}

#[test]
fn a_change_and_a_read_cost_the_same_after_ten_times_the_history() {
    let cost = |history: u32| {
        let room = Partition::new("merge:union-json");
        // The values differ, but their merge stays small.
        let change = |n: u32| put(KEY, &format!("[{}{}]", n % 5, " ".repeat(n as usize / 5)));
        (0..history).for_each(|n| room.write(1, [change(n + 1_000)]));
        (1..=3).for_each(|node| summarise(&room, node));
        let before = merged_values(&room.0);
        sent_bytes(&room.0);
        for n in 0..50 {
            room.write(1 + n % 3, [change(n)]);
            assert_eq!(get(&room, 1 + n % 3).unwrap().values[0].value, list(0..5));
        }
        (merged_values(&room.0) - before, sent_bytes(&room.0))
    };
    let ((_, few_bytes), (values, bytes)) = (cost(100), cost(1_000));
    assert!(values <= 50 * 5, "{values} values");
    assert!(bytes < few_bytes * 3 / 2, "{few_bytes} and {bytes} bytes");
}

#[test]
fn a_range_and_a_count_cost_the_same_after_ten_times_the_history() {
    let cost = |history: u32| {
        let room = Partition::new("merge:union-json");
        let change = |n: u32| put(KEY, &format!("[{}{}]", n % 5, " ".repeat(n as usize / 5)));
        room.write(1, [put(KEY - 1, "[7]"), put(KEY + 1, "[8]")]);
        (0..history).for_each(|n| room.write(1, [change(n + 1_000)]));
        for _ in 0..4 {
            room.0.world.pass(1_000);
            room.items(1, false);
        }
        sent_bytes(&room.0);
        for (n, reverse) in (0..30).zip([false, true].into_iter().cycle()) {
            room.write(1, [change(n), change(n + 30)]);
            let items = room.items(1 + n % 3, reverse);
            let mut values = Vec::from_iter(items.iter().map(|it| numbers(&it.values[0].value)));
            values[..if reverse { 3 } else { 0 }].reverse();
            assert_eq!(values, [[7].into(), (0..5).collect(), [8].into()]);
            let mut count = ReadItemsRequest::default();
            (count.table, count.partition, count.count_only) = (TABLE.into(), "room".into(), true);
            assert_eq!(room.call(1 + n % 3, &count).unwrap().count, 3);
        }
        sent_bytes(&room.0)
    };
    let (few, many) = (cost(100), cost(1_000));
    assert!(many < few * 3 / 2, "{few} and {many} bytes");
}

#[test]
fn a_failed_request_leaves_the_puts_that_were_ordered_with_it() {
    let room = Partition::new("merge:union-json");
    (0..40).for_each(|n| room.write(1, [change(n)]));
    summarise(&room, 1);
    let mut too_long = change(0);
    too_long.sort_key = vec![0; Limits::DEFAULT.key_bytes - 1].into();
    let mut if_absent = change(0);
    if_absent.condition = meridian_wire::v1::Condition::Absent.into();
    let failing = vec![change(99), on(KEY, Action::Delete(true)), too_long];
    let requests = [vec![change(40)], vec![change(41)], failing, vec![if_absent], vec![change(42)]];
    let replies = room.write_together(1, &requests);
    let failed = Vec::from_iter(replies.iter().map(|it| it.as_ref().ok().map(Vec::len)));
    assert_eq!(failed, [Some(0), Some(0), None, Some(1), Some(0)]);
    assert_eq!(get(&room, 2).unwrap().values[0].value, list(0..43));
}

#[test]
fn a_batch_sees_the_history_below_its_own_put() {
    let room = Partition::new("merge:union-json");
    (0..40).for_each(|n| room.write(1, [change(n)]));
    summarise(&room, 1);
    assert!((1..=3).any(|node| has_summary(&room, node)));
    room.write(1, [change(40), on(KEY, Action::Delete(true)), change(41)]);
    assert_eq!(get(&room, 2).unwrap().values[0].value, "[41]");
}

#[test]
fn an_item_that_one_replica_has_lost_is_found_by_the_summary_of_another() {
    for node in 1..=3 {
        let room = Partition::new("merge:union-json");
        (0..300).for_each(|n| room.write(1, [change(n)]));
        summarise(&room, 1);
        let (store, row) = row_on(&room, node);
        store.forge(&row, &Row::default()).unwrap();
        assert_eq!(get(&room, 1).unwrap().values[0].value, list(0..300), "node {node}");
    }
}

#[test]
fn a_put_without_a_context_replaces_nothing_so_a_rollback_restores_it() {
    let room = Partition::new("merge:union-json");
    room.write(1, [change(0)]);
    room.write(1, [on(KEY, Action::Delete(true))]);
    (0..2).for_each(|_| room.write(1, [change(1)]));
    let (store, name) = row_on(&room, 1);
    let row = store.read(&name).unwrap().row;
    let live = Vec::from_iter(row.live(room.0.world.wall()).map(|it| row.is_addition(it)));
    assert_eq!(live, [true, true]);
}
