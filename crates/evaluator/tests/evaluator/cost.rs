//! How many rows commands read.

use bytes::Bytes;
use meridian_crdt::typed::Operation::{Add, Clear, Expire, Insert, Remove, Score, Set, Unscore};
use meridian_crdt::typed::{Kind, Selection, Span};
use meridian_service::{End, KeyPart, Request, Step};

use crate::replica::{Cost, Group, Replica};
use crate::{START, change, change_of, found, get, pop, read, select, texts};

const MEMBERS: u32 = 3_000;

fn name(n: u32) -> Bytes {
    format!("m{n:05}").into()
}

#[test]
fn a_command_on_an_existing_string_reads_two_rows_and_scans_nothing() {
    let replica = Replica::new(1);
    replica.run(&[change("k", [Set("1".into())])]);
    for request in [get("k"), change("k", [Set("2".into())]), change("k", [Add(1)])] {
        replica.one(&request).unwrap();
        assert_eq!(replica.cost.get(), Cost { point_reads: 2, scans: 0, scanned_rows: 0 });
    }
}

#[test]
fn counts_ranks_and_pops_of_a_large_set_scan_it_once_even_after_pending_writes() {
    let replica = Replica::new(1);
    replica.run(&[change("z", (0..MEMBERS).map(|n| Score(name(n), n.into())))]);
    replica.run(&[pop("z", End::Lowest, 1_000)]);
    let (outcomes, _) = replica.run(&[
        change("z", [Score("first".into(), -1.0), Score(name(MEMBERS - 1), 0.0)]),
        read("z", KeyPart::Count),
        select("z", Span::Member(name(1_000)), 1),
        pop("z", End::Lowest, 3),
        read("z", KeyPart::Count),
    ]);
    assert_eq!([1, 2, 4].map(|at| found(&outcomes[at]).count), [2_001, 2, 1_998]);
    assert_eq!(texts(&outcomes[3]), ["first", "m02999", "m01000"]);
    assert!(replica.cost.get().scanned_rows < 100, "{:?}", replica.cost.get());
    assert_eq!(replica.preparations.get(), 1);
}

#[test]
fn a_rank_in_a_set_beyond_its_index_takes_one_pass_per_part() {
    const LEN: u32 = 17_000;
    let (replica, long) = (Replica::new(1), |n: u32| Bytes::from(format!("{n:<4000}")));
    for first in (0..LEN).step_by(1_000) {
        replica.run(&[change("z", (first..first + 1_000).map(|n| Score(long(n), n.into())))]);
    }
    let ranks = |n: u32| {
        let selection =
            |reversed| Selection { span: Span::Member(long(n)), reversed, skip: 0, count: 1 };
        let reads =
            [false, true].map(|it| read("z", KeyPart::Selected(Kind::SortedSet, selection(it))));
        let (outcomes, _) = replica.run(&reads);
        ([0, 1].map(|at| found(&outcomes[at]).count), replica.preparations.get())
    };
    assert_eq!(ranks(100), ([100, 16_899], 1));
    // These are outside the indexed part, at both ends.
    replica.run(&[change("z", [Unscore(long(0)), Unscore(long(1)), Score(long(LEN), 1e9)])]);
    assert_eq!(ranks(9_000), ([8_998, 8_000], 1));
    assert_eq!(ranks(0), ([0, 0], 1), "a missing member needs no part");
    assert_eq!(ranks(LEN), ([16_998, 0], 2));
}

#[test]
fn a_large_set_is_counted_once() {
    let replica = Replica::new(1);
    replica.run(&[change("s", (0..MEMBERS).map(|n| Insert(name(n))))]);
    for round in 1..=3 {
        let added = change("s", [Insert(name(MEMBERS + round))]);
        let (outcomes, _) = replica.run(&[added, read("s", KeyPart::Count)]);
        assert_eq!(found(&outcomes[1]).count, u64::from(MEMBERS + round));
        assert!(replica.cost.get().scanned_rows < 10, "{:?}", replica.cost.get());
    }
    assert_eq!(replica.preparations.get(), 1);
    let (outcomes, _) =
        replica.run(&[change("s", [Clear, Insert(name(1))]), read("s", KeyPart::Count)]);
    assert_eq!((found(&outcomes[1]).count, replica.preparations.get()), (1, 1));
}

