//! Writes that are kept until they are done (rule 14): atomic batches, intents of ANY.

use meridian_coordinator::message::ReplicaRequest;
use meridian_service::{AtomicBatch, TableWrite};
use meridian_types::WriteId;

use super::*;

fn write(key: &str, value: &str) -> TableWrite {
    let Request::Put(Put { table, item, .. }) = put(key, value, ConsistencyLevel::One) else {
        panic!("a put is a put");
    };
    TableWrite { table, item }
}

pub(super) fn batch(keys: &[&str], value: &str) -> Request {
    let writes = keys.iter().map(|key| write(key, value)).collect();
    Request::AtomicBatch(AtomicBatch { writes, consistency: ConsistencyLevel::Quorum })
}

#[test]
fn an_atomic_batch_is_written_whole_and_forgotten() {
    let cluster = Cluster::of(5);
    for node in 1..=5 {
        let value = format!("from {node}");
        let keys = ["a", "b", "c", "d"].map(|key| format!("{key}{node}"));
        let keys: Vec<&str> = keys.iter().map(String::as_str).collect();
        let answer = cluster.world.run(cluster.call(node, batch(&keys, &value)));
        let Outcome::Batch(done) = answer.unwrap() else { panic!("a batch answers a batch") };
        let stamps: Vec<_> = done.results.into_iter().map(|put| put.unwrap().stamp).collect();
        assert!(stamps.len() == 4 && stamps.iter().all(|stamp| *stamp == stamps[0]));
        for key in keys {
            assert_eq!(cluster.get(2, key, ConsistencyLevel::Quorum), [value.as_str()]);
        }
    }
    cluster.world.pass(5_000);
    assert!(cluster.nodes.values().all(|node| node.open_batches() == 0));
}

fn is_written(body: &PeerBody) -> bool {
    matches!(body, PeerBody::Request(ReplicaRequest::Write(_)))
}

#[test]
fn a_batch_that_is_tried_again_is_the_one_that_is_in_a_log() {
    let mut cluster = Cluster::of(3);
    let keys = ["a", "b", "c"];
    let Request::AtomicBatch(mut named) = batch(&keys, "v") else { panic!("it is a batch") };
    for (number, write) in (1_u8..).zip(&mut named.writes) {
        write.item.write_id = Some(WriteId::from_bytes([number; 16]));
    }
    // Two nodes keep it, none of them gets a write of it, and its coordinator dies.
    *cluster.world.lost.lock() = Some(is_written);
    let call = Box::pin(cluster.call(1, Request::AtomicBatch(named.clone())));
    let death = cluster.world.sleep(500);
    let told = cluster.world.run(futures::future::select(call, death));
    assert!(matches!(told, futures::future::Either::Right(_)), "it was answered");
    drop(told);
    cluster.nodes.remove(&NodeId(1));
    *cluster.world.lost.lock() = None;
    cluster.world.pass(1_000);
    cluster.world.run(cluster.call(2, Request::AtomicBatch(named))).unwrap();
    cluster.world.pass(60_000);
    cluster.start(NodeId(1), 1);
    cluster.world.pass(60_000);
    for key in keys {
        assert_eq!(cluster.get(3, key, ConsistencyLevel::All), ["v"]);
        assert_eq!(cluster.entries(key), [1, 1, 1], "{key} is stored twice");
    }
    assert!(cluster.nodes.values().all(|node| node.open_batches() == 0));
}

#[test]
fn a_batch_that_cannot_be_whole_is_refused() {
    let cluster = Cluster::of(3);
    let refused = |request| cluster.world.run(cluster.call(1, request)).unwrap_err();
    assert!(matches!(refused(batch(&["a", "a"], "v")), RequestError::InvalidArgument { .. }));
    assert!(matches!(refused(batch(&[], "v")), RequestError::InvalidArgument { .. }));
    let mut elsewhere = write("a", "v");
    elsewhere.table = "other.cities".parse().unwrap();
    let writes = vec![write("b", "v"), elsewhere];
    let two = AtomicBatch { writes, consistency: ConsistencyLevel::One };
    assert!(matches!(refused(Request::AtomicBatch(two)), RequestError::InvalidArgument { .. }));
    assert!(cluster.get(1, "b", ConsistencyLevel::All).is_empty());
}

