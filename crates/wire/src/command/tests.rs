//! Programs keep their bytes, and invalid requests keep their errors.

use meridian_crdt::Context;
use meridian_service::RequestError;
use meridian_service::items::ItemAction;

use super::*;
use crate::client::{Defaults, IntoRequest};

const KEY: Bytes = Bytes::from_static(b"k");

fn bytes_of(program: &Program) -> Bytes {
    let WireProgram::Commands(bytes) = encode(program) else { panic!("{program:?}") };
    assert_eq!(decode_commands(bytes.clone()).as_ref(), Ok(program));
    bytes
}

fn put() -> Write {
    Write::put("s".into(), "v".into(), Expiry::TableDefault)
}

fn step(action: StepAction) -> Step {
    Step { key: KEY, action, lifetime: Lifetime::DEFAULT, context: None }
}

#[test]
fn operations_keep_the_bytes_of_protocol_5() {
    let write =
        |is_restore| Program::WriteItems { partition: KEY, writes: [put()].into(), is_restore };
    let steps = |action, on_items| Program::Steps { steps: [step(action)].into(), on_items };
    let cases: [(_, &[u8]); 10] = [
        (Program::Merged(vec![KEY, Bytes::new()]), b"Merged\0\x01k\0"),
        (Program::ReadItems(Read::one(KEY, "s".into()).into()), b"Items/Read\0\x1a\x01k\x4a\x01s"),
        (write(false), b"Items/Write\0\x1a\x01k\x22\x06\x0a\x01s\x12\x01v"),
        (write(true), b"Items/Restore\0\x1a\x01k\x22\x06\x0a\x01s\x12\x01v"),
        (steps(StepAction::Add(-1), false), b"Batches/Keys\0\x0a\x05\x12\x01k\x30\x01"),
        (
            steps(StepAction::Item(put().into()), true),
            b"Batches/Items\0\x0a\x0b\x12\x01k\x2a\x06\x0a\x01s\x12\x01v",
        ),
        (Program::GetBounded(KEY), b"BoundedCounters/Get\0\x1a\x01k"),
        (
            Program::AddBounded { key: KEY, amount: 1, bound: Some(0) },
            b"BoundedCounters/Add\0\x1a\x01k\x20\x02\x28\0",
        ),
        (
            Program::GiveShare { key: KEY, to: DcId(1), needed: 2 },
            b"BoundedCounters/Give\0\0\x01\0\0\0\0\0\0\0\x02k",
        ),
        (Program::ReclaimShares(KEY), b"BoundedCounters/Reclaim\0k"),
    ];
    for (program, expected) in cases {
        assert_eq!(bytes_of(&program), [&b"\xff\0op"[..], expected].concat());
    }
    assert_eq!(bytes_of(&Program::Commands(KEY)), KEY);
}

#[test]
fn every_field_survives_forwarding() {
    let [start, end, prefix, equals, typed_start, typed_end] =
        ["a", "b", "c", "d", "e", "f"].map(Bytes::from);
    let range =
        Range { start, end: Some(end), prefix, equals: Some(equals), typed_start, typed_end };
    for flag in 0..3 {
        let (reverse, count_only, with_context) = (flag == 0, flag == 1, flag == 2);
        let (range, cursor, one) = (range.clone(), Some("<".into()), Read::one(KEY, "s".into()));
        let read = Read { range, cursor, limit: 7, reverse, count_only, with_context, ..one };
        bytes_of(&Program::ReadItems(Read { function: Some(9), ..read.clone() }.into()));
        bytes_of(&Program::ReadItems(read.into()));
    }
    let fixed = [Expiry::Never, Expiry::At(Millis(5)), Expiry::Keep].map(Lifetime::Fixed);
    let others = [Lifetime::After(6), Lifetime::Ambiguous(7), Lifetime::Unknown(8)];
    let [absent, present] = [Condition::Absent, Condition::Present].map(Presence::Required);
    let (range, unknown) = (WriteAction::DeleteRange(range.into()), Presence::Unknown(9));
    let mut steps = Vec::new();
    for lifetime in fixed.into_iter().chain(others) {
        let items = [
            (WriteAction::Check, absent),
            (WriteAction::Touch, present),
            (WriteAction::Delete, unknown),
            (WriteAction::Invalid, absent),
            (range.clone(), Presence::Any),
        ];
        let items = items.map(|(action, presence)| {
            let (context, if_version) = (Some(KEY), Some("1f".to_owned()));
            StepAction::Item(
                Write { action, lifetime, context, presence, if_version, ..put() }.into(),
            )
        });
        let keys = [StepAction::Put("v".into()), StepAction::Delete, StepAction::Missing];
        let actions = items.into_iter().chain(keys);
        steps.extend(actions.map(|it| Step { lifetime, context: Some("c".into()), ..step(it) }));
    }
    bytes_of(&Program::Steps { steps: steps.into(), on_items: true });
}

#[test]
fn an_item_and_a_key_agree_on_expiries_and_conditions() {
    let now = Millis(100);
    let defaults =
        Defaults { consistency: meridian_types::ConsistencyLevel::One, page_rows: 1, now };
    let numbers = (0..6).flat_map(|kind| [(kind, 0, 0), (kind, 5, 0), (1, 0, kind)]);
    for (kind, millis, condition) in numbers {
        let (expiry, mut item) = (Some(v1::Expiry { kind, millis }), write_message(&put()));
        (item.expiry, item.condition) = (expiry, condition);
        let of_item =
            write_of(item).resolve(now, &|_: &[u8], _: &[u8]| Ok(Context::default())).map(|it| {
                let ItemAction::Put(_, expiry) = it.action else { panic!("{it:?}") };
                (expiry, it.condition)
            });
        let item = Some(v1::Write { key: KEY, value: Some(KEY), expiry, ..Default::default() });
        let key = v1::PutRequest { table: "a.b".into(), item, condition, ..Default::default() };
        let of_key: Result<_, RequestError> = key.into_request(&defaults).map(|it| {
            let Request::Put(put) = it else { panic!("{it:?}") };
            (put.item.expiry, put.condition)
        });
        assert_eq!(of_item, of_key);
    }
}

#[test]
fn unknown_damaged_and_oversized_operations_are_refused() {
    let decode = |rest: &[u8]| decode_commands([MARK, rest].concat().into());
    assert!(matches!(decode(b"Items/Other\0"), Err(WireFault::Invalid { .. })));
    assert!(matches!(decode(b"BoundedCounters/Give\0\x01"), Err(WireFault::Invalid { .. })));
    assert!(matches!(decode(b"Items/Write\0\x22\x05"), Err(WireFault::Protobuf(_))));
    let empty_writes = b"\x22\0".repeat(MAX_PARTS + 1);
    let oversized = decode(&[&b"Items/Write\0"[..], &empty_writes].concat());
    assert_eq!(oversized, Err(WireFault::TooManyParts));
}
