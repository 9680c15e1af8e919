//! Entries that a copy, restore or import writes where a group has already read.
//!
//! The writers here have no incarnations, so unrelated entries share their origins.

use bytes::Bytes;
use meridian_crdt::typed::stream::{Group, HEADER, StreamRow};
use meridian_crdt::typed::{Forecast, Mask, Rebuild, Stage, Subkey, Timeline};
use meridian_crdt::{Actor, Dot, Row, VnodeClock};
use meridian_types::{Hlc, Incarnation, NodeId};

use super::cases::{CREATE, EU, READ, READ_ONE, US};
use super::world::World;

const OLD: &str = "XADD s 1 f v;XADD s 2 f v";

fn after(commands: &str) -> World {
    let mut world = World::before_upgrade();
    world.each(US, commands);
    world.heal();
    world
}

/// The rows of `s`, as a backup saves them. The key must never have been deleted.
pub(super) fn saved(world: &World) -> Vec<StreamRow> {
    let mut forecast = Forecast::without_head(world.now);
    let save = |((_, subkey), row): (&(Bytes, Bytes), &Row)| {
        let subkey = Subkey::from_bytes(subkey).ok()?;
        if subkey.list_position() == Some(&HEADER) {
            forecast.take_header(&Mask::default(), row).unwrap();
        }
        let mut timeline =
            forecast.timelines(&Mask::default(), (&subkey, row), None).unwrap().pop()?;
        Some((subkey.list_position()?.clone(), timeline.stages.remove(0).value))
    };
    world.dcs[US].rows.iter().filter_map(save).collect()
}

/// Restores rows in eu, as a backup does if their lifetimes differ.
fn restore_timelines(world: &mut World, rows: Vec<StreamRow>) {
    before_and_from_groups(rows).into_iter().for_each(|rows| rebuild(world, rows));
}

fn before_and_from_groups(rows: Vec<StreamRow>) -> [Vec<StreamRow>; 2] {
    rows.into_iter().partition(|row| row.0 < Group::range().start).into()
}

fn rebuild(world: &mut World, rows: Vec<StreamRow>) {
    world.now = world.now.plus(1);
    let actor = Actor { node: NodeId(9), incarnation: Incarnation(world.now.0) };
    let (clock, now, mut counter) = (VnodeClock::default(), world.now, 0);
    let mut mint = || {
        counter += 1;
        (Dot::new(actor, counter), Hlc::new(now, 9))
    };
    let name = |subkey: &Subkey| (Bytes::from("s"), Bytes::from(subkey.to_bytes()));
    let head = world.dcs[EU].rows.get(&name(&Subkey::head(None))).cloned();
    let mut rebuild = Rebuild::new(head.unwrap_or_default(), &clock, now, &mut mint).unwrap();
    if let Some(header) = world.dcs[EU].rows.get(&name(&Subkey::of_list(HEADER))) {
        rebuild.take_header(header).unwrap();
    }
    for (position, value) in rows {
        let subkey = Subkey::of_list(position);
        let row = world.dcs[EU].rows.get(&name(&subkey)).cloned().unwrap_or_default();
        let timeline = Timeline { key_deadline: None, stages: vec![Stage { value, until: None }] };
        rebuild.add((&subkey, &row), &Row::default(), &timeline).unwrap();
    }
    let deltas = Vec::from_iter(rebuild.finish().into_iter().map(|it| (name(&it.0), it.1)));
    world.dcs[US].in_flight.push(deltas.clone());
    world.dcs[EU].apply(deltas);
}

/// Restores each row by itself, in the worst order that keeps the groups after the entries.
fn restore_backwards(world: &mut World, rows: Vec<StreamRow>) {
    let rows = before_and_from_groups(rows).into_iter().flat_map(|rows| rows.into_iter().rev());
    rows.for_each(|row| world.restore(EU, vec![row]));
}

pub(super) const RESTORES: [fn(&mut World, Vec<StreamRow>); 2] =
    [restore_backwards, restore_timelines];

#[test]
fn a_group_delivers_the_entries_of_a_concurrent_copy() {
    for copy in ["RENAME old s", "COPY old s"] {
        let mut world = after("XADD old 1 f v;XADD old 2 f v");
        world.each(EU, copy);
        world.each(US, &format!("XADD s 3 f v;{CREATE};{READ}"));
        world.heal();
        assert!(world.run(US, "XINFO GROUPS s").ends_with("lag 2"));
        assert_eq!(world.run(US, READ), "s 1-0 f v 2-0 f v");
        assert!(world.run(US, "XINFO GROUPS s").ends_with("entries-read 3 lag 0"));
    }
}

