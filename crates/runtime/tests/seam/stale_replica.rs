//! Deletes and conditional puts on a replica that has missed a write.

use meridian_service::{AtomicBatch, Batch, Delete, TableWrite};
use meridian_types::ConsistencyLevel::{All, Quorum};

use super::*;

/// Three nodes, of which the third has missed the acknowledged put of `key`.
fn after_missed_put() -> Cluster {
    let cluster = Cluster::of(3);
    cluster.world.pass(30_000);
    cluster.world.island.lock().insert(NodeId(3));
    cluster.put(1, "key", "value", Quorum);
    cluster.world.island.lock().clear();
    assert_eq!(cluster.entries_at(3, "key"), 0);
    cluster
}

#[test]
fn a_delete_without_a_context_removes_what_a_read_would_see() {
    let (table, consistency, key) = (cities, Quorum, Bytes::from_static(b"key"));
    let delete = |report_existed| {
        let (table, key, context, write_id) = (table(), key.clone(), None, None);
        Request::Delete(Delete { table, key, context, write_id, consistency, report_existed })
    };
    let (expiry, context, write_id) = (Expiry::Never, None, None);
    let item = PutItem { key: key.clone(), value: None, expiry, context, write_id };
    let writes = vec![TableWrite { table: table(), item: item.clone() }];
    for request in [
        delete(false),
        delete(true),
        Request::Batch(Batch { table: table(), items: vec![item], consistency }),
        Request::AtomicBatch(AtomicBatch { writes, consistency }),
    ] {
        let cluster = after_missed_put();
        cluster.world.run(cluster.call(3, request.clone())).unwrap();
        cluster.world.pass(10_000);
        assert_eq!(cluster.get(1, "key", All), [""; 0], "{request:?}");
    }
}