#[test]
fn tombstones_before_the_first_member_are_not_scanned() {
    let replica = Replica::new(1);
    replica.run(&[change("s", (0..MEMBERS).map(|n| Insert(name(n))))]);
    replica.run(&[change("s", (0..MEMBERS - 1).map(|n| Remove(name(n))))]);
    replica.run(&[change("s", [Insert(name(MEMBERS))])]);
    assert!(replica.cost.get().scanned_rows < 100, "{:?}", replica.cost.get());
}

#[test]
fn commands_on_an_emptied_collection_do_not_scan_its_tombstones_again() {
    type Edit = fn(Bytes) -> Step;
    let families: [(Edit, Edit); 5] = [
        (|it| Step::new(Insert(it)), |it| Step::new(Remove(it))),
        (|it| Step::new(Score(it, 1.0)), |it| Step::new(Unscore(it))),
        (|it| Step::of_field(it, Set("v".into())), |it| Step::of_field(it, Clear)),
        (|it| Step::of_field(it, Add(1)), |it| Step::of_field(it, Clear)),
        (|it| Step::of_field(name(0), Insert(it)), |it| Step::of_field(name(0), Remove(it))),
    ];
    for ((add, remove), left) in families.into_iter().flat_map(|it| [(it, 0), (it, 2)]) {
        let replica = Replica::new(1);
        let edit = |edit: Edit, numbers: Vec<u32>| {
            Request::Change(change_of("k", numbers.into_iter().map(name).map(edit).collect()))
        };
        let removed = (0..500).filter(|n| ![200, 400][..left].contains(n));
        let all = read("k", KeyPart::Page { after: None, limit: 100 });
        replica.run(&[edit(add, (0..500).collect())]);
        replica.run(&[edit(remove, removed.collect())]);
        replica.one(&all).unwrap();
        let run = |request: &Request| {
            let outcome = replica.one(request).unwrap();
            assert!(replica.cost.get().scanned_rows < 12, "{request:?}: {:?}", replica.cost.get());
            outcome
        };
        for n in (1..900).step_by(30) {
            for (step, members) in [(add, left + 1), (remove, left)] {
                run(&edit(step, vec![n]));
                assert_eq!(found(&run(&all)).elements.len(), members);
                assert_eq!(found(&run(&read("k", KeyPart::Kind))).kind.is_some(), members > 0);
                assert_eq!(found(&run(&read("k", KeyPart::Count))).count > 0, members > 0);
            }
        }
    }
}

#[test]
fn expired_members_are_passed_once_and_return_with_a_late_renewal() {
    let (replica, other) = (Replica::new(1), Replica::new(2));
    let send = |to: &Replica, group: Group| {
        group.iter().for_each(|(row, delta)| _ = to.store.apply(row, delta, None, START).unwrap());
    };
    let first = change("s", [Insert(name(0)), Expire(Some(START.plus(10)))]);
    for request in [first, change("s", (1..300).map(|n| Insert(name(n))))] {
        send(&other, replica.run(&[request]).1);
    }
    replica.now.set(START.plus(10));
    let all = read("s", KeyPart::Page { after: None, limit: 1_000 });
    replica.run(&[change("s", [Insert(name(300))])]);
    assert_eq!(texts(&replica.one(&all).unwrap()), ["m00300"]);
    assert!(replica.cost.get().scanned_rows < 5, "{:?}", replica.cost.get());
    send(&replica, other.run(&[change("s", [Expire(None)])]).1);
    assert_eq!(texts(&replica.one(&all).unwrap()).len(), 301);
}
