//! What commands on a partition cost, and what they store.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_base::random::SplitMix64;
use meridian_crdt::typed::items::{Deleted, Position, SortRange, TrimLog};
use meridian_crdt::{Context, Entry, Row};
use meridian_evaluator::{Snapshot, Stop};
use meridian_service::items::{
    ItemAccess, ItemAction, ItemOperation, ItemOutcome, ItemRead, ItemWrite,
};
use meridian_service::{Expiry, RequestError, Slot};
use meridian_types::{ConflictPolicy, Millis};

use crate::replica::{Group, Replica};
use crate::{START, key};

fn name(n: u16) -> Bytes {
    n.to_be_bytes().to_vec().into()
}

fn run(replica: &Replica, operation: ItemOperation) -> (ItemOutcome, Group) {
    let access = ItemAccess {
        partition: key("room"),
        policy: ConflictPolicy::Lww,
        is_folded: false,
        deletes_each_item: false,
        operation,
    };
    replica.transact(|evaluation| evaluation.items(&access).map_err(Stop::Failed)).unwrap()
}

fn write(replica: &Replica, n: u16, action: ItemAction) -> Group {
    let write =
        ItemWrite { sort_key: name(n), action, context: None, condition: None, if_version: None };
    run(replica, ItemOperation::Write(vec![write])).1
}

fn fill(replica: &Replica, keys: impl IntoIterator<Item = u16>) {
    for n in keys {
        write(replica, n, ItemAction::Put("v".into(), Expiry::Never));
    }
}

fn delete(replica: &Replica, start: u16, end: u16) -> Group {
    write(
        replica,
        0,
        ItemAction::DeleteRange(SortRange { start: name(start), end: Some(name(end)) }),
    )
}

fn first(replica: &Replica, limit: usize, reverse: bool) -> Vec<Bytes> {
    let read = ItemRead { range: SortRange::default(), reverse, limit, ..ItemRead::default() };
    run(replica, ItemOperation::Read(read)).0.items.into_iter().map(|it| it.sort_key).collect()
}

#[test]
fn reads_and_range_deletes_do_not_grow_with_the_partition() {
    let replica = Replica::new(1);
    fill(&replica, 0..2_000);
    assert_eq!(first(&replica, 2, true), [1_999, 1_998].map(name));
    assert_eq!(replica.cost.get().scanned_rows, 3);
    assert_eq!(delete(&replica, 1, 1_999).len(), 17);
    fill(&replica, [700, 1_400]);
    assert_eq!(first(&replica, 9, true), [1_999, 1_400, 700, 0].map(name));
    assert_eq!(first(&replica, 9, false), [0, 700, 1_400, 1_999].map(name));
    assert_eq!(replica.cost.get().scanned_rows, 4);
}

#[test]
fn a_queue_passes_its_history_once_from_either_end() {
    for (history, reverse) in
        ["deleted", "expired", "trimmed"].into_iter().flat_map(|it| [(it, false), (it, true)])
    {
        let mut replica = Replica::new(1);
        let expiry = if history == "expired" { Expiry::At(START.plus(1)) } else { Expiry::Never };
        for n in 100..400 {
            write(&replica, n, ItemAction::Put(vec![0; 1_000].into(), expiry));
        }
        match history {
            "deleted" => (100..400).for_each(|n| _ = write(&replica, n, ItemAction::Delete)),
            "trimmed" => _ = delete(&replica, 0, 500),
            _ => {}
        }
        replica.store.flush().unwrap();
        replica = replica.restarted();
        replica.now.set(START.plus(1));
        let blocks = || {
            let cache = replica.store.stats().engine.cache;
            cache.hits + cache.misses
        };
        for turn in 0..20 {
            let n = if reverse { 99 - turn } else { 400 + turn };
            fill(&replica, [n]);
            let before = blocks();
            assert_eq!(first(&replica, 1, reverse), [name(n)]);
            let cost = (blocks() - before, replica.cost.get().scanned_rows);
            assert!(turn == 0 || cost.0 < 8 && cost.1 < 4, "{history}, {reverse}: {cost:?}");
            write(&replica, n, ItemAction::Delete);
        }
    }
}

