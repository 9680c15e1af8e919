//! Lattice tables fold the writes that leave their history, and contexts still replace what they cover.

use std::ops::Range;

use meridian_repair::message::RepairRequest;
use meridian_service::{AtomicBatch, Batch, ChangeTable, TableChange, TableWrite, Touch};
use meridian_types::ConsistencyLevel::{All, One};
use meridian_types::{OnMergeFault, TableEdit, TableMerge};
use meridian_wire::operations::AlterTableSettingsRequest;

use super::merging::{Table, texts};
use super::*;

/// Enough for two background passes.
pub(super) const QUIET_MS: u64 = 30_000;

/// A table that folds its writes as soon as they are settled.
fn tags(cluster: &Cluster) -> Table<'_> {
    tags_with(cluster, &[("history", "0")])
}

pub(super) fn tags_with<'a>(cluster: &'a Cluster, settings: &[(&str, &str)]) -> Table<'a> {
    let table = Table::create(cluster, "geo.tags", "union-json", OnMergeFault::Siblings).unwrap();
    settings.iter().for_each(|(name, value)| set(cluster, &table.name, name, value));
    table
}

pub(super) fn set(cluster: &Cluster, table: &TableName, name: &str, value: &str) {
    let set = [(name.to_owned(), value.to_owned())].into();
    let alter = AlterTableSettingsRequest { table: table.to_string(), set, reset: Vec::new() };
    versions::admin(cluster, &alter).unwrap();
}

pub(super) fn list(numbers: Range<u32>) -> String {
    format!("{:?}", Vec::from_iter(numbers)).replace(' ', "")
}

pub(super) fn item(number: u32) -> PutItem {
    let value = Some(format!("[{number}]").into());
    PutItem { key: "key".into(), value, expiry: Expiry::Never, context: None, write_id: None }
}

pub(super) fn write(Table { cluster, name }: &Table<'_>, node: u32, item: PutItem) {
    let batch = Batch { table: name.clone(), items: vec![item], consistency: One };
    let done = cluster.world.run(cluster.call(node, Request::Batch(batch)));
    assert!(matches!(&done, Ok(Outcome::Batch(it)) if it.results[0].is_ok()), "{done:?}");
}

pub(super) fn entries(Table { cluster, name }: &Table<'_>, node: u32) -> usize {
    let store = cluster.nodes[&NodeId(node)].store();
    let row = store.row_key(store.catalog().table(name).unwrap(), "key".into());
    store.read(&row).unwrap().row.entries().len()
}

/// Three nodes that collect tombstones.
pub(super) fn collecting() -> Cluster {
    let mut cluster = Cluster::synced(3, SyncPolicy::Always);
    cluster.collects = true;
    for node in (1..=3).map(NodeId) {
        cluster.stop(node);
        cluster.start(node, 1);
        cluster.world.pass(5_000);
    }
    cluster
}

#[test]
fn a_quiet_key_is_folded_and_an_earlier_context_replaces_it() {
    let cluster = collecting();
    let table = tags(&cluster);
    (0..20).for_each(|n| write(&table, 1 + n % 3, item(n)));
    let before = table.get_from(1).unwrap();
    cluster.world.pass(2 * QUIET_MS);
    assert!(table.stored().iter().all(|&count| count < 8), "{:?}", table.stored());
    assert_eq!(table.get_from(2).unwrap().values, before.values);
    table.put(2, "[21]", None);
    table.put(3, "[20]", before.context);
    assert_eq!(texts(&table.get_from(1).unwrap()), ["[20,21]"]);
}

#[test]
fn the_history_of_an_unread_key_ends_on_time() {
    let mut cluster = collecting();
    let table = tags_with(&cluster, &[("history", "2m")]);
    (0..2).for_each(|n| table.put(1, &list(n..n + 1), None));
    cluster.world.pass(60_000);
    table.put(2, "[2]", None);
    let name = table.name;
    (1..=3).for_each(|node| cluster.cut(NodeId(node), 2));
    let table = Table { cluster: &cluster, name };
    for (pause, values) in [(55_000, 3), (55_000, 2), (60_000, 1)] {
        cluster.world.pass(pause);
        assert_eq!(table.stored(), [values; 3]);
    }
    assert_eq!(texts(&table.get_from(3).unwrap()), [list(0..3)]);
    cluster.world.pass(4 * QUIET_MS);
    for store in cluster.nodes.values().map(|node| node.store()) {
        let id = store.catalog().table(&table.name).unwrap().id;
        assert_eq!(store.due_entries(id).unwrap().histories, 0);
    }
}

