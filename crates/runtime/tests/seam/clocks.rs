//! Nodes whose system clock is wrong, or was.

use meridian_service::{AtomicBatch, CreateTable, Diagnose, TableWrite};
use meridian_store::LocalWrite;
use meridian_types::ConsistencyLevel::{All, One, Quorum};
use meridian_types::{ConflictPolicy, Millis};

use super::*;

const DAY_MS: i64 = 86_400_000;

fn lww() -> TableName {
    "geo.lww".parse().unwrap()
}

/// Three nodes and an LWW table whose values live for an hour.
fn cluster() -> Cluster {
    let cluster = Cluster::of(3);
    let (policy, default_ttl_ms) = (ConflictPolicy::Lww, Some(3_600_000));
    let options = TableOptions { policy, default_ttl_ms, ..TableOptions::default() };
    let create = CreateTable { name: lww(), options, if_not_exists: false };
    cluster.world.run(cluster.call(1, Request::CreateTable(create))).unwrap();
    cluster
}

fn item(key: &str, value: &str) -> PutItem {
    let (key, value) = (key.to_owned().into(), Some(value.to_owned().into()));
    PutItem { key, value, expiry: Expiry::TableDefault, context: None, write_id: None }
}

impl Cluster {
    fn set_clock(&self, node: u32, ahead_ms: i64) {
        self.world.clocks_ahead.lock().insert(NodeId(node), ahead_ms);
    }

    /// Returns the time of the write's timestamp.
    fn put_lww(
        &self,
        node: u32,
        item: PutItem,
        consistency: ConsistencyLevel,
    ) -> Result<Millis, RequestError> {
        let put = Put { table: lww(), item, condition: None, consistency, with_context: false };
        let Outcome::Put(done) = self.world.run(self.call(node, Request::Put(put)))? else {
            panic!("a put answers a put");
        };
        Ok(done.stamp.millis())
    }

    fn get_lww(&self, node: u32, key: &'static str) -> Option<Bytes> {
        let get = Get { table: lww(), key: key.into(), consistency: All, with_context: false };
        let got = self.world.run(self.call(node, Request::Get(get)));
        let Ok(Outcome::Got(mut got)) = got else { panic!("{got:?}") };
        got.values.pop().map(|read| read.value)
    }

    /// Each node overwrites a key with a correct timestamp, and every node reads the new value.
    fn assert_keeps_time(&self) {
        for node in [3, 2, 1] {
            let value = format!("{node} at {}", self.world.wall().0);
            let stamp = self.put_lww(node, item("key", &value), All).unwrap();
            assert!(stamp.0.abs_diff(self.world.wall().0) < 2_000, "node {node}: {stamp:?}");
            (1..=3).for_each(|reader| assert_eq!(self.get_lww(reader, "key").unwrap(), value));
        }
    }

    pub(super) fn doctor(&self) -> String {
        format!("{:?}", self.world.run(self.call(1, Request::Diagnose(Diagnose { here: false }))))
    }
}

#[test]
fn a_clock_that_steps_is_ignored_and_reported_until_it_is_corrected() {
    for (step, way) in [(DAY_MS, "86400 s ahead"), (-DAY_MS, "86400 s behind"), (30_000, "30 s")] {
        let cluster = cluster();
        cluster.set_clock(3, step);
        cluster.assert_keeps_time();
        cluster.world.pass(70_000);
        cluster.assert_keeps_time();
        assert!(cluster.doctor().contains(&format!("clock of n-3 is {way}")));
        cluster.set_clock(3, 0);
        cluster.assert_keeps_time();
        assert!(!cluster.doctor().contains("clock"));
    }
}

#[test]
fn a_short_step_of_all_clocks_is_ignored_and_a_long_one_is_undone() {
    let cluster = cluster();
    (1..=3).for_each(|node| cluster.set_clock(node, DAY_MS));
    cluster.world.pass(5_000);
    cluster.assert_keeps_time();
    cluster.world.pass(70_000);
    let stamp = cluster.put_lww(1, item("other", "value"), All).unwrap();
    assert!(stamp > cluster.world.wall().plus(80_000_000), "a lasting majority sets the time");
    (1..=3).for_each(|node| cluster.set_clock(node, 0));
    cluster.world.pass(70_000);
    cluster.assert_keeps_time();
}

#[test]
fn a_node_that_starts_with_a_wrong_clock_keeps_its_hints_and_takes_its_peers_time() {
    let mut cluster = cluster();
    cluster.stop(NodeId(2));
    cluster.put_lww(3, item("hinted", "value"), Quorum).unwrap();
    cluster.world.pass(3_000);
    cluster.stop(NodeId(3));
    cluster.set_clock(3, 30 * DAY_MS);
    cluster.start(NodeId(3), 1);
    cluster.world.pass(100);
    assert_eq!(cluster.nodes[&NodeId(3)].hints().counts(), BTreeMap::from([(NodeId(2), 1)]));
    cluster.start(NodeId(2), 1);
    cluster.world.pass(100);
    cluster.assert_keeps_time();
}

