//! While every node is paused, a client may repeat a write elsewhere and then overwrite it.

use futures::future::join;
use meridian_types::ConsistencyLevel::{All, LocalQuorum, One};
use meridian_types::{Millis, WriteId};

use super::*;

/// Less than the timeout of a request.
const PAUSE_MS: u64 = 1_500;

/// Three replicas and a node that is none, with an untyped and a typed table.
fn cluster() -> (Cluster, [TableName; 2]) {
    let cluster = Cluster::replicated(&[(DcId(1), "dc", 4)], &[("dc", 3)], SyncPolicy::Always);
    let Request::Put(plain) = put("", "", One) else { panic!("not a put") };
    counts::create(&cluster);
    cluster.world.pass(1_000);
    (cluster, [plain.table, across_slots::increments(&["a"], 1).remove(0).table])
}

fn write(table: &TableName, level: ConsistencyLevel, id: Option<u8>) -> Request {
    let Request::Put(mut put) = put("key", &format!("{id:?}"), level) else { panic!("not a put") };
    (put.table, put.item.write_id) =
        (table.clone(), id.map(|id| WriteId(Uuid::from_u128(id.into()))));
    Request::Put(put)
}

fn last_written(cluster: &Cluster, table: &TableName) -> Option<Millis> {
    let Request::Get(mut get) = get("key", All) else { panic!("not a get") };
    get.table = table.clone();
    match cluster.world.run(cluster.call(1, Request::Get(get))) {
        Ok(Outcome::Got(got)) => got.values.iter().map(|it| it.stamp.millis()).max(),
        other => panic!("{other:?}"),
    }
}

/// Pauses all nodes some time into a request. Returns whether it succeeded, and the end of the pause.
fn interrupt(cluster: &Cluster, node: u32, request: Request, after_ms: u64) -> (bool, Millis) {
    let world = Arc::clone(&cluster.world);
    let pause = async move {
        world.sleep(after_ms).await;
        world.freeze(PAUSE_MS);
        world.wall()
    };
    let (result, resumed) = cluster.world.run(join(cluster.call(node, request), pause));
    cluster.world.pass(1_000);
    (result.is_ok(), resumed)
}

#[test]
fn a_write_with_an_id_gets_no_timestamp_after_a_pause() {
    let ((cluster, tables), mut ids) = (cluster(), 1..u8::MAX);
    for (table, level) in tables.iter().flat_map(|it| [(it, LocalQuorum), (it, One)]) {
        for (node, after_ms) in (1..=4).flat_map(|node| (0..4).map(move |ms| (node, ms))) {
            let (_, resumed) = interrupt(&cluster, node, write(table, level, ids.next()), after_ms);
            let is_early = last_written(&cluster, table) < Some(resumed);
            assert!(is_early, "{table} at {level:?} through {node}, after {after_ms} ms");
        }
    }
}

#[test]
fn a_write_without_an_id_outlasts_a_pause() {
    let (cluster, tables) = cluster();
    for (table, node) in tables.iter().flat_map(|it| (1..=4).map(move |node| (it, node))) {
        assert!(interrupt(&cluster, node, write(table, LocalQuorum, None), 0).0, "{table} {node}");
    }
}

#[test]
fn a_write_that_is_read_after_a_pause_applies_only_if_its_client_stays() {
    let (cluster, [table, _]) = cluster();
    for stays in [false, true] {
        cluster.world.freeze(PAUSE_MS);
        let (caller, call) = (Arc::new(()), cluster.call(1, write(&table, LocalQuorum, Some(1))));
        let call = Box::pin(async move { assert_eq!(call.await.is_ok(), stays) });
        let call = cluster.nodes[&NodeId(1)].for_caller(Arc::downgrade(&caller), call);
        let delay = cluster.world.sleep(100);
        cluster.world.run(join(call, async move {
            delay.await;
            stays.then_some(caller)
        }));
        assert_eq!(last_written(&cluster, &table).is_some(), stays);
    }
}

#[test]
fn a_write_that_was_forwarded_before_a_pause_is_refused_however_late_it_arrives() {
    let ((cluster, tables), mut ids) = (cluster(), 1..u8::MAX);
    for (table, node) in tables.iter().flat_map(|it| (1..=4).map(move |node| (it, node))) {
        let world = Arc::clone(&cluster.world);
        world.sent.lock().clear();
        world.cut.store(true, Ordering::Relaxed);
        let deliver_late = async move {
            world.sleep(1).await;
            let delayed = std::mem::take(&mut *world.sent.lock());
            world.cut.store(false, Ordering::Relaxed);
            world.freeze(PAUSE_MS);
            let resumed = world.wall();
            world.sleep(700).await;
            for (from, to, message) in delayed {
                world.hand(from, to, meridian_transport::Class::Foreground, message);
            }
            world.sleep(1_000).await;
            resumed
        };
        let call = cluster.call(node, write(table, LocalQuorum, ids.next()));
        let (_, resumed) = cluster.world.run(join(call, deliver_late));
        assert!(last_written(&cluster, table) < Some(resumed), "{table} through {node}");
    }
}
