//! Lists: a model of one replica, conflicts between several, and the work of a push and a pop.

use std::collections::BTreeSet;

use bytes::Bytes;
use meridian_base::random::SplitMix64;
use meridian_crdt::typed::list::Side::{Left, Right};
use meridian_crdt::typed::list::{COMPONENT_BYTES, Positions, Side};
use meridian_crdt::typed::{Kind, Operation, Subkey};
use meridian_service::{KeyPart, ListCommand, ListOperation, ListOutcome, Mistyped, Slot};
use meridian_types::{Hlc, NodeId, RowName};

use crate::replica::{Cost, Group, Replica, key_command};
use crate::{START, change, found, key, read};

const ALL: ListOperation = ListOperation::Range { start: 0, stop: -1 };

fn push(side: Side, values: &str) -> ListOperation {
    let values = values.split(' ').map(|value| Bytes::from(value.to_owned())).collect();
    ListOperation::Push { side, values, only_existing: false }
}

fn many(side: Side, count: usize) -> ListOperation {
    ListOperation::Push { side, values: vec!["job".into(); count], only_existing: false }
}

const fn pop(side: Side, count: u64) -> ListOperation {
    ListOperation::Pop { side, count }
}

impl Replica {
    fn list(&self, operation: ListOperation) -> (ListOutcome, Group) {
        let command = ListCommand::new(key("l"), operation);
        match self.transact(|evaluation| evaluation.run_list(&command)).unwrap() {
            (meridian_service::Results::List(outcome), group) => (outcome, group),
            other => panic!("{other:?}"),
        }
    }

    fn shown(&self) -> String {
        let (ListOutcome { values, length, .. }, _) = self.list(ALL);
        assert_eq!(length, values.len() as u64);
        String::from_utf8(values.join(&b' ')).unwrap()
    }

    fn receive(&self, group: &Group) {
        if !group.is_empty() {
            self.store.apply_group(group, None, self.now.get()).unwrap();
        }
    }
}

/// A random operation with fresh values, and its effect on a vector.
fn step(random: &mut SplitMix64, model: &mut Vec<Bytes>, fresh: &mut u32) -> ListOperation {
    let mut value = || {
        *fresh += 1;
        Bytes::from(fresh.to_string())
    };
    let (side, at) = ([Left, Right][random.index(2)], random.index(model.len().max(1)));
    let index = i64::try_from(at).unwrap();
    match random.below(if model.is_empty() { 1 } else { 12 }) {
        0..4 => {
            let values: Vec<_> = (0..=random.below(3)).map(|_| value()).collect();
            for value in &values {
                model.insert(if side == Left { 0 } else { model.len() }, value.clone());
            }
            ListOperation::Push { side, values, only_existing: false }
        }
        4 | 5 => {
            model.remove(if side == Left { 0 } else { model.len() - 1 });
            pop(side, 1)
        }
        6..9 => {
            let (pivot, value) = (model[at].clone(), value());
            model.insert(at + usize::from(side == Right), value.clone());
            ListOperation::Insert { side, pivot, value }
        }
        9 => {
            model[at] = value();
            ListOperation::Set { index, value: model[at].clone() }
        }
        10 => ListOperation::Remove { value: model.remove(at), from: side, count: 0 },
        _ => {
            model.drain(..at / 4);
            ListOperation::Trim { start: index / 4, stop: -1 }
        }
    }
}

#[test]
fn a_program_of_list_commands_behaves_like_a_vector() {
    for seed in 0..10 {
        let (random, replica) = (&mut SplitMix64::new(seed), Replica::new(1));
        let (mut model, mut fresh) = (Vec::new(), 0);
        for _ in 0..40 {
            let deletes = random.below(10) == 0;
            model.retain(|_| !deletes);
            let steps: Vec<_> = (0..=random.below(6))
                .map(|_| (step(random, &mut model, &mut fresh), model.clone()))
                .collect();
            let run = replica.transact(|slot| {
                if deletes {
                    slot.command(&key_command(&change("l", [Operation::Clear])))?;
                }
                for (operation, expected) in &steps {
                    slot.list(&ListCommand::new(key("l"), operation.clone())).unwrap();
                    let pending = slot.list(&ListCommand::new(key("l"), ALL)).unwrap();
                    assert_eq!(&pending.values, expected, "seed {seed}: {operation:?}");
                }
                Ok(())
            });
            run.unwrap();
            assert_eq!(replica.list(ALL).0.values, model, "seed {seed}");
        }
    }
}

