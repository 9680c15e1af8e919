//! Programs on more large rows than they may keep in memory.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_base::random::SplitMix64;
use meridian_crdt::typed::Operation;
use meridian_crdt::typed::items::SortRange;
use meridian_evaluator::{Evaluation, Stop};
use meridian_service::items::{ItemAccess, ItemAction, ItemOperation, ItemRead, ItemWrite};
use meridian_service::{Expiry, KeyPart, Request, Slot, Step};
use meridian_types::{ConflictPolicy, Millis};

use crate::replica::{Replica, Source};
use crate::{START, change_of, found, key, read};

const ITEMS: u8 = 32;

type Items = BTreeMap<Bytes, (Bytes, Option<Millis>)>;

fn access(operation: ItemOperation) -> ItemAccess {
    ItemAccess {
        partition: key("files"),
        policy: ConflictPolicy::Lww,
        is_folded: false,
        deletes_each_item: true,
        operation,
    }
}

fn write(n: u8, action: ItemAction) -> ItemWrite {
    let sort_key = vec![n].into();
    ItemWrite { sort_key, action, context: None, condition: None, if_version: None }
}

fn read_all(evaluation: &mut Evaluation<'_, Source<'_, '_>>) -> Items {
    let (mut items, mut range) = (Items::new(), SortRange::default());
    loop {
        let read = ItemRead { range, limit: 100, ..ItemRead::default() };
        let page = evaluation.items(&access(ItemOperation::Read(read))).unwrap();
        for item in page.items {
            items.insert(item.sort_key, (item.values[0].value.clone(), item.values[0].expires));
        }
        let Some(last) = page.last else { return items };
        range = SortRange::beyond(last, false);
    }
}

#[test]
fn a_program_reads_its_writes_on_rows_whose_values_it_has_dropped() {
    let (replica, mut random, mut model) = (Replica::new(1), SplitMix64::new(1), Items::new());
    for n in 0..ITEMS {
        let value = Bytes::from(vec![n; 512 << 10]);
        model.insert(vec![n].into(), (value.clone(), None));
        let put =
            access(ItemOperation::Write(vec![write(n, ItemAction::Put(value, Expiry::Never))]));
        replica.transact(|it| it.items(&put).map_err(Stop::Failed)).unwrap();
    }
    for round in 0..3 {
        // The last write of this request fails, which reverts the others.
        let touch = |n| write(n, ItemAction::Touch(Expiry::At(START.plus(99_999))));
        let mut failing = Vec::from_iter((0..ITEMS).chain(0..ITEMS).map(touch));
        failing.push(write(0, ItemAction::Put(vec![0; 9 << 20].into(), Expiry::Never)));
        let mut writes = Vec::new();
        for n in (0..ITEMS).chain(0..ITEMS) {
            let (name, until) = (Bytes::from(vec![n]), START.plus(1 + random.below(9_999)));
            let action = match random.below(40) {
                0 => {
                    model.remove(&name);
                    ItemAction::DeleteRange(SortRange::only(name))
                }
                1 => {
                    model.insert(name, ("small".into(), None));
                    ItemAction::Put("small".into(), Expiry::Never)
                }
                _ => {
                    model.entry(name).and_modify(|item| item.1 = Some(until));
                    ItemAction::Touch(Expiry::At(until))
                }
            };
            writes.push(write(n, action));
        }
        let [writes, failing] = [writes, failing].map(|it| access(ItemOperation::Write(it)));
        let (pending, _) = replica
            .transact(|evaluation| {
                evaluation.items(&writes).map_err(Stop::Failed)?;
                assert!(evaluation.items(&failing).is_err());
                Ok(read_all(evaluation))
            })
            .unwrap();
        assert!(pending == model, "round {round}");
        assert!(replica.cost.get().point_reads > usize::from(ITEMS) + 8, "nothing was dropped");
        let (stored, _) = replica.transact(|evaluation| Ok(read_all(evaluation))).unwrap();
        assert!(stored == model, "round {round}");
    }
}

#[test]
fn the_count_of_a_map_follows_a_change_of_many_large_fields() {
    let replica = Replica::new(1);
    let change = |fields: std::ops::Range<u8>, operation: Operation| {
        let step = |n| Step { field: Some(vec![n].into()), ..Step::new(operation.clone()) };
        Request::Change(change_of("map", fields.map(step).collect()))
    };
    let count = |first: &[Request]| {
        let (outcomes, _) = replica.run(&[first, &[read("map", KeyPart::Count)]].concat());
        found(outcomes.last().unwrap()).count
    };
    for first in [0, 16] {
        replica.run(&[change(first..first + 16, Operation::Set(vec![1; 512 << 10].into()))]);
    }
    assert_eq!(count(&[]), 32);
    let short = Operation::Set("short".into());
    assert_eq!(count(&[change(2..32, Operation::Delete), change(28..34, short)]), 8);
    assert_eq!(count(&[]), 8);
}