#[test]
fn a_copied_group_delivers_the_entries_of_a_concurrent_writer() {
    let mut world = after("XADD old 2 f v;XGROUP CREATE old g $");
    world.each(EU, "RENAME old s");
    world.each(US, "XADD s 1 f w;XADD s 2 f w");
    world.heal();
    assert_eq!(world.run(US, "XLEN s"), "3");
    assert_eq!(world.run(US, READ), "s 1-0 f w 2-0 f w");
}

#[test]
fn equal_copies_count_once_and_keep_the_position_of_a_group() {
    let mut world = after(&format!("{OLD};{CREATE};{READ_ONE};RENAME s old"));
    for dc in [US, EU] {
        world.each(dc, "RENAME old s");
    }
    world.heal();
    world.each(US, "XADD s 3 f v");
    assert!(world.run(US, "XINFO GROUPS s").ends_with("entries-read 1 lag 2"));
    assert_eq!(world.run(US, READ), "s 2-0 f v 3-0 f v");
}

#[test]
fn a_group_delivers_the_entries_of_a_restore_once() {
    let rows = saved(&after(OLD));
    for (restore, is_concurrent) in RESTORES.into_iter().flat_map(|it| [(it, false), (it, true)]) {
        let mut world = after(&format!("XADD s 3 f v;{CREATE}"));
        world.each(US, READ);
        if !is_concurrent {
            world.heal();
        }
        restore(&mut world, rows.clone());
        world.heal();
        assert!(world.run(US, "XINFO GROUPS s").ends_with("lag 2"));
        assert_eq!(world.run(US, READ_ONE), "s 1-0 f v");
        assert_eq!(world.run(US, READ), "s 2-0 f v");
        let progress = world.run(US, "XINFO GROUPS s");
        assert!(progress.ends_with("entries-read 3 lag 0"), "{progress}");
        restore(&mut world, rows.clone());
        world.heal();
        assert_eq!(world.run(US, READ), "nil");
    }
}

#[test]
fn a_restored_group_keeps_its_position_and_a_new_backup_is_equal() {
    let rows = saved(&after(&format!("{OLD};{CREATE};{READ_ONE}")));
    for restore in RESTORES {
        let mut world = World::before_upgrade();
        restore(&mut world, rows.clone());
        world.heal();
        assert_eq!(saved(&world), rows);
        assert_eq!(world.run(US, READ), "s 2-0 f v");
    }
}

#[test]
fn a_restored_group_reports_what_its_source_did() {
    for then in ["XLEN s", READ_ONE, &format!("{READ_ONE};XDEL s 3")] {
        let mut source = after(&format!("{OLD};XADD s 3 f v;{CREATE};{then}"));
        let mut world = World::before_upgrade();
        world.restore(US, saved(&source));
        assert_eq!(world.run(US, "XINFO GROUPS s"), source.run(US, "XINFO GROUPS s"));
    }
}

#[test]
fn an_unfinished_sweep_survives_a_copy_and_a_backup() {
    let mut world = after(&format!("XADD s 3 f v;{CREATE};{READ}"));
    world.restore(US, saved(&after(OLD)));
    let mut restored = World::before_upgrade();
    restored.restore(US, saved(&world));
    world.each(US, "RENAME s old;RENAME old s");
    for mut world in [world, restored] {
        assert_eq!(
            world.run(US, "XREADGROUP GROUP g ann COUNT 2 STREAMS s >"),
            "s 1-0 f v 2-0 f v"
        );
    }
}

#[test]
fn a_sweep_that_has_not_begun_survives_a_backup() {
    for restore in RESTORES {
        let mut world = World::before_upgrade();
        world.each(US, &format!("XADD s 3 f v;{CREATE};{READ}"));
        restore(&mut world, saved(&after(OLD)));
        world.heal();
        let mut restored = World::before_upgrade();
        restored.restore(US, saved(&world));
        assert!(restored.run(US, READ).starts_with("s 1-0 f v 2-0 f v"));
    }
}