/// Replicas with different clocks write while they receive each other's deltas in any order.
#[test]
fn replicas_converge_and_keep_every_element_that_nobody_removed() {
    for seed in 0..20 {
        let (random, replicas) = (&mut SplitMix64::new(seed), [1, 2, 3].map(Replica::new));
        let mut inboxes: [Group; 3] = Default::default();
        let (mut fresh, mut written, mut removed) = (0, BTreeSet::new(), BTreeSet::new());
        for round in 0..90 {
            let at = random.index(3);
            let replica = &replicas[at];
            // The third clock is too far ahead for the others to follow.
            replica.now.set(START.plus(round + [0, 40, 86_400_000][at]));
            random.shuffle(&mut inboxes[at]);
            let late = random.index(inboxes[at].len() + 1) / 2;
            for (row, delta) in inboxes[at].split_off(late) {
                replica.store.apply(&row, &delta, None, START.plus(86_400_000)).unwrap();
            }
            let before = replica.list(ALL).0.values;
            let mut after = before.clone();
            let operation = step(random, &mut after, &mut fresh);
            // A concurrent `LSET` of the same element may replace this one's value.
            if !matches!(operation, ListOperation::Set { .. }) {
                written.extend(after.iter().filter(|it| !before.contains(it)).cloned());
            }
            let (_, group) = replica.list(operation);
            assert_eq!(replica.list(ALL).0.values, after, "seed {seed}, round {round}");
            removed.extend(before.into_iter().filter(|value| !after.contains(value)));
            let others = inboxes.iter_mut().enumerate().filter(|(other, _)| *other != at);
            others.for_each(|(_, inbox)| inbox.extend(group.clone()));
        }
        for (replica, inbox) in replicas.iter().zip(&inboxes) {
            for (row, delta) in inbox {
                replica.store.apply(row, delta, None, START.plus(86_400_000)).unwrap();
            }
        }
        let [first, second, third] = replicas.each_ref().map(|it| it.list(ALL).0.values);
        assert!(first == second && second == third, "seed {seed}");
        let left: BTreeSet<_> = first.iter().cloned().collect();
        assert_eq!(left.len(), first.len(), "seed {seed}: an element is there twice");
        for value in &written {
            assert_ne!(left.contains(value), removed.contains(value), "seed {seed}: {value:?}");
        }
    }
}

fn parse(command: &str) -> ListOperation {
    let value = |text: &str| Bytes::from(text.to_owned());
    match command.split(' ').collect::<Vec<_>>()[..] {
        ["RPUSH", ref values @ ..] => push(Right, &values.join(" ")),
        ["LPUSH", ref values @ ..] => push(Left, &values.join(" ")),
        ["LPOP"] => pop(Left, 1),
        ["LSET", "0", new] => ListOperation::Set { index: 0, value: value(new) },
        ["LINSERT", "AFTER", pivot, new] => {
            ListOperation::Insert { side: Right, pivot: value(pivot), value: value(new) }
        }
        ["LTRIM", "0", "0"] => ListOperation::Trim { start: 0, stop: 0 },
        ["DEL"] => ListOperation::Trim { start: 1, stop: 0 },
        _ => panic!("unknown command {command}"),
    }
}

#[test]
fn concurrent_commands_merge_as_the_manual_says() {
    let page = include_str!("../../../../docs/data-types.md");
    let lines = page.lines().skip_while(|line| !line.starts_with("| from "));
    let cells = |line: &str| -> Vec<String> {
        line.trim_matches('|').split('|').map(|it| it.trim().replace(['`', '–'], "")).collect()
    };
    let table: Vec<_> = lines.take_while(|line| line.starts_with('|')).map(cells).collect();
    assert_eq!(table.len(), 9);
    for row in &table[2..] {
        for (later, expected) in table[0].iter().zip(row).skip(1) {
            let (eu, us) = (Replica::new(2), Replica::new(1));
            us.receive(&eu.list(parse(&table[0][0]["from ".len()..])).1);
            eu.now.set(START.plus(1));
            us.now.set(START.plus(2));
            let (from_eu, from_us) = (eu.list(parse(&row[0])).1, us.list(parse(later)).1);
            eu.receive(&from_us);
            us.receive(&from_eu);
            assert_eq!([&eu.shown(), &us.shown()], [expected; 2], "{} and {later}", row[0]);
        }
    }
}

