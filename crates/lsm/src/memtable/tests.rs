//! The memtable against a sorted list, from one thread and from several.

#![allow(clippy::disallowed_methods, reason = "concurrency is what is tested here")]

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use proptest::prelude::*;

use super::*;
use crate::key::{kind_of, seqno_of};

fn walk(table: &Arc<Memtable>) -> Vec<(Vec<u8>, u64, Vec<u8>)> {
    let mut cursor = MemCursor::new(table.clone());
    cursor.first();
    let mut all = Vec::new();
    while cursor.valid() {
        all.push((cursor.key().to_vec(), cursor.tag(), cursor.value().to_vec()));
        cursor.next();
    }
    all
}

fn get(table: &Memtable, key: &[u8], at: u64) -> Option<(u64, Vec<u8>)> {
    let mut found = None;
    let _ended = table.visit(key, at, &mut |seqno, _kind, value| {
        found = Some((seqno, value.to_vec()));
        ControlFlow::Break(())
    });
    found
}

proptest! {
    #[test]
    fn same_as_a_sorted_map(
        ops in proptest::collection::vec(
            (proptest::collection::vec(0..4u8, 0..10), any::<Vec<u8>>()), 0..300),
        probe in proptest::collection::vec(0..4u8, 0..10),
        at in 0..300u64,
    ) {
        let table = Arc::new(Memtable::new(Arc::default()));
        let mut oracle = BTreeMap::new();
        for (i, (key, value)) in ops.iter().enumerate() {
            table.insert(key, i as u64 + 1, ValueKind::Put, value);
            oracle.insert((key.clone(), u64::MAX - (i as u64 + 1)), value.clone());
        }
        let forward: Vec<_> =
            walk(&table).into_iter().map(|(k, t, v)| ((k, u64::MAX - seqno_of(t)), v)).collect();
        prop_assert_eq!(&forward, &oracle.clone().into_iter().collect::<Vec<_>>());
        let mut cursor = MemCursor::new(table.clone());
        cursor.last();
        for (key, value) in forward.iter().rev() {
            prop_assert!(cursor.valid());
            prop_assert_eq!((cursor.key(), cursor.value()), (&*key.0, &**value));
            cursor.prev();
        }
        prop_assert!(!cursor.valid());
        let expected = oracle
            .range((probe.clone(), u64::MAX - at)..=(probe.clone(), u64::MAX))
            .next()
            .map(|((_, s), v)| (u64::MAX - s, v.clone()));
        prop_assert_eq!(get(&table, &probe, at), expected);
    }
}

#[test]
fn threads_lose_nothing_and_readers_see_order() {
    let table = Arc::new(Memtable::new(Arc::default()));
    let (threads, each) = (4u64, if cfg!(miri) { 50 } else { 5000 });
    std::thread::scope(|scope| {
        for t in 0..threads {
            let table = table.clone();
            scope.spawn(move || {
                for i in 0..each {
                    let seqno = 1 + i * threads + t;
                    let key = (seqno.wrapping_mul(0x9e37_79b9) % 997).to_be_bytes();
                    table.insert(&key, seqno, ValueKind::Put, &seqno.to_le_bytes());
                    assert_eq!(
                        get(&table, &key, seqno),
                        Some((seqno, seqno.to_le_bytes().to_vec()))
                    );
                }
            });
        }
        for _ in 0..3 {
            let all = walk(&table);
            assert!(all.windows(2).all(|w| (&w[0].0, !w[0].1) < (&w[1].0, !w[1].1)));
        }
    });
    let all = walk(&table);
    assert_eq!(all.len() as u64, threads * each);
    assert!(all.windows(2).all(|w| (&w[0].0, !w[0].1) < (&w[1].0, !w[1].1)));
    assert!(all.iter().all(|(_, tag, value)| seqno_of(*tag).to_le_bytes() == **value));
}

#[test]
fn chains_of_operands_are_counted() {
    use ValueKind::{Merge, Put};

    let table = Memtable::new(Arc::default());
    assert_eq!(table.insert(b"k", 1, Put, b"").operands, 0);
    assert_eq!(table.insert(b"k", 2, Merge, b"").operands, 1);
    assert_eq!(table.insert(b"k", 3, Merge, b"").operands, 2);
    assert_eq!(table.insert(b"j", 4, Merge, b"").operands, 1);
    assert_eq!(table.insert(b"k", 3, Put, b"both").operands, 0);
    assert_eq!(table.insert(b"k", 5, Merge, b"").operands, 1);
    let mut kinds = Vec::new();
    let _ended = table.visit(b"k", 4, &mut |seqno, kind, _value| {
        kinds.push((seqno, kind));
        ControlFlow::Continue(())
    });
    assert_eq!(kinds, [(3, Put), (3, Merge), (2, Merge), (1, Put)]);
    assert_eq!(kind_of(crate::key::pack(1, Merge)), Merge);
}

#[test]
fn an_empty_one_takes_no_memory() {
    let table = Memtable::new(Arc::default());
    assert_eq!((table.bytes(), table.entries(), table.is_unused()), (0, 0, true));
}

