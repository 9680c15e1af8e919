use std::collections::BTreeSet;

use meridian_base::random::SplitMix64;

use super::horizon::PERIOD_DROPS;
use super::*;

fn name(text: &str) -> TableName {
    text.parse().unwrap()
}

fn create(catalog: &mut Catalog, table: &TableName) {
    if catalog.keyspace(table.keyspace()).is_none() {
        let replication = [("eu".to_owned(), 1)].into();
        catalog.create_keyspace(table.keyspace(), replication, Version::default()).unwrap();
    }
    catalog.create_table(table, TableOptions::default(), Version::default()).unwrap();
}

fn set_block_size(catalog: &mut Catalog, table: &TableName, size: usize) {
    let set = [("block_size".to_owned(), size.to_string())].into();
    catalog.alter_table_settings(table, &set, &[], Version::default());
}

/// Creates and drops keyspaces, each with a table that has settings.
fn age(catalog: &mut Catalog, numbers: std::ops::Range<usize>, placed: &BTreeSet<KeyspaceId>) {
    for number in numbers {
        let table = name(&format!("tmp{number}.t"));
        create(catalog, &table);
        set_block_size(catalog, &table, 4_096);
        assert!(catalog.drop_keyspace(table.keyspace()));
        catalog.forget_old_drops(placed);
    }
}

fn joined(one: &Catalog, other: &Catalog) -> Catalog {
    let mut joined = one.clone();
    joined.join(other);
    joined
}

#[test]
fn the_records_of_drops_are_bounded() {
    let mut catalog = Catalog::default();
    create(&mut catalog, &name("app.kept"));
    create(&mut catalog, &name("placed.t"));
    let (kept, placed) = (catalog.table(&name("app.kept")).cloned(), catalog.keyspace_id("placed"));
    catalog.drop_keyspace("placed");
    age(&mut catalog, 0..50 * PERIOD_DROPS, &[placed].into());
    for records in [
        catalog.dropped.len(),
        catalog.dropped_keyspaces.len(),
        catalog.settings.len(),
        catalog.dropped_tables().count(),
        catalog.dropped_keyspace_ids().count(),
    ] {
        assert!(records <= 2 * PERIOD_DROPS + 1, "{catalog:?}");
    }
    assert_eq!(catalog.table(&name("app.kept")), kept.as_ref());
    assert!(catalog.is_dropped_keyspace(placed), "a layout still has it");
}

#[test]
fn a_table_that_is_created_while_a_period_ends_survives() {
    let mut catalog = Catalog::default();
    for period in 0..4 {
        let (mut unaware, table) = (catalog.clone(), name(&format!("app{period}.t")));
        create(&mut unaware, &table);
        age(&mut catalog, period * PERIOD_DROPS..(period + 1) * PERIOD_DROPS, &BTreeSet::new());
        assert!(catalog.table_horizon.start > unaware.table_horizon.start);
        catalog.join(&unaware);
        assert!(catalog.table(&table).is_some());
    }
}

#[test]
fn no_earlier_catalog_brings_back_a_table_a_keyspace_or_settings() {
    let mut random = SplitMix64::new(119);
    for _ in 0..4 {
        let (mut catalog, mut history) = (Catalog::default(), Vec::new());
        let mut ids = BTreeSet::new();
        for step in 0..500 {
            let table = name(&format!("ks{}.t{}", random.index(4), random.index(4)));
            let before = catalog.table(&table).map(|def| def.id);
            match (before, random.index(5)) {
                (None, _) => create(&mut catalog, &table),
                (_, 0) => assert!(catalog.drop_keyspace(table.keyspace())),
                (_, 1) => assert!(catalog.drop_table(&table)),
                (_, 2) => assert!(catalog.truncate_table(&table, Version::default()).unwrap()),
                _ => set_block_size(&mut catalog, &table, 1_024 + step),
            }
            let id = catalog.table(&table).map(|def| def.id).filter(|id| Some(*id) != before);
            assert!(id.is_none_or(|id| ids.insert(id)), "an id is used once");
            // Nodes of an older release delay the first horizon.
            if step > 60 {
                catalog.forget_old_drops(&BTreeSet::new());
            }
            history.push(catalog.clone());

            let stale = &history[random.index(history.len())];
            let both = joined(stale, &catalog);
            assert_eq!(both, joined(&catalog, stale));
            assert_eq!((&both.tables, &both.keyspaces), (&catalog.tables, &catalog.keyspaces));
            let settings = |it: &Catalog, table| it.table_settings(table).values().clone();
            assert!(both.tables.keys().all(|it| settings(&both, it) == settings(&catalog, it)));
            assert!(!both.clone().join(stale) && both.check().is_ok());
            for def in stale.tables() {
                let is_live = both.tables().any(|it| it.id == def.id);
                assert_ne!(is_live, both.dropped_tables().any(|id| id == def.id));
            }
            for def in stale.keyspaces() {
                let is_live = both.keyspaces().any(|it| it.id == def.id);
                assert_ne!(is_live, both.is_dropped_keyspace(def.id));
            }
            if step % 7 == 0 {
                catalog = both;
            }
        }
        assert!(catalog.table_horizon.floor > 0 && catalog.keyspace_horizon.floor > 0);
    }
}
