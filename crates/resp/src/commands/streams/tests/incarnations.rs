//! IDs that a writer uses a second time, while another datacenter restores the first.

use meridian_crdt::typed::stream::{HEADER, Header, StreamRow, subkey_at};

use super::cases::{CREATE, EU, READ, READ_ONE, US, after};
use super::copies::{RESTORES, saved};
use super::world::World;

/// `prepare` returns a backup with the entry `old`, and a world in which `new` is in flight from us.
fn assert_keeps_both(prepare: impl Fn() -> (Vec<StreamRow>, World)) {
    for restore in RESTORES {
        let (rows, mut world) = prepare();
        restore(&mut world, rows.clone());
        world.run(EU, CREATE);
        let mut delivered = world.run(EU, READ);
        world.heal();
        delivered += &world.run(EU, READ);
        restore(&mut world, rows);
        world.heal();
        for value in ["old", "new"] {
            assert_eq!(world.run(US, "XRANGE s - +").matches(value).count(), 1, "{value}");
            assert!(delivered.contains(value), "{value}");
        }
    }
}

#[test]
fn an_id_that_is_reused_survives_a_concurrent_restore() {
    let removals = ["DEL s", "PEXPIRE s 1;XLEN s", "XTRIM s MAXLEN 0;XSETID s 1", "RENAME t s"];
    for start in [World::new, World::before_upgrade] {
        for removal in removals {
            assert_keeps_both(|| {
                let mut world = start();
                world.each(US, "XADD s 5 f old");
                let rows = saved(&world);
                world.upgrade(1);
                world.each(US, &format!("XADD t 1 f v;{removal}"));
                world.heal();
                world.each(US, "XADD s 5 f new");
                (rows, world)
            });
        }
    }
}

#[test]
fn a_header_that_outlives_a_delete_does_not_revive_its_origins() {
    for then in ["XLEN s", "XGROUP CREATE s h 0 MKSTREAM", "XADD s 3 f v"] {
        assert_keeps_both(|| {
            let mut world = after("XADD s 1 f v");
            world.each(EU, "XGROUP CREATE s i 0");
            world.each(US, "XADD s 5 f old");
            let rows = saved(&world);
            world.each(US, &format!("DEL s;{then}"));
            world.heal();
            world.each(US, "XADD s 5 f new");
            (rows, world)
        });
    }
}

#[test]
fn a_stream_that_continues_an_older_backup_survives_a_newer_one() {
    assert_keeps_both(|| {
        let (mut source, mut world) = (after("XADD s 1 f v"), World::new());
        world.restore(US, saved(&source));
        world.heal();
        source.each(US, "XADD s 5 f old");
        world.each(US, "XADD s 5 f new");
        (saved(&source), world)
    });
}

#[test]
fn an_id_that_another_table_has_generated_too_survives_its_backup() {
    assert_keeps_both(|| {
        let (mut source, mut world) = (World::new(), World::new());
        source.upgrade(2);
        assert_eq!(source.run(US, "XADD s * f old"), world.run(US, "XADD s * f new"));
        (saved(&source), world)
    });
}

#[test]
fn an_entry_that_is_restored_before_it_arrives_counts_once() {
    for restore in RESTORES {
        let mut world = World::new();
        world.each(US, "XADD s 5 f v;XADD s * f v");
        let rows = saved(&world);
        restore(&mut world, rows);
        world.heal();
        assert_eq!(world.run(EU, "XLEN s"), "2");
    }
}

#[test]
fn a_restore_recognizes_its_entries_under_a_new_origin() {
    for start in [World::new, World::before_upgrade] {
        for change in ["RENAME s t;RENAME t s", "DEL s;XADD s 1 f v", "DEL s"] {
            let mut world = start();
            world.each(US, "XADD s 1 f v;XADD s 2 f v");
            world.each(EU, "XADD s 2 f v");
            world.heal();
            let rows = saved(&world);
            world.upgrade(1);
            world.each(US, change);
            rows.into_iter().for_each(|row| world.restore(US, vec![row]));
            assert_eq!(world.run(US, "XRANGE s - +"), "1-0 f v 2-0 f v 2-0 f v", "{change}");
        }
    }
}

#[test]
fn a_restore_that_outlives_a_delete_keeps_its_group() {
    for restore in RESTORES {
        let mut world = after(&format!("XADD s 1 f v;XADD s 2 f v;{CREATE};{READ_ONE}"));
        let rows = saved(&world);
        world.each(US, "DEL s");
        restore(&mut world, rows);
        world.heal();
        assert_eq!(world.run(US, READ), "s 2-0 f v");
    }
}

#[test]
fn a_restored_group_delivers_the_lower_ids_of_the_live_stream() {
    for restore in RESTORES {
        let mut world = after("XADD s 50 f v");
        restore(&mut world, saved(&after(&format!("XADD s 100 f v;{CREATE};{READ}"))));
        assert_eq!(world.run(EU, READ), "s 50-0 f v");
    }
}

#[test]
fn readers_keep_the_order_of_a_writer_whose_origin_changes() {
    let mut world = after(&format!("{CREATE};XADD s * f v"));
    world.each(US, "XADD s * f v;XADD s 9999 f v");
    world.dcs[EU].receive_newest();
    for read in [READ, "XREAD STREAMS s 0"] {
        assert_eq!(world.run(EU, read), "s 1002-0 f v");
    }
    world.heal();
    assert_eq!(world.run(EU, READ_ONE), "s 1003-0 f v");
}

#[test]
fn deletes_that_race_with_generated_ids_add_no_origins() {
    let mut world = World::new();
    let origins = [(); 4].map(|()| {
        world.each(US, "XADD s * f v;DEL s;XADD s * f v");
        world.each(EU, "XADD s * f v");
        world.heal();
        world.each(US, "XADD s * f v");
        let row = &world.dcs[US].rows[&("s".into(), subkey_at(&HEADER))];
        Header::decode(row.entries()[0].value.as_ref().unwrap()).unwrap().origins().count()
    });
    assert_eq!(origins, [origins[0]; 4]);
}
