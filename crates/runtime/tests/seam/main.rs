//! Nodes on a host of the test's own: no tokio runtime, no thread, no socket, no file.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod accounts;
mod across_slots;
mod bounded;
mod catalog_races;
mod channels;
mod clocks;
mod cold_reads;
mod corrupt_blocks;
mod counts;
mod declarations;
mod dropped;
mod evaluation;
mod expiry;
mod failover;
mod fields;
mod folding;
mod growth;
mod history;
mod history_reads;
mod indexes;
mod item_history;
mod items;
mod kept;
mod late;
mod layouts;
mod leadership;
mod long_sessions;
mod lost_majority;
mod lost_rows;
mod many;
mod merging;
mod moves;
mod offers;
mod operations;
mod owners;
mod panics;
mod paused_datacenter;
mod paused_replica;
mod pops;
mod put_contexts;
mod queued_writes;
mod registered;
mod replica_states;
mod replicas;
mod retries;
mod scans;
mod selections;
mod serial;
mod serial_conversion;
mod serial_latency;
mod serial_owners;
mod serial_rows;
mod sessions;
mod shards;
mod sibling_caps;
mod slow_merges;
mod snapshots;
mod space;
mod stale_replica;
mod stalled;
mod verification;
mod versions;
mod watch;
mod world;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use meridian_merge::{MergeFault, Strength};
use meridian_repair::message::RepairReply;
use meridian_runtime::{
    ForgettingSettings, Node, NodeOptions, OwnFunctions, Parts, PlacementCache,
    VerificationSettings,
};
use meridian_service::{
    CallContext, Effect, Expiry, Get, Outcome, Put, PutItem, Request, RequestError, Service,
};
use meridian_store::{
    Batches, HintLimits, Hints, MAX_BATCH_BYTES, MemMetadata, Registers, StoreOptions, SyncPolicy,
};
use meridian_telemetry::Metrics;
use meridian_topology::{Capacity, DcInfo, KeyspaceMap, NodeInfo, Topology, VnodeCount};
use meridian_types::catalog::{Version, number_of_datacenter};
use meridian_types::{
    Catalog, ConsistencyLevel, DcId, Incarnation, Limits, NodeId, NodeState, Partitioner,
    RequestId, TableName, TableOptions,
};
use meridian_vfs::{CrashChoice, FaultFs, MemFs};
use meridian_wire::operations::AdminOperation;
use meridian_wire::replica::PeerBody;
use uuid::Uuid;
use world::{TestHost, TestLinker, World};

const VNODE_BITS: u32 = 4;

/// Nodes of one datacenter, with three replicas of everything, and their disks.
struct Cluster {
    world: Arc<World>,
    topology: Topology,
    disks: BTreeMap<NodeId, (MemFs, MemMetadata)>,
    /// What the disks of running nodes do wrong.
    faults: BTreeMap<NodeId, FaultFs>,
    /// Threads of the store of each node that starts.
    workers: usize,
    /// Whether each node that starts collects garbage.
    collects: bool,
    /// How often it does so, and the clock skew that it assumes.
    collection: ForgettingSettings,
    verification: VerificationSettings,
    nodes: BTreeMap<NodeId, Arc<Node>>,
    hosts: BTreeMap<NodeId, Arc<TestHost>>,
    metrics: BTreeMap<NodeId, Arc<Metrics>>,
    sync: SyncPolicy,
    functions: OwnFunctions,
    replication: BTreeMap<String, u8>,
    placements: Arc<PlacementCache>,
}

impl Cluster {
    fn of(size: u32) -> Self {
        Self::synced(size, SyncPolicy::default())
    }

    fn synced(size: u32, sync: SyncPolicy) -> Self {
        Self::in_dcs(&[(DcId(1), "dc", size)], sync)
    }

    /// Datacenters with so many nodes each; only the first has replicas.
    fn in_dcs(dcs: &[(DcId, &str, u32)], sync: SyncPolicy) -> Self {
        Self::replicated(dcs, &[("dc", 3)], sync)
    }

