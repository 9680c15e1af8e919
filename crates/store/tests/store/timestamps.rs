//! Timestamps order the writes that different replicas mint within one millisecond.

use meridian_store::{Reserved, Reserving};
use meridian_types::{BatchId, KeptAs, WriteId};

use super::*;

const TABLE: &str = "ks.lww";

#[test]
fn a_replica_that_missed_a_write_of_the_same_millisecond_overwrites_it() {
    let (first, second) = (Node::new(2), Node::new(1));
    first.store.set_fine_clock(|_| 100);
    second.store.set_fine_clock(|_| 400);
    (0..100).for_each(|_| _ = first.put(TABLE, "other", "busy", WriteContext::None));
    let old = first.put(TABLE, "k", "old", WriteContext::None).delta;
    let new = second.put(TABLE, "k", "new", WriteContext::None).delta;
    assert_eq!((old.entry.stamp.millis(), new.entry.stamp.millis()), (NOW, NOW));
    second.store.apply(&second.row(TABLE, "k"), &old, None, NOW).unwrap();
    assert_eq!(values(&second.read(TABLE, "k")), ["new"]);
}

#[test]
fn the_tombstone_of_a_move_sorts_between_its_version_and_the_next_put() {
    let (mover, writer) = (Node::new(2), Node::new(1));
    let row = mover.row(TABLE, "k");
    // The mover's clock is ahead, so the writer's timestamps only count.
    let old = mover.store.mint(&row, write("old", WriteContext::None), NOW.plus(5)).unwrap().delta;
    writer.store.apply(&row, &old, None, NOW).unwrap();
    let new = writer.put(TABLE, "k", "new", WriteContext::None).delta;
    let asked = Reserving {
        row: &row,
        write_id: WriteId::from_bytes([1; 16]),
        keeper: NodeId(2),
        kept_as: KeptAs::Batch(BatchId(WriteId::from_bytes([2; 16]).0)),
        holders: Vec::new(),
        over_what_is_here: true,
        must_win: true,
    };
    let reserved = mover.store.reserve_as_of(asked, Some(Hlc::ZERO), NOW.plus(5)).unwrap();
    let Reserved::Dot { not_below: tombstone, .. } = reserved else { panic!("{reserved:?}") };
    assert!(old.entry.stamp < tombstone && tombstone < new.entry.stamp);
}
