//! What commands on a partition cost, and what they store.

use bytes::Bytes;
use meridian_crdt::typed::items::{Deleted, Position, SortRange};
use meridian_crdt::{Context, Entry, Row};
use meridian_evaluator::Stop;
use meridian_service::items::{
    ItemAccess, ItemAction, ItemOperation, ItemOutcome, ItemRead, ItemWrite,
};
use meridian_service::{Expiry, Slot};
use meridian_types::ConflictPolicy;

use crate::key;
use crate::replica::{Group, Replica};

fn name(n: u16) -> Bytes {
    n.to_be_bytes().to_vec().into()
}

fn run(replica: &Replica, operation: ItemOperation) -> (ItemOutcome, Group) {
    let access = ItemAccess { partition: key("room"), policy: ConflictPolicy::Lww, operation };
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
    let read = ItemRead { range: SortRange::default(), reverse, limit, with_context: false };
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
    assert_eq!(replica.cost.get().scanned_rows, 20);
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
    assert_eq!(entry.value, Some(fixture.into()));
    let decode = |bytes: &'static [u8]| {
        Deleted::of(&Row::new([Entry { value: Some(bytes.into()), ..entry }], Context::default()))
    };
    assert_eq!(decode(fixture).unwrap().at(&name(18)).len(), 20);
    assert!((2..fixture.len()).all(|end| decode(&fixture[..end]).is_err()));
    assert_eq!(Position::Deleted.encoded(), b"\x02\0I\0"[..]);
    assert_eq!(Position::Item(ConflictPolicy::Lww, b"k").encoded(), b"\x02\0I\x02k"[..]);
}