    /// Datacenters with so many nodes each, and so many replicas in some.
    fn replicated(dcs: &[(DcId, &str, u32)], replication: &[(&str, u8)], sync: SyncPolicy) -> Self {
        let homes = dcs.iter().flat_map(|&(dc, _, size)| (0..size).map(move |_| dc));
        let node = |(id, dc): (u32, DcId)| NodeInfo {
            id: NodeId(id),
            name: format!("n-{id}"),
            dc,
            rack: format!("r-{id}"),
            capacity: Capacity::ONE,
        };
        let nodes: Vec<NodeInfo> = (1..).zip(homes).map(node).collect();
        let size = u32::try_from(nodes.len()).unwrap();
        let named = |&(id, name, _): &(DcId, &str, u32)| DcInfo { id, name: name.to_owned() };
        let count = VnodeCount::new(1 << VNODE_BITS).unwrap();
        let partitioner = Partitioner::default();
        let dcs = dcs.iter().map(named).collect();
        let topology = Topology::new(partitioner, count, dcs, nodes, []).unwrap();
        let mut cluster = Self {
            world: Arc::default(),
            topology,
            disks: (1..=size).map(|id| (NodeId(id), Default::default())).collect(),
            faults: BTreeMap::new(),
            workers: 0,
            collects: false,
            collection: ForgettingSettings::DEFAULT,
            verification: VerificationSettings::DEFAULT,
            nodes: BTreeMap::new(),
            hosts: BTreeMap::new(),
            metrics: BTreeMap::new(),
            sync,
            functions: OwnFunctions::default().with("joined", Strength::Resolver, joined),
            replication: replication.iter().map(|(dc, n)| ((*dc).to_owned(), *n)).collect(),
            placements: Arc::default(),
        };
        (1..=size).for_each(|id| cluster.start(NodeId(id), 0));
        // Links rise, and every node tells its control plane so.
        cluster.world.pass(100);
        // With more nodes than replicas, the keyspace begins only after the layouts.
        let has_begun = || cluster.nodes.values().all(|node| node.condition().lost.vnodes == 0);
        (0..100).take_while(|_| !has_begun()).for_each(|_| cluster.world.pass(50));
        assert!(has_begun(), "the initial keyspace did not begin");
        for node in cluster.nodes.values() {
            assert_eq!(node.condition().unreachable, [""; 0]);
        }
        cluster
    }

    fn start(&mut self, id: NodeId, life: u64) {
        let host = TestHost::new(&self.world, id, u64::from(id.0) * 1_000 + life);
        let (disk, metadata) = &self.disks[&id];
        let hints = Hints::in_memory(metadata, HintLimits::default()).unwrap();
        let memory = Incarnation(u64::from(id.0) << 32 | life);
        let disk = FaultFs::new(Arc::new(disk.clone()));
        self.faults.insert(id, disk.clone());
        let parts = Parts {
            host: host.clone(),
            fs: Arc::new(disk),
            metadata: Arc::new(metadata.clone()),
            hints: Arc::new(hints),
            batches: Arc::new(Batches::in_memory(metadata, MAX_BATCH_BYTES).unwrap()),
            registers: Arc::new(Registers::in_memory(metadata, memory).unwrap()),
            links: Box::new(TestLinker(Arc::clone(&self.world))),
        };
        let (options, metrics) = (self.options(id), Arc::new(Metrics::new()));
        self.metrics.insert(id, Arc::clone(&metrics));
        let start = async move { Node::start_on(parts, options, metrics).await };
        let node = self.world.run(start).unwrap();
        self.nodes.insert(id, Arc::new(node));
        self.hosts.insert(id, host);
    }

