//! The batches of a restore, while their sender, their coordinator or a replica crashes.

use std::time::Duration;

use bytes::Bytes;
use futures::channel::oneshot;
use meridian_chaos::fault::{Edge, Fault, NodeFault};
use meridian_chaos::history::FaultId;
use meridian_chaos::scenario::Scenario;
use meridian_chaos::sim::{Micros, NodeClock, Purpose, Streams};
use meridian_chaos::world::World;
use meridian_service::{CallContext, Service};
use meridian_types::{Millis, NodeId, RequestId};
use meridian_wire::operations::{AdminOperation, ImportRowsRequest};
use meridian_wire::records::{Record, to_base64};

const SCENARIO: &str = r#"
    name = "restore"
    about = "a restore beside a client that writes other keys"
    topology = "two-dc-uneven"
    vnodes = 2
    sim = "5s"
    heal = "60s"
    sync = { policy = "always" }
    table = [{ name = "siblings", policy = "siblings" }]
    [workload]
    clients = 1
    keys = 4
    pause = "100ms"
    deadline = "1s"
    mix = { get = 1, put-seen = 1 }
    reads = { LOCAL_QUORUM = 1 }
    writes = { LOCAL_QUORUM = 1 }
"#;

/// Two siblings for each key, of which one has a TTL.
fn saved_records() -> Vec<Record> {
    let deadline = NodeClock::default().wall(Micros::from_secs(3_600));
    let record = |number: u64| Record {
        key: format!("saved-{}", number / 2).into(),
        subkey: Bytes::new(),
        expires: number.is_multiple_of(2).then_some(Millis(deadline.0 + number)),
        value: format!("{number:0100}").into(),
    };
    (0..600).map(record).collect()
}

fn pass(world: &mut World, time: Micros) {
    world.run_until(world.now() + time).unwrap();
}

/// The receiver learns whether the batch was acknowledged.
fn send(world: &World, node: NodeId, request: &ImportRowsRequest) -> oneshot::Receiver<bool> {
    let context =
        CallContext { id: RequestId::from_bytes([0; 16]), timeout: Duration::from_secs(1) };
    let ((sender, answer), call) = (oneshot::channel(), request.to_call(None));
    world.operate(node, |node| async move {
        let _unheard = sender.send(node.admin(context, call).await.is_ok());
    });
    answer
}

/// Returns the number of failed attempts.
fn restore_through_crashes(world: &mut World, records: &[Record], seed: u64) -> u32 {
    let (nodes, mut draw) = (world.split_first_dc().0, Streams::new(seed).draw(Purpose::Client(9)));
    let table = world.node(nodes[0]).unwrap().store().table(world.table().0).unwrap();
    let mut failures = 0;
    // An odd size puts the siblings of some keys into two batches.
    for (batch, number) in records.chunks(101).zip(1..) {
        let mut encoded = Vec::new();
        batch.iter().for_each(|record| record.encode(&mut encoded));
        let mut request = ImportRowsRequest {
            table: table.name.to_string(),
            table_id: table.id.0,
            consistency: "EACH_QUORUM".to_owned(),
            records: to_base64(&encoded),
            batch_id: format!("{number}"),
            ..ImportRowsRequest::default()
        };
        let mut answer = send(world, *draw.pick(&nodes).unwrap(), &request);
        pass(world, Micros(1 << draw.between(6, 17)));
        let crashes = [NodeFault::Kill {}, NodeFault::Crash { loses: <_>::default() }];
        let what = draw.pick(&crashes).unwrap().clone();
        let fault = Fault::Node { node: *draw.pick(&nodes).unwrap(), what };
        world.apply(FaultId(number), &fault, draw.bits(), Edge::Begin);
        request.is_repeat = true;
        if draw.below(3) == 0 {
            // The sender crashes too. Its successor starts at the checkpoint, with new batch IDs.
            request.batch_id.push_str("-resumed");
            answer = send(world, *draw.pick(&nodes).unwrap(), &request);
        }
        pass(world, Micros::from_millis(300));
        world.apply(FaultId(number), &fault, draw.bits(), Edge::End);
        pass(world, Micros::from_secs(1));
        while answer.try_recv() != Ok(Some(true)) {
            failures += 1;
            assert!(failures < 100, "seed {seed}: batch {number} is never acknowledged");
            answer = send(world, *draw.pick(&nodes).unwrap(), &request);
            pass(world, Micros::from_secs(1));
        }
    }
    failures
}

#[test]
fn every_replica_ends_with_the_saved_values_and_deadlines() {
    let (scenario, records) = (Scenario::parse(SCENARIO).unwrap(), saved_records());
    let mut failures = 0;
    for seed in 0..8 {
        let mut world = World::new(&scenario, seed).unwrap();
        pass(&mut world, Micros::from_secs(2));
        failures += restore_through_crashes(&mut world, &records, seed);
        while !(world.is_in_sync() && world.answers_reads()) {
            assert!(world.now() < Micros::from_secs(300), "seed {seed} does not converge");
            pass(&mut world, Micros::from_secs(1));
        }
        let (now, mut copies) = (NodeClock::default().wall(world.now()), 0);
        for node in world.nodes().into_iter().map(|id| world.node(id).unwrap()) {
            let table = node.store().table(world.table().0).unwrap();
            for siblings in records.chunks(2) {
                let key = node.store().row_key(&table, siblings[0].key.clone());
                if node.holds(key.keyspace, key.vnode) {
                    let row = node.store().read(&key).unwrap().row;
                    let mut found =
                        Vec::from_iter(row.visible(now).map(|it| (it.value.as_ref(), it.expires)));
                    found.sort();
                    let saved =
                        Vec::from_iter(siblings.iter().map(|it| (Some(&it.value), it.expires)));
                    assert_eq!(found, saved, "seed {seed}");
                    copies += siblings.len();
                }
            }
        }
        assert!(copies >= 3 * records.len());
    }
    assert!(failures > 0, "no crash interrupted a batch");
}