#[test]
fn skipped_items_return_after_a_write_an_aborted_delete_or_a_step_back_of_the_clock() {
    let (replica, mut random, mut model) = (Replica::new(1), SplitMix64::new(1), BTreeMap::new());
    let access = |operation| ItemAccess {
        partition: key("room"),
        policy: ConflictPolicy::Lww,
        is_folded: false,
        deletes_each_item: false,
        operation,
    };
    for step in 0..400 {
        let [start, length] = [150, 60].map(|most| u16::try_from(random.below(most)).unwrap());
        let (end, now, reverse) = (start + length, replica.now.get(), random.below(2) == 0);
        let range = SortRange { start: name(start), end: Some(name(end)) };
        let read = ItemRead { range: range.clone(), reverse, limit: 99, ..ItemRead::default() };
        let mut put = |n, until| {
            write(&replica, n, ItemAction::Put("v".into(), Expiry::At(until)));
            model.insert(n, Some(until));
        };
        match random.below(10) {
            0 | 1 => (start..end).for_each(|n| put(n, now.plus(5_000))),
            2 | 3 => put(start, now.plus(50_000)),
            4 => replica.now.set(Millis(now.0 - 5_000)),
            5 | 6 => replica.now.set(now.plus(5_000)),
            7 => {
                delete(&replica, start, end);
                // Whether it deletes an expired item is left open.
                model
                    .range_mut(start..end)
                    .for_each(|it| *it.1 = it.1.filter(|at| *at > now).map(|_| Millis(0)));
            }
            8 => {
                let action = ItemAction::DeleteRange(range);
                let write = ItemWrite {
                    sort_key: name(0),
                    action,
                    context: None,
                    condition: None,
                    if_version: None,
                };
                let aborted = replica.transact(|it| {
                    it.items(&access(ItemOperation::Write(vec![write.clone()]))).unwrap();
                    assert!(
                        it.items(&access(ItemOperation::Read(read.clone())))
                            .unwrap()
                            .items
                            .is_empty()
                    );
                    Err::<(), _>(Stop::Aborted(RequestError::Stopping))
                });
                assert!(aborted.is_err());
            }
            _ => _ = run(&replica, ItemOperation::Read(read)),
        }
        let mut found = first(&replica, 999, reverse);
        assert!(found.is_sorted_by(|a, b| (a > b) == reverse && a != b));
        found.sort();
        for (n, until) in model.iter().filter_map(|(n, until)| Some((*n, (*until)?))) {
            assert_eq!(
                found.binary_search(&name(n)).is_ok(),
                until > replica.now.get(),
                "step {step}, item {n}"
            );
        }
    }
}

#[test]
fn the_log_of_trims_is_bounded_and_tells_recent_ones_apart() {
    let (replica, mut clocks, mut entries) = (Replica::new(1), Vec::new(), Vec::new());
    fill(&replica, 0..2_000);
    for n in 1..=100 {
        clocks.push(replica.with_source(|it| it.clock().dots().clone()));
        entries.push(delete(&replica, 0, 20 * n).pop().unwrap().1.entry);
    }
    let log = TrimLog::of(&Row::new(entries.pop(), Context::default())).unwrap();
    assert_eq!(log.trims().len(), 16);
    for (seen, clock) in (0..).zip(&clocks) {
        let is_sent = |n: &u16| {
            log.trims().iter().any(|it| !it.is_seen(clock) && it.range.contains(&name(20 * n + 19)))
        };
        assert!((seen..100).all(|n| is_sent(&n)));
        assert!((0..seen).filter(is_sent).count() < usize::from(100 - seen), "{seen}");
    }
}

#[test]
fn range_tombstones_are_bounded() {
    let replica = Replica::new(1);
    fill(&replica, 0..1_321);
    let deltas = Vec::from_iter((0..66).map(|n| delete(&replica, 20 * n, 20 * n + 20).len()));
    assert_eq!(deltas[62..], [17, 17, 20, 20]);
    assert_eq!(first(&replica, 9, false), [name(1_320)]);
}

#[test]
fn prefixes_end_before_the_next_one() {
    let end = |prefix: &'static [u8]| SortRange::prefix(prefix.into()).end;
    assert_eq!([end(b"a\xff"), end(b"\xff\xff"), end(b"")], [Some("b".into()), None, None]);
}

#[test]
fn version_1_is_stable_and_damage_is_detected() {
    let replica = Replica::new(1);
    fill(&replica, 0..20);
    let entry = delete(&replica, 1, 19).pop().unwrap().1.entry;
    let fixture: &[u8] =
        b"\x01\x01\x02\0\x01\x02\0\x13\x0e\x01\x01\x01\0\0\0\0\0\0\0\x01\x01\0\x13";
    let log: &[u8] = include_bytes!("trim-log-version-1.bin");
    assert_eq!(entry.value, Some([fixture, log].concat().into()));
    let trimmed = |parts: &[&[u8]]| {
        let row =
            Row::new([Entry { value: Some(parts.concat().into()), ..entry }], Context::default());
        Vec::from_iter(TrimLog::of(&row).unwrap().trims().iter().map(|it| it.range.start.clone()))
    };
    assert_eq!(trimmed(&[fixture, log]), [name(17)]);
    // Release 0.1.1 writes no log, and appends its tombstones to one that it finds.
    assert_eq!(trimmed(&[fixture]), [name(1)]);
    assert_eq!(trimmed(&[fixture, log, &fixture[1..]]), [name(1)]);
    let decode = |bytes: &'static [u8]| {
        Deleted::of(&Row::new([Entry { value: Some(bytes.into()), ..entry }], Context::default()))
    };
    assert_eq!(decode(fixture).unwrap().at(&name(18)).len(), 20);
    assert!((2..fixture.len()).all(|end| decode(&fixture[..end]).is_err()));
    assert_eq!(Position::Deleted.encoded(), b"\x02\0I\0"[..]);
    assert_eq!(Position::Item(ConflictPolicy::Lww, b"k").encoded(), b"\x02\0I\x02k"[..]);
}