#[test]
fn two_starting_nodes_that_disagree_write_nothing_until_a_third_decides() {
    let mut cluster = cluster();
    (1..=3).for_each(|node| cluster.stop(NodeId(node)));
    cluster.set_clock(3, DAY_MS);
    [3, 1].into_iter().for_each(|node| cluster.start(NodeId(node), 1));
    cluster.world.pass(2);
    let error = cluster.put_lww(3, item("key", "value"), One).unwrap_err();
    assert_eq!(error.effect(), Effect::NotApplied);
    assert!(cluster.doctor().contains("n-3 refuses reads and writes"));
    cluster.start(NodeId(2), 1);
    cluster.world.pass(100);
    cluster.assert_keeps_time();
}

#[test]
fn a_clock_that_is_behind_stops_a_starting_node_only_if_it_named_the_incarnation() {
    let mut cluster = cluster();
    let starts =
        [(-DAY_MS, false, true), (-DAY_MS, true, false), (-DAY_MS, false, false), (0, false, true)];
    for (life, (ahead_ms, wiped, may_run)) in (1..).zip(starts) {
        cluster.stop(NodeId(3));
        if wiped {
            cluster.disks.insert(NodeId(3), Default::default());
        }
        cluster.set_clock(3, ahead_ms);
        cluster.start(NodeId(3), life);
        cluster.world.pass(100);
        assert_eq!(cluster.nodes[&NodeId(3)].clock_fault().is_none(), may_run, "start {life}");
    }
    let began = cluster.nodes[&NodeId(3)].opened().incarnation.began();
    assert!(cluster.world.wall().since(began) < 2_000);
}

/// The state that an unchecked clock leaves: node 3's HLC and the key `stuck` are a day ahead.
fn affected_cluster() -> Cluster {
    let mut cluster = cluster();
    let store = cluster.nodes[&NodeId(3)].store();
    let row = store.row_key(store.catalog().table(&lww()).unwrap(), "stuck".into());
    let tomorrow = cluster.world.wall().plus(DAY_MS.unsigned_abs());
    let write = LocalWrite { value: Some("old".into()), ..LocalWrite::default() };
    store.mint(&row, write, tomorrow).unwrap();
    store.evidence(row.keyspace, &[row.vnode], tomorrow).unwrap();
    cluster.stop(NodeId(3));
    cluster.start(NodeId(3), 1);
    cluster.world.pass(100);
    assert_eq!(cluster.get_lww(1, "stuck").unwrap(), "old");
    cluster
}

#[test]
fn an_hlc_in_the_future_is_rewound_durably() {
    let mut cluster = affected_cluster();
    cluster.assert_keeps_time();
    assert!(cluster.doctor().contains("n-3 issued timestamps"));
    (1..=3).for_each(|node| cluster.stop(NodeId(node)));
    cluster.start(NodeId(3), 2);
    let stamp = cluster.put_lww(3, item("key", "alone"), One).unwrap();
    assert!(stamp < cluster.world.wall().plus(2_000));
    cluster.put_lww(3, item("stuck", "new"), One).unwrap();
    (1..=2).for_each(|node| cluster.start(NodeId(node), 2));
    cluster.world.pass(100);
    assert_eq!(cluster.get_lww(1, "stuck").unwrap(), "new");
}

#[test]
fn the_latest_write_wins_over_a_row_from_the_future() {
    let cluster = affected_cluster();
    for node in 1..=3 {
        cluster.put_lww(node, item("stuck", &node.to_string()), All).unwrap();
        assert_eq!(cluster.get_lww(1, "stuck").unwrap(), node.to_string());
    }
    cluster.world.island.lock().insert(NodeId(1));
    for (node, value) in [(3, "first"), (3, "second"), (1, "last")] {
        cluster.world.pass(10);
        cluster.put_lww(node, item("stuck", value), One).unwrap();
    }
    cluster.world.island.lock().clear();
    assert_eq!(cluster.get_lww(2, "stuck").unwrap(), "last");
    cluster.put_lww(2, PutItem { value: None, ..item("stuck", "") }, All).unwrap();
    assert_eq!(cluster.get_lww(1, "stuck"), None);
    cluster.assert_keeps_time();
}

#[test]
fn an_atomic_batch_that_would_lose_to_a_row_from_the_future_is_refused() {
    let cluster = affected_cluster();
    let batch = |node, keys: [&str; 2]| {
        let writes = keys.map(|key| TableWrite { table: lww(), item: item(key, "new") }).into();
        let batch = Request::AtomicBatch(AtomicBatch { writes, consistency: All });
        cluster.world.run(cluster.call(node, batch))
    };
    let error = batch(1, ["a", "stuck"]).unwrap_err();
    assert!(error.effect() == Effect::NotApplied && error.to_string().contains("clock"), "{error}");
    assert_eq!(cluster.get_lww(1, "a"), None);
    batch(3, ["a", "b"]).unwrap();
}

#[test]
fn an_atomic_batch_wins_over_an_earlier_put_from_a_fast_clock() {
    for value in [Some("later".into()), None] {
        let cluster = cluster();
        cluster.set_clock(1, 1_500);
        cluster.world.island.lock().insert(NodeId(3));
        cluster.put_lww(1, item("a", "earlier"), Quorum).unwrap();
        cluster.world.island.lock().clear();
        let write = |key| TableWrite {
            table: lww(),
            item: PutItem { value: value.clone(), ..item(key, "") },
        };
        let batch = AtomicBatch { writes: vec![write("a"), write("b")], consistency: Quorum };
        cluster.world.run(cluster.call(3, Request::AtomicBatch(batch))).unwrap();
        assert_eq!(["a", "b"].map(|key| cluster.get_lww(2, key)), [value.clone(), value]);
    }
}