#[test]
fn a_group_delivers_what_is_appended_below_a_concurrent_restore() {
    let sources = ["XADD s 9 f v", "XADD s 9 f v;XADD s 10 f v;XDEL s 10"];
    for (restore, source) in RESTORES.into_iter().flat_map(|it| sources.map(|source| (it, source)))
    {
        let mut world = after(&format!("XADD s 1 f v;{CREATE};{READ}"));
        restore(&mut world, saved(&after(source)));
        assert!(world.run(EU, READ).ends_with("9-0 f v"));
        world.each(US, "XADD s 5 f v;XADD s 12 f v");
        world.heal();
        let late = world.run(EU, READ);
        assert!(late.contains("5-0 f v") && late.ends_with("12-0 f v"), "{late}");
        world.heal();
        assert_eq!([world.run(US, READ), world.run(EU, READ)], ["nil", "nil"]);
    }
}

/// A backup whose group has read its only entry, 100-0.
fn read_to_100() -> Vec<StreamRow> {
    saved(&after(&format!("XADD s 100 f v;{CREATE};{READ}")))
}

/// Checks that the group delivers an entry next, and then comes to an end.
fn assert_delivers(world: &mut World, entry: &str) {
    world.heal();
    assert!(!world.run(US, "XINFO GROUPS s").ends_with("lag 0"));
    assert_eq!(world.run(US, READ_ONE), format!("s {entry}"));
    world.run(US, READ);
    world.heal();
    assert_eq!([world.run(US, READ), world.run(EU, READ)], ["nil", "nil"]);
}

#[test]
fn a_restored_group_delivers_a_lower_id_that_is_appended_concurrently() {
    for restore in RESTORES {
        let mut world = World::before_upgrade();
        restore(&mut world, read_to_100());
        assert_eq!(world.run(EU, READ), "nil");
        world.each(US, "XADD s 50 f v");
        assert_delivers(&mut world, "50-0 f v");
    }
}

#[test]
fn a_restore_does_not_move_a_live_group_forward() {
    for restore in RESTORES {
        let mut world = after(&format!("{CREATE};XADD s 50 f v"));
        restore(&mut world, read_to_100());
        assert_delivers(&mut world, "50-0 f v");
    }
}

#[test]
fn a_restored_group_delivers_the_entries_of_a_later_restore() {
    for (first, second) in RESTORES.into_iter().flat_map(|it| RESTORES.map(|next| (it, next))) {
        let mut world = World::before_upgrade();
        first(&mut world, read_to_100());
        second(&mut world, saved(&after("XADD s 5 f v")));
        assert_delivers(&mut world, "5-0 f v");
    }
}

#[test]
fn a_restored_group_repeats_nothing_beside_a_writer_of_higher_ids() {
    let mut world = after("XADD s 200 f v");
    for row in read_to_100() {
        world.heal();
        world.each(US, "XADD s * f v");
        world.restore(EU, vec![row]);
    }
    assert_delivers(&mut world, "200-0 f v");
}

#[test]
fn a_group_that_outlives_a_delete_delivers_reused_ids() {
    for again in ["XADD s 1 f w", "XGROUP CREATE s h 0 MKSTREAM;XADD s 1 f w;XADD s 2 f w"] {
        let mut world = after(OLD);
        world.each(EU, &format!("{CREATE};{READ}"));
        world.each(US, &format!("DEL s;{again}"));
        assert_delivers(&mut world, "1-0 f w");
    }
}

#[test]
fn a_restore_keeps_a_live_entry_with_the_same_id() {
    let mut source = after("XADD s 1 f b");
    source.restore(US, saved(&after("XADD s 1 f c")));
    let mut world = after(&format!("XADD s 1 f a;{CREATE}"));
    for times in [1, 0] {
        world.restore(US, saved(&source));
        let delivered = world.run(US, READ);
        assert_eq!(["f a", "f b", "f c"].map(|it| delivered.matches(it).count()), [times; 3]);
    }
}

#[test]
fn a_sweep_begins_at_the_first_restored_entry() {
    let mut world = after(&format!("XADD s 1 f v;XADD s 3 f v;{CREATE};{READ}"));
    world.restore(US, saved(&after(OLD)));
    assert_eq!(world.run(US, READ), "s 2-0 f v");
}

#[test]
fn a_sweep_keeps_entries_with_the_same_id_together() {
    let mut source = after("XADD s 1 f v");
    source.each(EU, "XADD s 2 f w");
    source.each(US, "XADD s 2 f v");
    source.heal();
    let mut world = after(&format!("XADD s 3 f v;{CREATE}"));
    world.each(EU, &format!("XADD s 4 f v;{READ}"));
    world.restore(EU, saved(&source));
    assert_eq!(world.run(EU, READ_ONE), "s 1-0 f v");
    assert_eq!(world.run(EU, READ_ONE), "s 2-0 f v 2-0 f w");
}
