//! An ANY write that waits for its replicas keeps its place among the writes of its key.

use meridian_service::CreateTable;
use meridian_types::ConflictPolicy;
use meridian_types::ConsistencyLevel::{All, Any, Quorum};

use super::*;

/// Several collection passes, and more than the time that a tombstone must be kept.
const COLLECTION_MS: u64 = 30_000;

/// Five nodes with a table `geo.rows`. Node 1 is no replica of `key`.
struct Queue {
    cluster: Cluster,
    key: String,
}

fn name() -> TableName {
    "geo.rows".parse().unwrap()
}

impl Queue {
    fn new(policy: ConflictPolicy) -> Self {
        // Only durable writes are collected, and this world has no thread for the periodic sync.
        let mut cluster = Cluster::synced(5, SyncPolicy::Always);
        cluster.collects = true;
        cluster.collection.every = Duration::from_secs(2);
        cluster.collection.max_skew = Duration::from_secs(1);
        let options = TableOptions { policy, ..TableOptions::default() };
        let create = CreateTable { name: name(), options, if_not_exists: false };
        cluster.world.run(cluster.call(1, Request::CreateTable(create))).unwrap();
        cluster.world.pass(5_000);
        let is_elsewhere = |key: &String| {
            cluster.put(2, key, "probe", All);
            cluster.entries_at(1, key) == 0
        };
        let key = (0..100).map(|n| format!("key {n}")).find(is_elsewhere).unwrap();
        Self { cluster, key }
    }

    fn write(&self, node: u32, value: Option<&'static str>, level: ConsistencyLevel) {
        let Request::Put(mut put) = put(&self.key, "", level) else { unreachable!() };
        (put.table, put.item.value) = (name(), value.map(Bytes::from));
        self.cluster.world.run(self.cluster.call(node, Request::Put(put))).unwrap();
        self.cluster.world.pass(10);
    }

    /// Has node 1 accept a write while it is alone, and leaves it stopped and the others running.
    fn enqueue(&mut self, value: Option<&'static str>) {
        (2..=5).for_each(|node| self.cluster.stop(NodeId(node)));
        self.cluster.world.pass(12_000);
        self.write(1, value, Any);
        self.cluster.stop(NodeId(1));
        (2..=5).for_each(|node| self.cluster.start(NodeId(node), 1));
        self.cluster.world.pass(12_000);
    }

    /// Starts node 1 after a long absence, and returns the values of the key.
    fn deliver(&mut self) -> Vec<Bytes> {
        self.cluster.world.pass(COLLECTION_MS);
        self.cluster.start(NodeId(1), 1);
        self.cluster.world.pass(12_000);
        let key = self.key.clone().into();
        let get = Get { table: name(), key, consistency: All, with_context: false };
        let got = self.cluster.world.run(self.cluster.call(1, Request::Get(get))).unwrap();
        let Outcome::Got(got) = got else { panic!("not a get") };
        got.values.into_iter().map(|value| value.value).collect()
    }

    /// The entries of the key on all nodes.
    fn entries(&self) -> usize {
        let stored = |node: &Arc<Node>| {
            let table = node.store().catalog().table(&name()).cloned().unwrap();
            let row = node.store().row_key(&table, self.key.clone().into());
            node.store().read(&row).map_or(0, |version| version.row.entries().len())
        };
        self.cluster.nodes.values().map(stored).sum()
    }
}

#[test]
fn a_queued_write_replaces_an_earlier_one() {
    let mut queue = Queue::new(ConflictPolicy::Lww);
    queue.write(2, Some("earlier"), All);
    queue.enqueue(Some("queued"));
    assert_eq!(queue.deliver(), ["queued"]);
}

#[test]
fn a_queued_write_does_not_replace_a_later_one() {
    let mut queue = Queue::new(ConflictPolicy::Lww);
    queue.enqueue(Some("queued"));
    queue.write(2, None, Quorum);
    queue.write(2, Some("later"), Quorum);
    assert_eq!(queue.deliver(), ["later"]);
}

#[test]
fn a_queued_write_does_not_undo_a_later_delete_which_is_then_collected() {
    let mut queue = Queue::new(ConflictPolicy::Lww);
    queue.enqueue(Some("queued"));
    queue.write(2, None, Quorum);
    assert_eq!(queue.deliver(), [""; 0]);
    queue.cluster.world.pass(2 * COLLECTION_MS);
    assert_eq!(queue.entries(), 0);
}

#[test]
fn a_queued_delete_without_a_context_spares_later_siblings() {
    let mut queue = Queue::new(ConflictPolicy::Siblings);
    queue.write(2, Some("earlier"), All);
    queue.enqueue(None);
    queue.write(2, Some("later"), All);
    assert_eq!(queue.deliver(), ["later"]);
}
