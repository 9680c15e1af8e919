//! Every client write path enforces the sibling caps.

use meridian_service::{AtomicBatch, Batch, TableWrite};
use meridian_types::ConsistencyLevel::{All, Any};
use meridian_types::OnMergeFault;

use super::merging::{Table, texts};
use super::*;

fn item(key: &str, value: impl ToString) -> PutItem {
    let (key, value) = (key.to_owned().into(), Some(value.to_string().into()));
    PutItem { key, value, expiry: Expiry::Never, context: None, write_id: None }
}

fn atomic(table: &TableName, items: Vec<PutItem>) -> Request {
    let writes = items.into_iter().map(|item| TableWrite { table: table.clone(), item }).collect();
    Request::AtomicBatch(AtomicBatch { writes, consistency: All })
}

/// Sends 300 writes and counts the accepted ones. Only the cap may refuse a write.
fn accepted(cluster: &Cluster, node: u32, request: impl Fn(usize) -> Request) -> usize {
    let send = |n| match cluster.world.run(cluster.call(node, request(n)))? {
        Outcome::Batch(done) => done.results.into_iter().try_for_each(|it| it.map(drop)),
        _ => Ok(()),
    };
    let errors: Vec<RequestError> = (0..300).filter_map(|n| send(n).err()).collect();
    assert!(errors.iter().all(|it| matches!(it, RequestError::Siblings { .. })), "{errors:?}");
    300 - errors.len()
}

/// Nodes 1 to 3 are replicas; node 4 is not.
fn with_gateway() -> Cluster {
    Cluster::in_dcs(&[(DcId(1), "dc", 3), (DcId(2), "edge", 1)], SyncPolicy::default())
}

#[test]
fn an_atomic_batch_over_the_cap_is_refused_whole() {
    for coordinator in [1, 4] {
        let cluster = with_gateway();
        let batch = |n| atomic(&cities(), vec![item(&format!("other{n}"), n), item("key", n)]);
        let count = accepted(&cluster, coordinator, batch);
        assert!((100..200).contains(&count), "{count}");
        assert_eq!(cluster.entries("key"), [count; 3]);
        assert!(cluster.stored("other299").is_empty());

        let context = Table { cluster: &cluster, name: cities() }.get_from(1).unwrap().context;
        let resolve = atomic(&cities(), vec![PutItem { context, ..item("key", "resolved") }]);
        cluster.world.run(cluster.call(coordinator, resolve)).unwrap();
        assert_eq!(cluster.entries("key"), [1; 3]);
    }
}

#[test]
fn atomic_batches_exceed_the_cap_on_a_lattice() {
    let cluster = Cluster::of(3);
    let table = Table::create(&cluster, "geo.tags", "union-json", OnMergeFault::Siblings).unwrap();
    let batch = |n| atomic(&table.name, vec![item("key", format!("[{n}]"))]);
    assert_eq!(accepted(&cluster, 1, batch), 300);
    assert_eq!(table.stored(), [300; 3], "they are all in the history");
    let all: Vec<String> = (0..300).map(|n| n.to_string()).collect();
    assert_eq!(texts(&table.get_from(2).unwrap()), [format!("[{}]", all.join(","))]);
}

#[test]
fn a_stale_context_does_not_bypass_the_cap() {
    let cluster = Cluster::of(3);
    cluster.put(1, "key", "first", All);
    let stale = Table { cluster: &cluster, name: cities() }.get_from(1).unwrap().context;
    let count = accepted(&cluster, 1, |n| {
        let items = vec![PutItem { context: stale.clone(), ..item("key", n) }];
        Request::Batch(Batch { table: cities(), items, consistency: All })
    });
    assert!((100..200).contains(&count), "{count}");
}

#[test]
fn a_list_of_siblings_loses_no_equal_value_at_the_cap() {
    let cluster = Cluster::of(3);
    let count = accepted(&cluster, 1, |_| put("key", "same", All));
    assert_eq!((count < 200, cluster.get(2, "key", All).len()), (true, count));
}

#[test]
fn a_resolver_loses_no_equal_value_at_the_cap() {
    let cluster = Cluster::of(3);
    let table = Table::create(&cluster, "geo.log", "joined", OnMergeFault::Siblings).unwrap();
    let count = accepted(&cluster, 1, |_| {
        let Request::Put(put) = put("key", "5", All) else { panic!() };
        Request::Put(Put { table: table.name.clone(), ..put })
    });
    let merged = table.get_from(2).unwrap().values.remove(0).value;
    assert_eq!((count < 200, merged.split(|byte| *byte == b'+').count()), (true, count));
}

#[test]
fn pending_any_writes_are_capped_and_all_delivered() {
    let mut cluster = with_gateway();
    (1..=3).for_each(|node| cluster.stop(NodeId(node)));
    cluster.world.pass(100);
    assert_eq!(accepted(&cluster, 4, |n| put("key", &n.to_string(), Any)), 100);
    cluster.put(4, "other", "value", Any);
    (1..=3).for_each(|node| cluster.start(NodeId(node), 1));
    cluster.world.pass(10_000);
    assert_eq!(cluster.entries("key"), [100; 3]);
}

#[test]
fn large_siblings_are_capped_by_size() {
    let cluster = Cluster::replicated(&[(DcId(1), "dc", 1)], &[("dc", 1)], SyncPolicy::default());
    let write = |byte: &str| {
        cluster.world.run(cluster.call(1, put("key", &byte.repeat(7 << 20), All))).map(drop)
    };
    assert!(["a", "b", "c", "d"].into_iter().all(|byte| write(byte).is_ok()));
    assert_eq!(write("e"), Err(RequestError::Siblings { count: 4 }));
}
