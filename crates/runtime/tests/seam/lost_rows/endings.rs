//! Repair restores deletes and touches too, and never a value without what ends it.

use meridian_crdt::typed::items;
use meridian_service::Delete;
use meridian_types::RowKey;
use meridian_wire::v1::item_write::Action;

use super::*;
use crate::items::{Partition, TABLE, expiring, on, put as put_item};

const POLICIES: [ConflictPolicy; 2] = [ConflictPolicy::Siblings, ConflictPolicy::Lww];
const MINUTE_MS: u64 = 60_000;

fn row_key(cluster: &Cluster, table: &TableName, key: &[u8]) -> RowKey {
    let store = cluster.nodes[&NodeId(1)].store();
    store.row_key(store.catalog().table(table).unwrap(), key.to_vec().into())
}

fn touch(expiry: Expiry, consistency: ConsistencyLevel) -> Request {
    Request::Touch(Touch { table: name(), key: "key".into(), expiry, consistency })
}

/// How many rows verification has found, and how many of them still differ.
fn findings(cluster: &Cluster) -> [u64; 2] {
    let all = || cluster.nodes.values().map(|node| node.verified());
    [all().map(|it| it.found).sum(), all().map(|it| it.left).sum()]
}

impl Rows {
    /// Runs a request whose write node 2 acknowledges and then loses.
    fn lose_write(&self, key: &[u8], request: Request) {
        let (store, row) = (self.0.nodes[&NodeId(2)].store(), row_key(&self.0, &name(), key));
        let before = store.read(&row).unwrap().row;
        self.ask(1, request);
        store.forge(&row, &before).unwrap();
    }

    /// The number of live values on each replica.
    fn live(&self, key: &[u8]) -> Vec<usize> {
        let (row, now) = (row_key(&self.0, &name(), key), self.0.world.wall());
        let live = |node: &Arc<Node>| node.store().read(&row).unwrap().row.live(now).count();
        self.0.nodes.values().map(live).collect()
    }

    fn in_minutes(&self, minutes: u64) -> Expiry {
        Expiry::At(self.0.world.wall().plus(minutes * MINUTE_MS))
    }
}

#[test]
fn a_lost_delete_is_restored() {
    for policy in POLICIES {
        let rows = Rows::new(policy);
        rows.put("key", Expiry::Never);
        let (key, consistency) = ("key".into(), All);
        let (context, write_id, report_existed) = (None, None, false);
        let delete = Delete { table: name(), key, context, write_id, consistency, report_existed };
        rows.lose_write(b"key", Request::Delete(delete));
        assert_eq!(rows.get(2, "key"), 0, "{policy:?}");
        rows.0.world.pass(5_000);
        assert_eq!(rows.live(b"key"), [0; 3], "{policy:?}");
        assert_eq!(findings(&rows.0), [1, 0], "{policy:?}");
    }
}

#[test]
fn a_lost_touch_is_restored() {
    for policy in POLICIES {
        let rows = Rows::new(policy);
        rows.put("key", Expiry::Never);
        rows.lose_write(b"key", touch(rows.in_minutes(3), All));
        assert_eq!(rows.get(2, "key"), 1, "{policy:?}");
        rows.0.world.pass(4 * MINUTE_MS);
        assert_eq!(rows.live(b"key"), [0; 3], "{policy:?}");
    }
}

#[test]
fn a_lost_value_is_restored_with_its_touch() {
    for policy in POLICIES {
        for (written, touched) in [(60, 3), (3, 60)] {
            let rows = Rows::new(policy);
            rows.put("key", rows.in_minutes(written));
            rows.ask(1, touch(rows.in_minutes(touched), All));
            rows.lose(2, b"key");
            assert_eq!(rows.get(2, "key"), 1, "{policy:?}");
            rows.0.world.pass(4 * MINUTE_MS);
            assert_eq!(rows.live(b"key"), [usize::from(touched > 4); 3], "{policy:?} {touched}");
        }
    }
}

#[test]
fn a_value_is_restored_while_its_key_keeps_changing() {
    let rows = Rows::new(ConflictPolicy::Siblings);
    rows.put("key", Expiry::Never);
    let (row, store) = (row_key(&rows.0, &name(), b"key"), rows.0.nodes[&NodeId(2)].store());
    let lost = store.read(&row).unwrap().row.entries()[0].dot;
    rows.lose(2, b"key");
    // Each of these writes replaces the one before it, and none has seen the lost value.
    let mut seen = rows.write("key", "first", One, None);
    store.suspect_loss(&row);
    for n in 0..3_000 {
        seen = rows.write("key", &n.to_string(), One, Some(seen));
        rows.0.world.pass(1);
    }
    assert!(store.read(&row).unwrap().row.entry(lost).is_some());
    assert_eq!(findings(&rows.0), [1, 0]);
}

#[test]
fn an_item_that_one_replica_has_collected_neither_returns_nor_raises_an_alarm() {
    for (setting, policy) in [("siblings", POLICIES[0]), ("lww", POLICIES[1])] {
        let (partition, table) = (Partition::new(setting), TABLE.parse().unwrap());
        partition.write(1, [put_item(1, "touched"), expiring(put_item(2, "put"), 2_000)]);
        partition.write(1, [expiring(on(1, Action::Touch(true)), 2_000)]);
        let cluster = &partition.0;
        cluster.world.pass(5_000);
        for sort_key in [1, 2] {
            let row = row_key(cluster, &table, &items::row_name(policy, b"room", &[sort_key]));
            let store = cluster.nodes[&NodeId(2)].store();
            store.forge(&row, &Row::default()).unwrap();
            store.suspect_loss(&row);
        }
        let (cursor, prefix, consistency) = (None, Bytes::new(), All);
        let scan = Scan { table, cursor, limit: 10, prefix, with_values: true, consistency };
        let scanned = cluster.world.run(cluster.call(1, Request::Scan(scan)));
        assert!(matches!(&scanned, Ok(Outcome::Page(page)) if page.rows.is_empty()), "{scanned:?}");
        cluster.world.pass(20_000);
        assert_eq!(findings(cluster), [0, 0], "{setting}");
        (1..=4).for_each(|node| assert_eq!(partition.items(node, false), [], "{setting}"));
    }
}
