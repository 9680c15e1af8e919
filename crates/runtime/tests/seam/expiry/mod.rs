//! Expiry in two datacenters that write without hearing from each other.

mod renewals;
mod typed;

use meridian_service::{CreateTable, Delete, GetOutcome, Touch};
use meridian_types::ConsistencyLevel::LocalQuorum;
use meridian_types::Millis;

use super::*;

const US: u32 = 1;
const EU: u32 = 2;
const HOUR: u64 = 3_600_000;

/// One table with a replica in each of two datacenters.
struct Pair {
    cluster: Cluster,
    table: TableName,
}

impl Pair {
    fn new(options: TableOptions) -> Self {
        let dcs = [(DcId(1), "dc", 1), (DcId(2), "eu", 1)];
        let cluster = Cluster::replicated(&dcs, &[("dc", 1), ("eu", 1)], SyncPolicy::default());
        cluster.world.pass(10_000);
        let pair = Self { cluster, table: "geo.sessions".parse().unwrap() };
        let create = CreateTable { name: pair.table.clone(), options, if_not_exists: false };
        pair.ask(US, Request::CreateTable(create));
        pair.pass(1_000);
        pair
    }

    fn ask(&self, node: u32, request: Request) -> Outcome {
        self.cluster.world.run(self.cluster.call(node, request)).unwrap()
    }

    fn pass(&self, millis: u64) {
        self.cluster.world.pass(millis);
    }

    fn after(&self, millis: u64) -> Millis {
        self.cluster.world.wall().plus(millis)
    }

    /// Lets pending writes arrive, and then partitions the datacenters.
    fn partition(&self) {
        self.pass(100);
        self.cluster.world.island.lock().insert(NodeId(EU));
    }

    /// Ends the partition and waits until both replicas have every write.
    fn heal(&self) {
        self.cluster.world.island.lock().clear();
        let clocks = |node| {
            let store = self.cluster.nodes[&NodeId(node)].store();
            let keyspace = store.catalog().table(&self.table).unwrap().keyspace;
            let vnodes = (0..1 << VNODE_BITS).map(meridian_types::VnodeId);
            vnodes.map(|vnode| store.clock(keyspace, vnode)).collect::<Vec<_>>()
        };
        let has_converged = |_| {
            self.pass(1_000);
            clocks(US) == clocks(EU)
        };
        assert!((0..120).any(has_converged));
    }

    fn read(&self, node: u32, key: &str) -> GetOutcome {
        let Request::Get(get) = get(key, LocalQuorum) else { unreachable!() };
        match self.ask(node, Request::Get(Get { table: self.table.clone(), ..get })) {
            Outcome::Got(got) => got,
            other => panic!("{other:?}"),
        }
    }

    /// Writes a value that replaces what the node shows.
    fn set(&self, node: u32, key: &str, value: &str, expiry: Expiry) {
        let Request::Put(mut put) = put(key, value, LocalQuorum) else { unreachable!() };
        put.table = self.table.clone();
        (put.item.expiry, put.item.context) = (expiry, self.read(node, key).context);
        self.ask(node, Request::Put(put));
    }

    fn delete(&self, node: u32, key: &str) {
        let delete = Delete {
            table: self.table.clone(),
            key: key.to_owned().into(),
            context: self.read(node, key).context,
            write_id: None,
            consistency: LocalQuorum,
            report_existed: false,
        };
        self.ask(node, Request::Delete(delete));
    }

    fn expire(&self, node: u32, key: &str, at: Option<Millis>) {
        let (table, key) = (self.table.clone(), key.to_owned().into());
        let expiry = at.map_or(Expiry::Never, Expiry::At);
        let touch = Touch { table, key, expiry, consistency: LocalQuorum };
        let done = self.ask(node, Request::Touch(touch));
        assert!(matches!(&done, Outcome::Touched(it) if it.existed && it.changed), "{done:?}");
    }

    /// Checks the values of a key and their deadlines in both datacenters.
    #[track_caller]
    fn shows(&self, key: &str, wanted: &[(&str, Option<Millis>)]) {
        for node in [US, EU] {
            let values = self.read(node, key).values;
            let text = |value| std::str::from_utf8(value).unwrap();
            let shown: Vec<_> = values.iter().map(|it| (text(&it.value), it.expires)).collect();
            assert_eq!(shown, wanted, "{key} at node {node}");
        }
    }
}
