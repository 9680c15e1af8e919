//! The WAN round trips of SERIAL requests, counted in simulated time.

use futures::future::join_all;
use meridian_service::{Condition, CreateTable};
use meridian_types::ConsistencyLevel::{Quorum, Serial};
use meridian_types::{ConflictPolicy, WriteId};

use super::serial::done;
use super::*;

/// Beside it, the milliseconds of local messages and syncs are small.
const ROUND_TRIP_MS: u64 = 160;

/// Three datacenters with three replicas each. Nodes 1 to 3 are in the first, and so on.
fn three_dcs() -> Cluster {
    let dcs = [(DcId(1), "dc", 3), (DcId(2), "far", 3), (DcId(3), "out", 3)];
    let replication = [("dc", 3), ("far", 3), ("out", 3)];
    let cluster = Cluster::replicated(&dcs, &replication, SyncPolicy::default());
    let options = TableOptions { policy: ConflictPolicy::Typed, ..TableOptions::default() };
    let create = CreateTable { name: typed(), options, if_not_exists: false };
    cluster.ask(1, Request::CreateTable(create)).unwrap();
    *cluster.world.delay_ms.lock() = Some(|from, to| match (from.0 - 1) / 3 == (to.0 - 1) / 3 {
        true => 0,
        false => ROUND_TRIP_MS / 2,
    });
    cluster.world.pass(5_000);
    cluster
}

fn typed() -> TableName {
    "geo.typed".parse().unwrap()
}

fn serial_put(key: &str, value: &str) -> Put {
    let Request::Put(put) = put(key, value, Serial) else { panic!("not a put") };
    put
}

impl Cluster {
    /// The round trips that some requests take, and their result. A quarter of one is left for local work.
    fn round_trips<T: Send + 'static>(
        &self,
        requests: impl Future<Output = T> + Send + 'static,
    ) -> (u64, T) {
        let start = self.world.wall();
        let result = self.world.run(requests);
        let taken_ms = self.world.wall().since(start);
        (taken_ms.saturating_sub(ROUND_TRIP_MS / 4).div_ceil(ROUND_TRIP_MS), result)
    }

    fn round_trips_of_write(&self, node: u32, put: Put) -> u64 {
        let (round_trips, outcome) = self.round_trips(self.call(node, Request::Put(put)));
        assert!(done(outcome.unwrap()).applied);
        round_trips
    }
}

#[test]
fn a_write_takes_two_round_trips_from_every_datacenter_and_three_on_first_use() {
    let cluster = three_dcs();
    // Three keys of different vnodes, so that each datacenter founds a group.
    let store = cluster.nodes[&NodeId(1)].store();
    let keys = (0..30).map(|n| (store.vnode_of(n.to_string().as_bytes()), n.to_string()));
    for (key, founder) in BTreeMap::from_iter(keys).into_values().zip([1, 5, 9]) {
        assert_eq!(cluster.round_trips_of_write(founder, serial_put(&key, "first")), 3);
        for node in [1, 4, 7, 8, 2, 6] {
            let value = node.to_string();
            let mut write = serial_put(&key, &value);
            write.item.write_id = Some(WriteId(Uuid::from_u64_pair(founder.into(), node.into())));
            assert_eq!(cluster.round_trips_of_write(node, write), 2, "{key} through {node}");
            for level in [Quorum, Serial] {
                let reader = (node + 2) % 9 + 1;
                let (round_trips, got) =
                    cluster.round_trips(cluster.call(reader, get(&key, level)));
                let Ok(Outcome::Got(got)) = got else { panic!("{got:?}") };
                assert_eq!((round_trips, got.values.len()), (1, 1), "{key} at {level}");
                assert_eq!(got.values[0].value, value);
            }
            let write = Put { table: typed(), ..serial_put(&key, &value) };
            assert_eq!(cluster.round_trips_of_write(node, write), 2, "typed {key} through {node}");
        }
    }
}

#[test]
fn an_acknowledged_write_is_in_the_rows_of_a_majority() {
    let cluster = three_dcs();
    for node in [1, 4, 7] {
        let key = format!("{{one vnode}}{node}");
        cluster.put(node, &key, "value", Serial);
        assert!(cluster.stored(&key).len() >= 5, "through {node}");
    }
}

#[test]
fn datacenters_that_share_a_key_do_not_outbid_each_other() {
    let cluster = three_dcs();
    cluster.put(1, "{k}", "founds the group", Serial);
    let create = |node: u32| {
        let put = Put { condition: Some(Condition::Absent), ..serial_put("{k}lock", "held") };
        cluster.call(node, Request::Put(put))
    };
    let (round_trips, told) = cluster.round_trips(join_all(Vec::from_iter((1..=9).map(create))));
    assert_eq!(told.into_iter().filter(|it| done(it.clone().unwrap()).applied).count(), 1);
    assert!(round_trips <= 8, "{round_trips}");

    let client = |node: u32| {
        let write = |_| cluster.call(node, put("{k}busy", "value", Serial));
        let writes = Vec::from_iter((0..10).map(write));
        async move {
            for write in writes {
                assert!(done(write.await.unwrap()).applied);
            }
        }
    };
    // A write is forwarded, waits for one round and takes the next.
    let (round_trips, _) = cluster.round_trips(join_all(Vec::from_iter((1..=9).map(client))));
    assert!(round_trips <= 10 * 5, "{round_trips}");
}

#[test]
fn a_retry_through_any_datacenter_applies_once_after_the_register_has_dropped_its_id() {
    let cluster = three_dcs();
    let mut first = serial_put("a", "first");
    first.item.write_id = Some(WriteId::from_bytes([7; 16]));
    cluster.ask(1, Request::Put(first.clone())).unwrap();
    (0..66).for_each(|_| cluster.put(4, "a", "second", Serial));
    for node in [7, 4, 1] {
        assert!(done(cluster.ask(node, Request::Put(first.clone())).unwrap()).applied);
        assert_eq!(cluster.get(node, "a", Serial), ["second"], "through {node}");
    }
    // The question for the receipt of a new ID travels beside the prepare phase.
    for node in [7, 4, 1] {
        cluster.world.pass(3_000);
        first.item.write_id = Some(WriteId(Uuid::from_u64_pair(1, node.into())));
        assert_eq!(cluster.round_trips_of_write(node, first.clone()), 2, "through {node}");
    }
}