#[test]
fn siblings_from_before_a_table_had_its_lattice_are_folded() {
    let cluster = collecting();
    (0..2).for_each(|n| cluster.put(1, "key", &list(n..n + 1), All));
    let merge = TableMerge { function: "union-json".into(), on_fault: OnMergeFault::Siblings };
    let change = TableChange::Alter(vec![TableEdit::Merge(Some(merge))]);
    let alter = ChangeTable { name: cities(), change, if_exists: false, force: false };
    cluster.world.run(cluster.call(1, Request::ChangeTable(alter))).unwrap();
    set(&cluster, &cities(), "history", "0");
    cluster.world.pass(QUIET_MS);
    assert_eq!(Table { cluster: &cluster, name: cities() }.stored(), [1; 3]);
}

#[test]
fn a_delete_in_a_partition_holds_and_is_collected() {
    let cluster = collecting();
    let table = tags(&cluster);
    (0..99).for_each(|n| table.put(1, &list(n..n + 1), None));
    let context = table.get_from(1).unwrap().context;
    cluster.world.island.lock().insert(NodeId(3));
    write(&table, 1, PutItem { value: None, context, ..item(0) });
    (99..149).for_each(|n| write(&table, 3, item(n)));
    cluster.world.pass(QUIET_MS);
    cluster.world.island.lock().clear();
    for round in 0..5 {
        cluster.world.pass(QUIET_MS);
        assert_eq!(texts(&table.get_from(2).unwrap()), [list(99..149)], "round {round}");
    }
    assert_eq!([1, 2, 3].map(|node| entries(&table, node)), [2; 3], "one value and its record");
}

#[test]
fn a_delete_holds_in_a_datacenter_that_gets_reports_but_no_writes() {
    let dcs = [(DcId(1), "us", 1), (DcId(2), "eu", 1)];
    let cluster = Cluster::replicated(&dcs, &[("us", 1), ("eu", 1)], SyncPolicy::Always);
    let table = tags(&cluster);
    table.put(1, "[-1]", None);
    let context = table.get_from(1).unwrap().context;
    cluster.world.pass(QUIET_MS);
    *cluster.world.lost.lock() = Some(|it| match it {
        PeerBody::Repair(request) => !matches!(request, RepairRequest::Report(_)),
        other => matches!(other, PeerBody::Request(_)),
    });
    for number in 0..450 {
        write(&table, 2, item(number));
        cluster.world.pass(200);
    }
    write(&table, 1, PutItem { value: None, context, ..item(0) });
    *cluster.world.lost.lock() = None;
    cluster.world.pass(QUIET_MS);
    assert_eq!(texts(&table.get_from(2).unwrap()), [list(0..450)]);
}

#[test]
fn a_late_delete_removes_exactly_the_writes_that_it_saw() {
    let cluster = collecting();
    let table = tags(&cluster);
    (0..433).for_each(|n| write(&table, 3, item(n)));
    let context = table.get_from(1).unwrap().context;
    cluster.world.island.lock().insert(NodeId(3));
    write(&table, 1, PutItem { value: None, context, ..item(0) });
    (433..1_000).for_each(|n| write(&table, 3, item(n)));
    cluster.world.pass(QUIET_MS);
    cluster.world.island.lock().clear();
    for round in 0..30 {
        cluster.world.pass(5_000);
        assert_eq!(texts(&table.get_from(2).unwrap()), [list(433..1_000)], "round {round}");
    }
    assert_eq!([1, 2, 3].map(|node| entries(&table, node)), [2; 3], "one value and its record");
}