    fn options(&self, node: NodeId) -> NodeOptions {
        let mut initial_catalog = Catalog::default();
        let replication = self.replication.clone();
        initial_catalog.create_keyspace("geo", replication, Version::default()).unwrap();
        let options = TableOptions::default();
        initial_catalog.create_table(&cities(), options, Version::default()).unwrap();
        NodeOptions {
            cluster: "test".to_owned(),
            secret: b"secret".to_vec(),
            node,
            topology: self.topology.clone(),
            newcomer: self.topology.node(node).is_none().then(|| newcomer(node)),
            new_dc: (node >= FIRST_OF_AP).then(ap),
            default_replication: KeyspaceMap::new(
                self.replication.get("dc").map(|n| (DcId(1), *n)),
            ),
            initial_catalog,
            merge_functions: self.functions.clone(),
            data_dir: "/node".into(),
            listen: "127.0.0.1:0".parse().unwrap(),
            peers: Vec::new(),
            default_consistency: ConsistencyLevel::Quorum,
            request_timeout: NodeOptions::REQUEST_TIMEOUT,
            max_timeout: NodeOptions::MAX_TIMEOUT,
            hint_after: NodeOptions::HINT_AFTER,
            hedge_after: Some(NodeOptions::HEDGE_AFTER),
            anti_entropy_every: NodeOptions::ANTI_ENTROPY_EVERY,
            forgetting: ForgettingSettings { enabled: self.collects, ..self.collection },
            verification: self.verification,
            gossip_every: NodeOptions::GOSSIP_EVERY,
            keep_alive: NodeOptions::KEEP_ALIVE,
            down_after: NodeOptions::DOWN_AFTER,
            limits: Limits::default(),
            store: StoreOptions {
                workers: self.workers,
                vnode_bits: VNODE_BITS,
                sync: self.sync,
                ..StoreOptions::default()
            },
            hints: HintLimits::default(),
            session: meridian_runtime::SessionLimits::default(),
            placements: Arc::clone(&self.placements),
        }
    }

    fn call(
        &self,
        node: u32,
        request: Request,
    ) -> impl Future<Output = Result<Outcome, RequestError>> + Send + use<> {
        let node = Arc::clone(&self.nodes[&NodeId(node)]);
        let context = CallContext { id: RequestId(Uuid::nil()), timeout: Duration::from_secs(5) };
        async move { node.call(context, request).await }
    }

    fn operate<O: AdminOperation>(
        &self,
        node: u32,
        request: O,
    ) -> Result<O::Response, RequestError> {
        let (node, call) = (Arc::clone(&self.nodes[&NodeId(node)]), request.to_call(None));
        let context = CallContext { id: RequestId(Uuid::nil()), timeout: Duration::from_secs(5) };
        let response = self.world.run(async move { node.admin(context, call).await })?;
        Ok(O::decode_response(response).unwrap())
    }

    fn put(&self, node: u32, key: &str, value: &str, level: ConsistencyLevel) {
        let Outcome::Put(done) = self.world.run(self.call(node, put(key, value, level))).unwrap()
        else {
            panic!("a put answers a put");
        };
        assert!(done.applied);
    }

    fn get(&self, node: u32, key: &str, level: ConsistencyLevel) -> Vec<String> {
        let Outcome::Got(got) = self.world.run(self.call(node, get(key, level))).unwrap() else {
            panic!("a get answers a get");
        };
        got.values.iter().map(|read| String::from_utf8(read.value.to_vec()).unwrap()).collect()
    }

    /// How many entries a node has of a key.
    fn entries_at(&self, node: u32, key: &str) -> usize {
        let store = self.nodes[&NodeId(node)].store();
        let table = store.catalog().table(&cities()).cloned().unwrap();
        let row = store.row_key(&table, key.to_owned().into());
        store.read(&row).unwrap().row.entries().len()
    }

    /// How many entries each of its three replicas has of a key.
    fn entries(&self, key: &str) -> Vec<usize> {
        let entries = self.stored(key);
        assert_eq!(entries.len(), 3);
        entries
    }

    /// How many entries each node has of a key that has any.
    fn stored(&self, key: &str) -> Vec<usize> {
        let of = |node: &NodeId| self.entries_at(node.0, key);
        self.nodes.keys().map(of).filter(|&n| n > 0).collect()
    }

    /// The power of a node fails, and it comes back with what was synced.
    fn cut(&mut self, id: NodeId, life: u64) {
        self.nodes.remove(&id);
        let (files, metadata) = self.disks.get_mut(&id).unwrap();
        let synced = (files.crash_clone(CrashChoice::LoseUnsynced), metadata.crash_clone());
        // What is left of the old life in this world can promise nothing any more.
        metadata.set_failing(true);
        (*files, *metadata) = synced;
        self.start(id, life);
    }