#[test]
fn a_batch_whose_coordinator_dies_at_any_time_is_written_whole_or_not_at_all() {
    let keys = ["a", "b", "c", "d"];
    let mut whole = Vec::new();
    for after_ms in 1..=14 {
        let mut cluster = Cluster::of(5);
        let call = Box::pin(cluster.call(1, batch(&keys, "v")));
        let death = cluster.world.sleep(after_ms);
        let told = match cluster.world.run(futures::future::select(call, death)) {
            futures::future::Either::Left((answer, _)) => Some(answer.is_ok()),
            futures::future::Either::Right(_) => None,
        };
        cluster.nodes.remove(&NodeId(1));
        cluster.world.pass(60_000);
        let shown = keys.map(|key| cluster.get(2, key, ConsistencyLevel::Two).len());
        assert!(shown == [0; 4] || shown == [1; 4], "{shown:?} after {after_ms} ms");
        assert_ne!(told, Some(false), "{after_ms} ms");
        assert!(told.is_none() || shown == [1; 4], "it was acknowledged");
        whole.push(shown == [1; 4]);
        // Whoever reserved a dot must have it, too.
        cluster.start(NodeId(1), 1);
        cluster.world.pass(60_000);
        assert!(cluster.nodes.values().all(|node| node.open_batches() == 0), "{after_ms} ms");
    }
    assert!(!whole[0] && whole[13], "{whole:?}");
}

#[test]
fn a_retry_meets_an_attempt_whose_coordinator_is_cut_off_with_other_nodes() {
    for id in 1..=4 {
        let mut write = write("a", "first");
        write.item.write_id = Some(WriteId::from_bytes([id; 16]));
        let consistency = ConsistencyLevel::LocalQuorum;
        let attempt = Request::AtomicBatch(AtomicBatch { writes: vec![write], consistency });
        let cluster = Cluster::replicated(&[(DcId(1), "dc", 7)], &[("dc", 3)], SyncPolicy::Always);
        cluster.world.pass(30_000);
        // The attempt is logged, and then stays in its coordinator's store or hints.
        *cluster.world.lost.lock() =
            Some(|it| matches!(it, PeerBody::Request(ReplicaRequest::Write(_))));
        let first = Box::pin(cluster.call(1, attempt.clone()));
        drop(cluster.world.run(futures::future::select(first, cluster.world.sleep(100))));
        let logged = cluster.nodes.iter().filter(|(_, node)| node.open_batches() > 0);
        cluster.world.island.lock().extend(logged.map(|(id, _)| *id).chain([NodeId(1)]));
        let node = (2..=7).find(|it| !cluster.world.island.lock().contains(&NodeId(*it))).unwrap();
        cluster.world.pass(6_000);
        *cluster.world.lost.lock() = None;
        // It fails unless it reaches a node that has logged the attempt.
        drop(cluster.world.run(cluster.call(node, attempt.clone())));
        cluster.world.island.lock().clear();
        cluster.world.pass(90_000);
        assert_eq!(cluster.stored("a"), [1; 3], "ID {id}");
        cluster.world.run(cluster.call(node, attempt)).unwrap();
    }
}

