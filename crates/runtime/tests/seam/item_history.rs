//! Named reads and blind puts of items do not pay for their history, and show what whole rows show.

use meridian_base::random::SplitMix64;
use meridian_crdt::Row;
use meridian_crdt::typed::items::row_name;
use meridian_types::{ConflictPolicy, RowKey};
use meridian_wire::v1::item_write::Action;
use meridian_wire::v1::{Item, ItemWrite, ReadItemsRequest, SortKeyRange};

use super::folding::list;
use super::history::{merged_values, sent_bytes};
use super::items::{FAR, Partition, TABLE, delete_range, expiring, on, put};
use super::*;

/// The sort key under test. A range delete gives the items before it tombstones, and only hides it.
const KEY: u8 = 20;

fn change(number: u32) -> ItemWrite {
    put(KEY, &format!("[{number}]"))
}

fn get(room: &Partition, node: u32) -> Option<Item> {
    let (mut request, mut range) = (ReadItemsRequest::default(), SortKeyRange::default());
    range.equals = Some(vec![KEY].into());
    (request.table, request.partition) = (TABLE.into(), "room".into());
    (request.range, request.with_context) = (Some(range), true);
    room.call(node, &request).unwrap().items.pop()
}

fn row_on(room: &Partition, node: u32) -> (&meridian_store::Store, RowKey) {
    let store = room.0.nodes[&NodeId(node)].store();
    let table = store.catalog().table(&TABLE.parse().unwrap()).cloned().unwrap();
    (store, store.row_key(&table, row_name(ConflictPolicy::Siblings, b"room", &[KEY])))
}

fn has_summary(room: &Partition, node: u32) -> bool {
    let (store, row) = row_on(room, node);
    store.read_outline(&row, &|_| true).unwrap().version.row.summary().is_some()
}

fn summarise(room: &Partition, node: u32) {
    for _ in 0..2 {
        room.0.world.pass(1_000);
        get(room, node);
    }
}

#[test]
fn a_named_read_shows_what_a_range_does() {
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
                let whole = || room.items(node, false).pop().filter(|it| it.sort_key[0] == KEY);
                let (before, named, after) = (whole(), get(&room, node), whole());
                // A write may arrive or expire in between.
                assert!(before != after || named == after, "{seed}.{step}: {named:?} {after:?}");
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
