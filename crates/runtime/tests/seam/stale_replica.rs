//! Deletes and conditional puts on a replica that has missed a write.

use meridian_service::{AtomicBatch, Batch, Condition, Delete, ReadValue, TableWrite};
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

fn put_if(key: &str, value: &str, condition: Condition) -> Request {
    let Request::Put(put) = put(key, value, Quorum) else { unreachable!() };
    Request::Put(Put { condition: Some(condition), ..put })
}

fn is_applied(outcome: Result<Outcome, RequestError>) -> bool {
    let Ok(Outcome::Put(done)) = outcome else { panic!("{outcome:?}") };
    done.applied
}

#[test]
fn a_condition_sees_the_missed_write() {
    for (condition, applies) in [(Condition::Absent, false), (Condition::Present, true)] {
        let cluster = after_missed_put(cities(), ConflictPolicy::Siblings);
        let outcome = cluster.world.run(cluster.call(3, put_if("key", "other", condition)));
        assert_eq!(is_applied(outcome), applies);
    }
}

#[test]
fn one_of_concurrent_puts_if_absent_wins() {
    let cluster = Cluster::of(3);
    cluster.world.pass(30_000);
    for key in ["a", "b", "c", "d"] {
        let put = |node: u32| cluster.call(node, put_if(key, &node.to_string(), Condition::Absent));
        let outcomes = cluster.world.run(futures::future::join_all([1, 2, 3].map(put)));
        let winners = (1..).zip(outcomes).filter(|(_, outcome)| is_applied(outcome.clone()));
        let winners: Vec<String> = winners.map(|(node, _): (u32, _)| node.to_string()).collect();
        assert_eq!(winners.len(), 1, "{key}");
        assert_eq!(cluster.get(1, key, All), winners);
    }
}

#[test]
fn a_retried_put_if_absent_is_reported_as_applied() {
    let cluster = Cluster::of(3);
    cluster.world.pass(30_000);
    let Request::Put(mut put) = put_if("key", "value", Condition::Absent) else { unreachable!() };
    put.item.write_id = Some(meridian_types::WriteId(Uuid::from_u128(7)));
    for node in [1, 2] {
        assert!(is_applied(cluster.world.run(cluster.call(node, Request::Put(put.clone())))));
    }
    assert_eq!(cluster.entries_at(1, "key"), 1);
}

fn batch_of(table: &TableName, keys: &[&str], value: &str) -> Request {
    let Request::AtomicBatch(mut batch) = kept::batch(keys, value) else { unreachable!() };
    batch.writes.iter_mut().for_each(|write| write.table = table.clone());
    Request::AtomicBatch(batch)
}

fn value_of(cluster: &Cluster, table: &TableName, key: &str) -> ReadValue {
    let (table, key) = (table.clone(), key.to_owned().into());
    let get = Request::Get(Get { table, key, consistency: All, with_context: false });
    let Ok(Outcome::Got(mut got)) = cluster.world.run(cluster.call(1, get)) else { panic!() };
    got.values.remove(0)
}

#[test]
fn the_puts_of_an_atomic_batch_follow_an_earlier_put_and_share_a_timestamp() {
    let table: TableName = "geo.rows".parse().unwrap();
    let cluster = after_missed_put(table.clone(), ConflictPolicy::Lww);
    let keys = ["key", "a", "b", "c", "d"];
    let done = cluster.world.run(cluster.call(3, batch_of(&table, &keys, "later")));
    let Ok(Outcome::Batch(done)) = done else { panic!("{done:?}") };
    let stamp = value_of(&cluster, &table, "key").stamp;
    for (key, put) in keys.into_iter().zip(done.results) {
        let stored = value_of(&cluster, &table, key);
        assert_eq!((&stored.value[..], stored.stamp), (&b"later"[..], stamp), "{key}");
        assert_eq!(put.unwrap().stamp, stamp);
    }
}

#[test]
fn a_conditional_put_does_not_undo_a_concurrent_atomic_batch() {
    let table: TableName = "geo.rows".parse().unwrap();
    let cluster = after_missed_put(table.clone(), ConflictPolicy::Lww);
    cluster.world.clocks_ahead.lock().clear();
    cluster.world.pass(1_000);
    *cluster.world.delay_ms.lock() = Some(|from, _| u64::from(from.0 == 3) * 40);
    for pause in (0..20).map(|step| step * 10) {
        let key = pause.to_string();
        let Request::Put(put) = put_if(&key, "if absent", Condition::Absent) else {
            unreachable!()
        };
        let put = cluster.call(2, Request::Put(Put { table: table.clone(), ..put }));
        let conditional = futures::FutureExt::then(cluster.world.sleep(pause), |()| put);
        let batch = cluster.call(3, batch_of(&table, &[&key, "other"], "batch"));
        let (batch, conditional) = cluster.world.run(futures::future::join(batch, conditional));
        assert!(batch.is_ok() && conditional.is_ok(), "{batch:?} {conditional:?}");
        // Either the put came first, or its condition was false.
        assert_eq!(value_of(&cluster, &table, &key).value, "batch", "after {pause} ms");
    }
}