#[test]
fn a_filter_hides_no_key_and_rejects_most_absent_ones() {
    let fill = |table: &Memtable, keys: u64| {
        (1..=keys).for_each(|n| _ = table.insert(&n.to_be_bytes(), n, ValueKind::Put, b""));
    };
    let first = Memtable::new(Arc::default());
    assert!(first.successor(Arc::default()).filter.get().is_none());
    fill(&first, 2_000);
    // The second memtable gets five times the expected keys.
    for (keys, most_false_positives) in [(2_000, 40), (10_000, 1_000)] {
        let table = first.successor(Arc::default());
        fill(&table, keys);
        let finds = |n: u64| {
            table.visit(&n.to_be_bytes(), keys, &mut |_, _, _| ControlFlow::Break(())).is_break()
        };
        assert!((1..=keys).all(finds));
        let filter = table.filter.get().unwrap();
        let passed = (keys + 1..=keys + 2_000).filter(|n| filter.may_contain(&n.to_be_bytes()));
        assert!(passed.count() < most_false_positives);
    }
    first.expect_entries(2_000);
    let late = first.filter.get().unwrap();
    assert!((1..=2_000_u64).all(|n| late.may_contain(&n.to_be_bytes())));
}

#[test]
fn a_list_with_fingers_keeps_spread_crowded_and_repeated_keys_in_order() {
    let table = Arc::new(Memtable::new(Arc::default()));
    let mut latest = BTreeMap::new();
    let entries = if cfg!(miri) { 2_000 } else { 40_000 };
    for seqno in 1..=entries {
        let random = meridian_base::random::nth(seqno);
        let (prefix, suffix) = match seqno % 4 {
            0 => (random, 0),
            1 => (1 << 63, random),
            2 => (1 << 63, random % 50),
            _ => (1 << 62, seqno),
        };
        let key = [prefix.to_be_bytes(), suffix.to_be_bytes()].concat();
        let found = get(&table, &key, seqno).map(|(seqno, _)| seqno);
        table.insert(&key, seqno, ValueKind::Put, b"");
        assert_eq!(found, latest.insert(key, seqno));
    }
    let all = walk(&table);
    assert_eq!(all.len() as u64, entries);
    assert!(all.windows(2).all(|w| (&w[0].0, !w[0].1) < (&w[1].0, !w[1].1)));
    assert!(latest.iter().all(|(key, seqno)| get(&table, key, entries).unwrap().0 == *seqno));
}

#[test]
fn buffered_overwrites_keep_the_last_put_and_later_operands() {
    let supply = Arc::<Supply>::default();
    let first = Memtable::new(supply.clone());
    first.buffer_overwrites(b"h", supply.clone());
    let table = Arc::new(first.successor(supply.clone()));
    for seqno in 1..=1_000 {
        let kind = if seqno % 10 == 8 { ValueKind::Put } else { ValueKind::Merge };
        table.insert(b"hot", seqno, kind, b"value");
    }
    assert_eq!(get(&table, b"cold", 1_000), None);
    assert!(table.bytes() < 1_000 && table.written_bytes() > 50_000);
    assert_eq!(supply.allocated(), table.bytes());
    // Neither an overtaken put nor an oversized operand may displace a newer version.
    table.insert(b"hot", 1_002, ValueKind::Merge, b"newer");
    table.insert(b"hot", 1_001, ValueKind::Put, b"overtaken");
    table.insert(b"hot", 1_003, ValueKind::Merge, &vec![0; 40_000]);
    let seqnos = Vec::from_iter(walk(&table).iter().map(|it| seqno_of(it.1)));
    assert_eq!(seqnos, [1_003, 1_002, 1_001, 1_000, 999, 998]);
    table.insert(b"hot", 1_004, ValueKind::Put, b"last");
    assert_eq!(get(&table, b"hot", 1_004), Some((1_004, b"last".to_vec())));
    table.insert(b"hot", 1_005, ValueKind::Delete, b"");
    drop(table);
    assert_eq!(supply.allocated(), 0);
}

#[test]
fn unsorted_puts_are_read_like_sorted_ones() {
    let supply = Arc::<Supply>::default();
    let first = Memtable::new(supply.clone());
    first.defer_sorting(2_000, supply.clone());
    let (table, plain) = (first.successor(supply.clone()), Memtable::new(Arc::default()));
    let (table, plain) = (Arc::new(table), Arc::new(plain));
    for seqno in 1..=if cfg!(miri) { 300 } else { 5_000 } {
        let random = meridian_base::random::nth(seqno);
        let kind = if random.is_multiple_of(50) { ValueKind::Delete } else { ValueKind::Put };
        let value = vec![7; if seqno == 77 { 70_000 } else { 5 }];
        for memtable in [&table, &plain] {
            memtable.insert(&(random % 1_500).to_le_bytes(), seqno, kind, &value);
        }
        if seqno.is_multiple_of(40) {
            let (key, at) = ((random / 7 % 3_000).to_le_bytes(), seqno - random % 30);
            assert_eq!(get(&table, &key, at), get(&plain, &key, at));
        }
    }
    assert!(table.unsorted.get().unwrap().bytes() > 0);
    assert_eq!(supply.allocated(), table.bytes());
    assert_eq!(walk(&table), walk(&plain));
    table.insert(b"last", 6_000, ValueKind::Put, b"");
    drop(table);
    assert_eq!(supply.allocated(), 0);
}

#[test]
fn a_chain_is_due_once_its_operands_are_as_large_as_their_value() {
    let first_due = |value_bytes: usize| {
        let table = Memtable::new(Arc::default());
        table.insert(b"k", 1, ValueKind::Put, &vec![0; value_bytes]);
        assert_eq!([b"j", b"k"].map(|key| table.operand_room(key, 1)), [0, value_bytes]);
        (2..).position(|seqno| table.insert(b"k", seqno, ValueKind::Merge, &[0; 768]).is_due(32))
    };
    assert_eq!([0, 32 << 10, 33 << 10, 320 << 10].map(first_due), [31, 31, 63, 319].map(Some));
}