#[test]
fn a_write_back_to_a_busy_key_replaces_exactly_what_it_read() {
    let cluster = Cluster::of(3);
    let table = tags(&cluster);
    (0..7).for_each(|n| write(&table, 1, item(n)));
    let context = table.get_from(1).unwrap().context;
    (7..300).for_each(|n| write(&table, 1, item(n)));
    table.put(1, "[300]", context);
    assert_eq!(texts(&table.get_from(1).unwrap()), [list(7..301)]);
}

#[test]
fn what_a_delete_removed_stays_removed_after_restarts_and_collection() {
    let mut cluster = collecting();
    let table = tags(&cluster);
    (0..7).for_each(|n| write(&table, 1, item(n)));
    let context = table.get_from(1).unwrap().context;
    (7..200).for_each(|n| write(&table, 1, item(n)));
    cluster.world.pass(1_000);
    write(&table, 1, PutItem { value: None, context, ..item(0) });
    let name = table.name;
    // No background fold survives a restart.
    for node in (1..=3).map(NodeId) {
        cluster.stop(node);
        cluster.start(node, 2);
        cluster.world.pass(5_000);
    }
    cluster.world.pass(10 * QUIET_MS);
    assert_eq!(texts(&Table { cluster: &cluster, name }.get_from(1).unwrap()), [list(7..200)]);
}

#[test]
fn a_late_touch_ends_exactly_the_writes_that_it_saw() {
    let cluster = collecting();
    let table = tags(&cluster);
    (0..130).for_each(|n| write(&table, 3, item(n)));
    table.get_from(1).unwrap();
    cluster.world.island.lock().insert(NodeId(3));
    let expiry = Expiry::At(cluster.world.wall().plus(2 * QUIET_MS));
    let touch = Touch { table: table.name.clone(), key: "key".into(), expiry, consistency: One };
    cluster.world.run(cluster.call(1, Request::Touch(touch))).unwrap();
    (130..700).for_each(|n| write(&table, 3, item(n)));
    cluster.world.island.lock().clear();
    for first in [0, 130, 130, 130, 130, 130] {
        cluster.world.pass(QUIET_MS);
        assert_eq!(texts(&table.get_from(2).unwrap()), [list(first..700)]);
    }
    assert_eq!(table.stored(), [1; 3]);
}

#[test]
fn values_with_a_ttl_expire() {
    let cluster = Cluster::of(3);
    let table = tags(&cluster);
    write(&table, 1, item(0));
    for n in 1..600 {
        let expiry = Expiry::At(cluster.world.wall().plus(20_000));
        write(&table, 1, PutItem { expiry, ..item(n) });
        cluster.world.pass(5);
    }
    assert_eq!(texts(&table.get_from(2).unwrap()), [list(0..600)]);
    cluster.world.pass(20_000);
    assert_eq!(texts(&table.get_from(2).unwrap()), ["[0]"]);
}

#[test]
fn replicas_fold_the_atomic_batches_of_another_coordinator() {
    let dcs = [(DcId(1), "dc", 3), (DcId(2), "edge", 1)];
    let cluster = Cluster::in_dcs(&dcs, SyncPolicy::default());
    let table = tags(&cluster);
    for n in 0..200 {
        let writes = vec![TableWrite { table: table.name.clone(), item: item(n) }];
        let batch = Request::AtomicBatch(AtomicBatch { writes, consistency: All });
        cluster.world.run(cluster.call(4, batch)).unwrap();
    }
    cluster.world.pass(2 * QUIET_MS);
    assert!(entries(&table, 1) < 8);
    assert_eq!(texts(&table.get_from(4).unwrap()), [list(0..200)]);
}

#[test]
fn a_resolver_and_a_failing_merge_keep_their_siblings() {
    let cluster = Cluster::of(3);
    let resolver = Table::create(&cluster, "geo.log", "joined", OnMergeFault::Siblings).unwrap();
    for table in [tags(&cluster).unvalidated(), resolver] {
        (0..10).for_each(|n| table.put(1, &format!("text {n}"), None));
        table.get_from(1).unwrap();
        cluster.world.pass(QUIET_MS);
        assert_eq!(table.stored(), [10; 3]);
    }
}