    fn stop(&mut self, id: NodeId) {
        let node = self.nodes.remove(&id).unwrap();
        self.world.run(async move { node.stop().await }).unwrap();
    }
}

/// From this number on newcomers are of a datacenter that the cluster began without.
const FIRST_OF_AP: NodeId = NodeId(10);

fn ap() -> DcInfo {
    DcInfo { id: number_of_datacenter("ap"), name: "ap".to_owned() }
}

/// A node that the cluster began without.
fn newcomer(id: NodeId) -> NodeInfo {
    let (name, rack) = (format!("n-{id}"), format!("r-{id}"));
    let dc = if id >= FIRST_OF_AP { ap().id } else { DcId(1) };
    NodeInfo { id, name, dc, rack, capacity: Capacity::ONE }
}

/// A merge function in Rust: the values in their order, with a `+` between them.
fn joined(siblings: &[Bytes]) -> Result<Bytes, MergeFault> {
    let mut texts: Vec<&str> = siblings.iter().map(|it| std::str::from_utf8(it).unwrap()).collect();
    assert!(!texts.contains(&"panic"), "as it was told");
    texts.sort_unstable();
    Ok(texts.join("+").into())
}

fn cities() -> TableName {
    "geo.cities".parse().unwrap()
}

fn put(key: &str, value: &str, consistency: ConsistencyLevel) -> Request {
    let item = PutItem {
        key: key.to_owned().into(),
        value: Some(value.to_owned().into()),
        expiry: Expiry::Never,
        context: None,
        write_id: None,
    };
    Request::Put(Put { table: cities(), item, condition: None, consistency, with_context: false })
}

fn get(key: &str, consistency: ConsistencyLevel) -> Request {
    let key = key.to_owned().into();
    Request::Get(Get { table: cities(), key, consistency, with_context: true })
}

#[test]
fn nodes_replicate_without_tokio() {
    let cluster = Cluster::of(3);
    let quorum = ConsistencyLevel::Quorum;
    for key in ["a", "b", "c", "d"] {
        cluster.put(1, key, "value", quorum);
        assert_eq!(cluster.get(2, key, quorum), ["value"]);
        assert_eq!(cluster.get(3, key, ConsistencyLevel::All), ["value"]);
    }
    // Clocks are compared, catalogs too, and nothing is left over.
    cluster.world.pass(60_000);
    for node in cluster.nodes.values() {
        assert_eq!((node.in_flight(), node.hints_queued(), node.differing_vnodes()), (0, 0, 0));
        assert!(node.condition().failure.is_none());
    }
}

#[test]
fn a_node_that_was_away_gets_its_hints() {
    let mut cluster = Cluster::of(3);
    cluster.stop(NodeId(3));
    cluster.world.pass(100);
    cluster.put(1, "a", "value", ConsistencyLevel::Quorum);
    cluster.world.pass(1_000);
    let hints = |cluster: &Cluster| cluster.nodes[&NodeId(1)].hints().counts();
    assert_eq!(hints(&cluster), BTreeMap::from([(NodeId(3), 1)]));
    cluster.start(NodeId(3), 1);
    cluster.world.pass(60_000);
    assert_eq!(hints(&cluster), BTreeMap::new());
    assert_eq!(cluster.get(3, "a", ConsistencyLevel::All), ["value"]);
}

/// Whether a message answers a comparison of clocks.
fn compares_clocks(body: &PeerBody) -> bool {
    matches!(
        body,
        PeerBody::RepairReply(
            RepairReply::Same { .. } | RepairReply::Differs { .. } | RepairReply::Report(_)
        )
    )
}