#[test]
fn an_attempt_that_its_retry_missed_revives_nothing() {
    let keys = ["a", "b", "c", "d", "e", "f"];
    let attempt = || {
        let writes = (1..).zip(keys).map(|(id, key)| {
            let mut write = write(key, "first");
            write.item.write_id = Some(WriteId::from_bytes([id; 16]));
            write
        });
        let consistency = ConsistencyLevel::Quorum;
        Request::AtomicBatch(AtomicBatch { writes: writes.collect(), consistency })
    };
    // Seven replicas keep a quorum without the coordinator and the two nodes that log the attempt.
    let mut cluster = Cluster::replicated(&[(DcId(1), "dc", 7)], &[("dc", 7)], SyncPolicy::Always);
    cluster.world.pass(30_000);
    thread_local!(static ASKED: std::cell::Cell<u8> = const { std::cell::Cell::new(0) });
    *cluster.world.lost.lock() = Some(|it| {
        matches!(it, PeerBody::Request(ReplicaRequest::KeepBatch(_)))
            && ASKED.replace(ASKED.get() + 1) >= 2
    });
    let first = Box::pin(cluster.call(1, attempt()));
    drop(cluster.world.run(futures::future::select(first, cluster.world.sleep(100))));
    cluster.nodes.remove(&NodeId(1));
    *cluster.world.lost.lock() = None;
    let logged = cluster.nodes.iter().filter(|(_, node)| node.open_batches() > 0);
    cluster.world.island.lock().extend(logged.map(|(id, _)| *id));
    assert_eq!(cluster.world.island.lock().len(), 2);
    cluster.world.pass(40_000);

    let node = (2..=7).find(|it| !cluster.world.island.lock().contains(&NodeId(*it))).unwrap();
    cluster.world.run(cluster.call(node, attempt())).unwrap();
    for key in keys {
        let read = cluster.world.run(cluster.call(node, get(key, ConsistencyLevel::Quorum)));
        let (Ok(Outcome::Got(got)), Request::Put(mut second)) =
            (read, put(key, "second", ConsistencyLevel::Quorum))
        else {
            panic!("cannot read {key}")
        };
        second.item.context = got.context;
        cluster.world.run(cluster.call(node, Request::Put(second))).unwrap();
    }
    // Longer than receipts last while all nodes are there.
    cluster.world.pass(21 * 60_000);
    *cluster.world.lost.lock() = Some(retries::is_hint);
    cluster.world.island.lock().clear();
    cluster.start(NodeId(1), 1);
    cluster.world.pass(90_000);
    for key in keys {
        assert_eq!(cluster.get(2, key, ConsistencyLevel::All), ["second"], "{key}");
    }
    assert!(
        cluster.nodes.values().all(|it| it.open_batches() == 0 && !it.store().has_reservations())
    );
}

#[test]
fn a_repeat_succeeds_while_replicas_pull_its_first_attempt() {
    let mut write = write("a", "first");
    write.item.write_id = Some(WriteId::from_bytes([1; 16]));
    let TableWrite { table, item } = write.clone();
    let consistency = ConsistencyLevel::One;
    let first = Put { table, item, condition: None, consistency, with_context: false };
    let repeat = Put { consistency: ConsistencyLevel::LocalQuorum, ..first.clone() };
    let cluster = Cluster::of(3);
    cluster.world.pass(30_000);
    *cluster.world.lost.lock() = Some(is_written);
    cluster.world.run(cluster.call(1, Request::Put(first))).unwrap();
    cluster.world.pass(10);
    *cluster.world.lost.lock() = None;
    assert_eq!(cluster.stored("a"), [1]);

    let store = |node| cluster.nodes[&NodeId(node)].store();
    let table = store(1).catalog().table(&cities()).cloned().unwrap();
    let row = store(1).row_key(&table, "a".into());
    let (clock, version) = (store(1).clock(row.keyspace, row.vnode), store(1).read(&row).unwrap());
    let pulls = [2, 3].map(|node| {
        let pull = store(node).begin_full_pull(row.keyspace, row.vnode, clock.clone()).unwrap();
        pull.sweep(None, &[], None, &clock).unwrap();
        pull
    });
    let repeat = Box::pin(cluster.call(1, Request::Put(repeat)));
    let repeat = match cluster.world.run(futures::future::select(repeat, cluster.world.sleep(100)))
    {
        futures::future::Either::Left((answer, _)) => panic!("no replica can store it: {answer:?}"),
        futures::future::Either::Right((_, repeat)) => repeat,
    };
    drop(pulls);
    store(2).join(&row, &version.row, &meridian_crdt::Context::default()).unwrap();
    cluster.world.run(repeat).unwrap();
}
