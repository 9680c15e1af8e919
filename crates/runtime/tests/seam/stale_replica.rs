//! Deletes and conditional puts on a replica that has missed a write.

use meridian_service::{AtomicBatch, Batch, Delete, TableWrite};
use meridian_types::ConflictPolicy;
use meridian_types::ConsistencyLevel::{All, Quorum};

use super::*;

/// Three nodes, of which the third has missed the acknowledged put of `key` to `table`. Its clock
/// is behind the put's timestamp.
fn after_missed_put(table: TableName, policy: ConflictPolicy) -> Cluster {
    let cluster = Cluster::of(3);
    let options = TableOptions { policy, ..TableOptions::default() };
    let create =
        meridian_service::CreateTable { name: table.clone(), options, if_not_exists: true };
    cluster.world.run(cluster.call(1, Request::CreateTable(create))).unwrap();
    cluster.world.clocks_ahead.lock().insert(NodeId(1), 200);
    cluster.world.pass(30_000);
    cluster.world.island.lock().insert(NodeId(3));
    let Request::Put(put) = put("key", "value", Quorum) else { unreachable!() };
    cluster.world.run(cluster.call(1, Request::Put(Put { table, ..put }))).unwrap();
    cluster.world.island.lock().clear();
    cluster
}

fn deletes(table: &TableName) -> [Request; 4] {
    let (consistency, key) = (Quorum, Bytes::from_static(b"key"));
    let delete = |report_existed| {
        let (table, key, context, write_id) = (table.clone(), key.clone(), None, None);
        Request::Delete(Delete { table, key, context, write_id, consistency, report_existed })
    };
    let (expiry, context, write_id) = (Expiry::Never, None, None);
    let item = PutItem { key: key.clone(), value: None, expiry, context, write_id };
    let writes = vec![TableWrite { table: table.clone(), item: item.clone() }];
    [
        delete(false),
        delete(true),
        Request::Batch(Batch { table: table.clone(), items: vec![item], consistency }),
        Request::AtomicBatch(AtomicBatch { writes, consistency }),
    ]
}

#[test]
fn a_delete_without_a_context_removes_what_a_read_would_see() {
    let table: TableName = "geo.rows".parse().unwrap();
    for policy in [ConflictPolicy::Siblings, ConflictPolicy::Lww] {
        for request in deletes(&table) {
            let cluster = after_missed_put(table.clone(), policy);
            cluster.world.run(cluster.call(3, request.clone())).unwrap();
            cluster.world.pass(10_000);
            let (table, key) = (table.clone(), "key".into());
            let get = Request::Get(Get { table, key, consistency: All, with_context: false });
            let got = cluster.world.run(cluster.call(1, get));
            assert_eq!(got, Ok(Outcome::Got(Default::default())), "{policy:?} {request:?}");
        }
    }
}