#[test]
fn who_is_gone_is_suspect_then_down_and_up_again_by_itself() {
    let mut cluster = Cluster::of(3);
    let gone = NodeId(3);
    let seen = |cluster: &Cluster| {
        let view = cluster.world.run(cluster.call(1, Request::Cluster)).unwrap();
        let Outcome::Cluster(view) = view else { panic!("it was asked for the cluster") };
        let node = view.nodes.into_iter().find(|node| node.id == gone).unwrap();
        (node.state, node.alive)
    };
    cluster.world.pass(5_000);
    assert_eq!(seen(&cluster), (NodeState::Up, true));
    cluster.stop(gone);
    cluster.world.pass(5_000);
    assert_eq!(seen(&cluster), (NodeState::Up, false), "its link is down, and it was heard lately");
    cluster.world.pass(10_000);
    assert_eq!(seen(&cluster), (NodeState::Suspect, false));
    cluster.world.pass(25_000);
    assert_eq!(seen(&cluster), (NodeState::Down, false));
    cluster.start(gone, 1);
    cluster.world.pass(3_000);
    assert_eq!(seen(&cluster), (NodeState::Up, true));
}

#[test]
fn a_write_that_is_handed_on_twice_is_stored_once() {
    let cluster = Cluster::of(5);
    cluster.world.doubles.store(true, Ordering::Relaxed);
    for key in 0..20 {
        let key = key.to_string();
        cluster.put(1, &key, "value", ConsistencyLevel::Quorum);
        cluster.world.pass(1_000);
        assert_eq!(cluster.get(2, &key, ConsistencyLevel::All), ["value"]);
        assert!(cluster.entries(&key).into_iter().all(|entries| entries == 1));
    }
}

#[test]
fn a_node_that_stops_answers_what_waits_and_ends_its_tasks() {
    let mut cluster = Cluster::of(3);
    cluster.put(1, "a", "value", ConsistencyLevel::All);
    cluster.world.cut.store(true, Ordering::Relaxed);
    let waiting = cluster.call(1, put("a", "other", ConsistencyLevel::All));
    let stopping = Arc::clone(&cluster.nodes[&NodeId(1)]);
    let both = async move { futures::join!(waiting, async move { stopping.stop().await }) };
    let (answer, stopped) = cluster.world.run(both);
    stopped.unwrap();
    assert_eq!(answer.unwrap_err().effect(), Effect::Unknown, "the dot may be elsewhere");
    cluster.nodes.remove(&NodeId(1));
    cluster.world.pass(100);
    assert_eq!(cluster.hosts[&NodeId(1)].tasks.load(Ordering::Relaxed), 0);
    cluster.world.cut.store(false, Ordering::Relaxed);
    cluster.start(NodeId(1), 1);
    assert_eq!(cluster.get(1, "a", ConsistencyLevel::One), ["value", "other"]);
}

#[test]
fn a_crash_leaves_no_task_and_a_new_life_finds_the_disk() {
    let mut cluster = Cluster::of(3);
    cluster.put(1, "a", "value", ConsistencyLevel::All);
    let incarnation = cluster.nodes[&NodeId(1)].opened().incarnation;
    cluster.world.cut.store(true, Ordering::Relaxed);
    cluster.world.pass(4_000);
    assert!(cluster.nodes[&NodeId(1)].in_flight() > 0, "it compares clocks");
    cluster.nodes.remove(&NodeId(1));
    cluster.world.pass(100);
    assert_eq!(cluster.hosts[&NodeId(1)].tasks.load(Ordering::Relaxed), 0);
    cluster.world.cut.store(false, Ordering::Relaxed);
    cluster.start(NodeId(1), 1);
    let opened = cluster.nodes[&NodeId(1)].opened();
    assert!(!opened.clean && opened.incarnation != incarnation);
    assert_eq!(cluster.get(1, "a", ConsistencyLevel::One), ["value"]);
}

#[test]
fn the_same_world_twice_says_the_same() {
    let trace = || {
        let mut cluster = Cluster::of(4);
        for key in 0..20 {
            cluster.put(key % 3 + 1, &key.to_string(), "value", ConsistencyLevel::Quorum);
        }
        cluster.stop(NodeId(4));
        for key in 20..40 {
            cluster.put(key % 3 + 1, &key.to_string(), "value", ConsistencyLevel::Quorum);
        }
        cluster.start(NodeId(4), 1);
        cluster.world.pass(60_000);
        cluster.world.trace()
    };
    assert_eq!(trace(), trace());
}
