//! Verification continues after a crash instead of starting again.

use meridian_crdt::Row;
use meridian_wire::operations::{AdminOperation, SetRatesRequest};

use super::*;

const NODE: NodeId = NodeId(1);
const KEYS: usize = 240;

/// Passes time until `is_done`, for at most ten minutes.
fn until(cluster: &Cluster, is_done: impl Fn(&Node) -> bool) {
    let is_met = (0..1_200).any(|_| {
        cluster.world.pass(500);
        is_done(&cluster.nodes[&NODE])
    });
    assert!(is_met);
}

fn rows_verified(cluster: &Cluster) -> u64 {
    cluster.metrics[&NODE].verification().rows.get()
}

#[test]
fn a_round_resumes_after_a_power_cut() {
    let mut cluster = Cluster::of(3);
    let value = "v".repeat(100_000);
    (0..KEYS).for_each(|key| cluster.put(1, &key.to_string(), &value, ConsistencyLevel::All));
    // A third of the keys, read on three replicas, then take about 24 s.
    let slow = SetRatesRequest { set: [("verification_mb".into(), 1)].into(), reset: Vec::new() };
    let node = Arc::clone(&cluster.nodes[&NODE]);
    let context = CallContext { id: RequestId(Uuid::nil()), timeout: Duration::from_secs(5) };
    cluster.world.run(async move { node.admin(context, slow.to_call(None)).await }).unwrap();
    cluster.verification.every = Duration::from_secs(40);
    cluster.stop(NODE);
    cluster.start(NODE, 1);

    let store = cluster.nodes[&NODE].store().clone();
    let table = store.catalog().table(&cities()).cloned().unwrap();
    let rows = (0..KEYS).map(|key| store.row_key(&table, key.to_string().into()));
    let led = Vec::from_iter(rows.filter(|row| row.vnode.0 % 3 == 0));
    drop(store);
    let (total, last) = (led.len() as u64, led.iter().max_by_key(|row| row.vnode).unwrap());
    until(&cluster, |_| rows_verified(&cluster) >= total * 2 / 3);
    assert_eq!(cluster.nodes[&NODE].verified().last_round, None);
    cluster.nodes[&NodeId(2)].store().forge(last, &Row::default()).unwrap();

    cluster.cut(NODE, 2);
    until(&cluster, |node| node.verified().last_round.is_some());
    let node = &cluster.nodes[&NODE];
    assert!(rows_verified(&cluster) < total * 3 / 4, "{} of {total}", rows_verified(&cluster));
    assert_eq!(node.verified().mended, 1, "the rest of the round was verified");

    let ended = node.verified().last_round;
    cluster.world.pass(6_000);
    cluster.cut(NODE, 3);
    cluster.world.pass(1_000);
    assert_eq!(cluster.nodes[&NODE].verified().last_round, ended);
}