#[test]
fn a_list_and_a_register_are_different_types() {
    let replica = Replica::new(1);
    replica.list(push(Right, "a"));
    let assign = change("l", [Operation::Assign("r".into())]);
    for request in [&assign, &read("l", KeyPart::Members(Kind::MvRegister, Vec::new()))] {
        assert_eq!(replica.one(request), Err(Mistyped::OtherKind.into()));
    }
    let page = read("l", KeyPart::Page { after: None, limit: 5 });
    assert!(found(&replica.one(&page).unwrap()).is_list());
    replica.list(pop(Left, 1));
    replica.one(&assign).unwrap();
    assert!(!found(&replica.one(&page).unwrap()).is_list());
    let pushed = replica.transact(|it| Ok(it.list(&ListCommand::new(key("l"), push(Left, "b")))));
    assert_eq!(pushed.unwrap().0, Err(Mistyped::OtherKind.into()));
}

#[test]
fn repeated_insertions_at_one_place_do_not_lengthen_positions() {
    let positions = |time| Positions::new(Hlc(time), NodeId(1));
    for keeps_left in [false, true] {
        let mut ends = [0, 1].map(|n| positions(1).pushed(Right, n));
        for time in 2..1_000 {
            let between = positions(time).between(Some(&ends[0]), Some(&ends[1])).unwrap();
            assert!(ends[0] < between && between < ends[1]);
            assert_eq!(between.len(), 2 * COMPONENT_BYTES);
            ends[usize::from(keeps_left)] = between;
        }
    }
}

/// What a push and a pop at each end read and write.
fn work(replica: &Replica) -> Vec<(Cost, Vec<usize>)> {
    let before = replica.preparations.get();
    let each = [push(Right, "x"), pop(Left, 1), push(Left, "x"), pop(Right, 1)].map(|operation| {
        let (_, group) = replica.list(operation);
        (replica.cost.get(), group.iter().map(|(row, _)| row.key.len()).collect())
    });
    assert_eq!(replica.preparations.get(), before, "the list was scanned");
    each.into()
}

#[test]
fn a_push_and_a_pop_cost_the_same_whatever_the_length_and_history() {
    let (short, mut long) = (Replica::new(1), Replica::new(1));
    short.list(many(Right, 10));
    let expected = work(&short);
    assert!(expected.iter().all(|(cost, rows)| cost.scans == 0 && rows.len() == 1), "{expected:?}");
    // No tombstone is collected: they lie at both ends and in the middle.
    for side in [Left, Right, Left, Right] {
        long.list(many(side, 5_000));
        long.list(pop(side, 2_000));
    }
    assert_eq!(work(&long), expected);
    long = long.restarted();
    assert_eq!(work(&long), expected, "after a restart");
    assert_eq!(long.list(ALL).0.values.len(), 12_000);

    let (drained, group) = long.list(pop(Left, 20_000));
    let subkey = Subkey::from_bytes(&RowName::split(&group[0].0.key).unwrap().1).unwrap();
    assert_eq!((drained.length, subkey.list_position().unwrap().len()), (0, COMPONENT_BYTES));
    assert_eq!(work(&long.restarted()), work(&Replica::new(1)), "drained, after a restart");
}

/// Positions are stored, and exported.
#[test]
fn positions_have_a_stable_encoding() {
    let positions = Positions::new(Hlc(0x0102), NodeId(3));
    let right = b"\x80\0\0\0\0\0\x01\x02\0\0\0\x03\0\x04";
    let left = b"\x7f\xff\xff\xff\xff\xff\xfe\xfd\0\0\0\x03\xff\xfb";
    assert_eq!([Right, Left].map(|side| positions.pushed(side, 4)), [&right[..], &left[..]]);
    let subkey = Subkey::of_list(positions.pushed(Right, 4)).to_bytes();
    assert_eq!(subkey, [&[2][..], &right[..]].concat());
    let in_field = [&[7, 1, b'f'][..], &subkey[..]].concat();
    for invalid in [subkey[..14].to_vec(), in_field] {
        assert!(Subkey::from_bytes(&invalid.into()).is_err());
    }
}

#[test]
fn reading_a_queue_does_not_scan_its_popped_elements_again() {
    let (replica, all) = (Replica::new(1), read("l", KeyPart::Page { after: None, limit: 9 }));
    replica.list(many(Right, 500));
    replica.list(pop(Left, 500));
    replica.one(&all).unwrap();
    for (operation, length) in (0..20).flat_map(|_| [(many(Right, 1), 1), (pop(Left, 1), 0)]) {
        replica.list(operation);
        assert_eq!(found(&replica.one(&all).unwrap()).elements.len(), length);
        assert!(replica.cost.get().scanned_rows < 3, "{:?}", replica.cost.get());
    }
}
