use meridian_types::{Incarnation, Millis, NodeId};

use super::*;
use crate::typed::list::is_position;
use crate::{Actor, Dot};

fn rows() -> [StreamRow; 5] {
    let (mut header, id) = (Header::default(), StreamId::new(5, 6));
    let entry = header.append(7, id, vec!["f".into(), "v".into()]);
    let cursors = [(7, id)].into();
    let group = Group { name: "g".into(), entries_read: Some(1), cursors, ..Group::default() };
    let consumer = Consumer { name: "c".into(), seen: Millis(9), active: None };
    let pending = Pending { id, consumer: "c".into(), delivered: Millis(9), count: 2 };
    [header.to_row(), entry.to_row(), group.to_row(), consumer.to_row(b"g"), pending.to_row(b"g")]
}

fn lines(rows: &[StreamRow]) -> String {
    Vec::from_iter(
        rows.iter().map(|(at, value)| format!("{} {}\n", hex::encode(at), hex::encode(value))),
    )
    .concat()
}

#[test]
fn the_format_is_stable() {
    assert_eq!(lines(&rows()), include_str!("version-1.txt"));
}

#[test]
fn the_origins_of_copies_marks_and_starts_are_stable() {
    let [header, _, group, ..] = rows();
    let mut marked = Header::decode(&header.1).unwrap();
    let actor = Actor { node: NodeId(1), incarnation: Incarnation(2) };
    marked.mark_restarted(Dot::new(actor, 2), &[marked.clone()]);
    marked.mark_restored(Dot::new(actor, 3), Some(StreamId::new(5, 6)));
    let mut swept = Group::decode(&restored(&group, None, &marked).unwrap()).unwrap();
    swept.start_here();
    swept.sweep_to(&marked, StreamId::new(5, 6));
    let mut all = vec![marked.to_row(), swept.to_row()];
    for ((position, value), plain) in all.iter().zip([header, group]) {
        assert_eq!(saved(position, value.clone(), &Header::default()), Ok(plain.1));
    }
    all.extend(copy_of(&rows()).unwrap().into_iter().take(3));
    assert_eq!(lines(&all), include_str!("origins-version-1.txt"));
}

#[test]
fn the_origins_of_incarnations_are_stable() {
    let (mut header, writer) = (Header::default(), (7, 8));
    let rows = [5, 6].map(|millis| {
        let entry = header.append_as(writer, Millis(5), StreamId::new(millis, 0), Vec::new());
        [header.to_row(), entry.to_row()]
    });
    assert_eq!(lines(rows.as_flattened()), include_str!("incarnations-version-1.txt"));
}

#[test]
fn rows_are_list_rows_and_damage_is_noticed() {
    assert!(rows().is_sorted());
    for (position, value) in rows() {
        assert!(is_position(&position) && position < END);
        assert!(is_valid(&(position.clone(), value.clone())));
        assert!(!is_valid(&(position.clone(), value.slice(..value.len() - 1))));
        assert!(!is_valid(&(position, [&[2], &value[1..]].concat().into())));
    }
}

#[test]
fn datacenters_generate_different_ids() {
    let sequence = |from, lane| StreamId::new(1, from).in_lane(lane).sequence();
    assert_eq!([sequence(0, 0), sequence(7, 0), sequence(7, 2)], [0, 7, 2_000_000]);
    assert_eq!([sequence(2_000_001, 2), sequence(2_000_001, 0)], [2_000_001, 64_000_000]);
    assert_eq!(sequence(u64::MAX, 0), u64::MAX);
}

#[test]
fn deliveries_add_up_but_a_position_that_was_set_skips_nothing() {
    let at = |epoch, cursors: [u128; 2]| Group {
        epoch,
        cursors: (0..).zip(cursors.map(StreamId)).collect(),
        ..Group::default()
    };
    assert_eq!(at(1, [5, 2]).join(at(1, [3, 4])), at(1, [5, 4]));
    assert_eq!(at(1, [5, 2]).join(at(2, [3, 4])), at(2, [3, 2]));
}

#[test]
fn progress_names_its_anchor_in_cursors_that_the_last_one_overrides() {
    let anchor = Anchor::from_ids(&[(1, 2), (3, 4), (5, 0)].map(|(a, b)| StreamId::new(a, b)));
    let (anchors, group) = (Vec::from_iter(anchor), Group::decode(&rows()[2].1).unwrap());
    let value = group.encode_with_anchors(&anchors);
    assert_eq!(value, include_bytes!("progress-version-1.bin")[..]);
    assert_eq!(Group::decode_with_anchors(&value), Ok((group, anchors)));
    assert!(Group::decode(&value.slice(..15)).is_err());
}
