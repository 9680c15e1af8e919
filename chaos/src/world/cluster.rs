//! What is fixed for a world: nodes, tables, options, the ways between machines.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use meridian_crdt::TokenKey;
use meridian_runtime::{
    ForgettingSettings, Node, NodeOptions, OwnFunctions, PlacementCache, SessionLimits,
    VerificationSettings,
};
use meridian_store::{HintLimits, LogMode, StoreOptions, SyncPolicy};
use meridian_topology::{Capacity, NodeInfo, Placement, PlacementError, Topology, TopologyError};
use meridian_transport::{Handshake, LinkOptions};
use meridian_types::catalog::{OnMergeFault, TableMerge, Version};
use meridian_types::{
    Catalog, CatalogError, ConflictPolicy, ConsistencyLevel, DcId, Incarnation, KeyspaceId, Limits,
    Mutation, NodeId, SplitVnode, Strength, TableId, TableName, TableNameError, TableOptions,
    VnodeId, broken,
};

use crate::history::{Key, Labels, Place, Setting, SyncPromise, TableSetting};
use crate::scenario::{NodeSettings, OpKind, Scenario, Sync, TableSpec};
use crate::sim::{LinkTiming, Micros, Way};
use crate::workload::Table;

/// The secret that tokens are sealed with.
const SECRET: &[u8] = b"simulated";

/// Latency inside a datacenter, and by how much it varies.
const NEAR: (Micros, Micros) = (Micros(250), Micros(150));

/// How long a write waits to be written to the log's file.
pub(super) const WRITE_AFTER: Micros = Micros::from_millis(1);

/// What a sync takes at most while nothing makes the disk slow.
const SYNC_TAKES: Micros = Micros::from_millis(2);

/// How long replicas may take to be equal and in reach of each other, where nodes restart.
const CLOSES_WITHIN: Micros = Micros::from_secs(20);

/// Nodes of a simulated world notice and repair sooner than real ones, so that a history of some
/// seconds has all of it; see [`NodeSettings`].
const DOWN_AFTER: Micros = Micros::from_secs(1);
const ANTI_ENTROPY_EVERY: Micros = Micros::from_secs(2);
const VERIFY_EVERY: Micros = Micros::from_secs(5);
const HINT_AFTER: Duration = Duration::from_millis(500);
const CLOCK_SKEW: Micros = Micros::from_millis(50);

/// Bytes of the log after which everything is flushed. The engine's memtables are larger at least,
/// and a history of a thousand writes has flushes and compactions all the same.
const FLUSH_BYTES: usize = 16 << 10;

/// The smallest memtables that the engine allows.
const MEMTABLE_BYTES: usize = 64 << 10;

/// A cluster that cannot be made.
#[derive(Debug, thiserror::Error)]
pub enum WorldError {
    /// A table's name.
    #[error(transparent)]
    Name(#[from] TableNameError),
    /// The tables of the scenario make no catalog.
    #[error(transparent)]
    Catalog(#[from] CatalogError),
    /// Without those that come later nobody is left to begin with.
    #[error(transparent)]
    Topology(#[from] TopologyError),
    /// The shape's replication does not fit the nodes that the cluster begins with.
    #[error(transparent)]
    Placement(#[from] PlacementError),
}

/// How long a node's processor is busy. Without one it is infinitely fast.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cpu {
    /// With a step of a task, or a message.
    pub(crate) per_task: Micros,
    /// With a request that it refuses.
    pub(crate) per_refusal: Micros,
}

/// See the module.
pub(crate) struct Cluster {
    /// All nodes that there ever are.
    pub(crate) topology: Topology,
    /// Those that the cluster begins with.
    founders: Topology,
    /// See [`Schedule::lost_dcs`](crate::schedule::Schedule::lost_dcs).
    pub(crate) lost: BTreeSet<DcId>,
    pub(crate) tables: Vec<Table>,
    pub(crate) keys: u32,
    pub(crate) token_key: TokenKey,
    pub(crate) setting: Setting,
    /// By vnode, what is asked when it is looked at: the keys that lie in it.
    pub(crate) vnodes: Vnodes,
    /// The number of splits of the ring that `vnodes` and the checks use: the last one of the run.
    pub(crate) splits: u8,
    pub(crate) timing: LinkTiming,
    pub(crate) clock_skew: Micros,
    pub(crate) cpu: Option<Cpu>,
    /// See [`FLUSH_BYTES`].
    pub(crate) flush_bytes: u64,
    catalog: Catalog,
    options: StoreOptions,
    hints: HintLimits,
    settings: NodeSettings,
    replication: meridian_topology::KeyspaceMap,
    placements: Arc<PlacementCache>,
}

impl Cluster {
    /// The cluster of a scenario, which some nodes come to later.
    pub(crate) fn new(
        scenario: &Scenario,
        newcomers: &BTreeSet<NodeId>,
        splits: u8,
    ) -> Result<Self, WorldError> {
        let topology = scenario.shape.topology().clone().with_vnode_count(scenario.vnodes);
        let founders = without(&topology, newcomers)?;
        let finest = founders.clone().with_splits(splits);
        let placement = Placement::initial(&finest, scenario.shape.replication())?;
        let (catalog, tables) = catalog(scenario, &topology)?;
        let (setting, vnodes) =
            setting(scenario, &topology.clone().with_splits(splits), &placement, &catalog, &tables);
        let settings = scenario.node.clone();
        let defaults = HintLimits::default();
        let hints = HintLimits {
            hint_bytes: settings.hint_bytes.unwrap_or(defaults.hint_bytes),
            window_ms: settings.hint_window.map_or(defaults.window_ms, Micros::to_millis),
            ..defaults
        };
        Ok(Self {
            lost: BTreeSet::new(),
            tables,
            keys: scenario.workload.keys,
            token_key: TokenKey::derive(SECRET),
            setting,
            vnodes,
            splits: finest.splits(),
            timing: timing(&settings),
            flush_bytes: settings.memtable_bytes.unwrap_or(FLUSH_BYTES) as u64,
            cpu: settings.cpu_per_task.map(|per_task| {
                let per_refusal = settings.cpu_per_refusal.unwrap_or(per_task);
                Cpu { per_task, per_refusal }
            }),
            clock_skew: settings.clock_skew.unwrap_or(CLOCK_SKEW),
            catalog,
            options: store_options(scenario, &topology),
            hints,
            settings,
            replication: scenario.shape.replication().clone(),
            placements: Arc::default(),
            founders,
            topology,
        })
    }

    /// The vnode of a node's present ring that holds a vnode of the checks.
    pub(crate) fn place_on(
        &self,
        node: &Node,
        (keyspace, vnode): (KeyspaceId, VnodeId),
    ) -> (KeyspaceId, VnodeId) {
        let mut holders = SplitVnode { vnode, splits: self.splits }.in_ring(node.store().splits());
        (keyspace, holders.next().unwrap_or(vnode))
    }

    /// The tables that have an answer to operations of this kind.
    pub(crate) fn tables_for(&self, kind: OpKind) -> Vec<TableId> {
        self.tables.iter().filter(|table| table.spec.fits(kind)).map(|table| table.id).collect()
    }

    /// The users' merge functions, each under the name that its table has for it.
    fn merge_functions(&self) -> OwnFunctions {
        self.tables.iter().fold(OwnFunctions::default(), |all, table| match table.merge() {
            Some(merge) => {
                let function = Arc::clone(&merge.function);
                let merge = move |siblings: &[Bytes]| function.merge(siblings);
                all.with(&own_function(&table.spec), Strength::Lattice, merge)
            }
            None => all,
        })
    }

    pub(crate) fn hint_limits(&self) -> HintLimits {
        self.hints
    }

    pub(crate) fn node_options(&self, node: NodeId) -> NodeOptions {
        let others = self.founders.nodes().iter().filter(|other| other.id != node);
        let newcomer = self.topology.node(node).filter(|_| !self.is_founder(node));
        let settings = &self.settings;
        let hedge = settings.hedge_after.map_or(NodeOptions::HEDGE_AFTER, duration);
        let session = SessionLimits::default();
        let vnodes = settings.session_vnodes.unwrap_or(session.vnodes);
        let session = SessionLimits { vnodes, ..session };
        NodeOptions {
            cluster: "simulated".to_owned(),
            secret: SECRET.to_vec(),
            node,
            topology: self.founders.clone(),
            // It says nothing of that itself.
            newcomer: newcomer.map(|new| NodeInfo { capacity: Capacity::ONE, ..new.clone() }),
            new_dc: None,
            default_replication: self.replication.clone(),
            initial_catalog: self.catalog.clone(),
            merge_functions: self.merge_functions(),
            data_dir: PathBuf::from("/node"),
            listen: ([127, 0, 0, 1], 0).into(),
            peers: others.map(|other| (other.id, other.name.clone())).collect(),
            default_consistency: ConsistencyLevel::LocalQuorum,
            request_timeout: NodeOptions::REQUEST_TIMEOUT,
            max_timeout: NodeOptions::MAX_TIMEOUT,
            hint_after: HINT_AFTER,
            hedge_after: Some(hedge),
            anti_entropy_every: duration(settings.anti_entropy_every.unwrap_or(ANTI_ENTROPY_EVERY)),
            forgetting: self.forgetting(),
            verification: self.verification(),
            gossip_every: NodeOptions::GOSSIP_EVERY,
            keep_alive: duration(Micros(down_after(settings).0 / 6)),
            down_after: duration(down_after(settings)),
            limits: Limits::DEFAULT,
            store: self.options.clone(),
            hints: self.hints,
            session,
            placements: Arc::clone(&self.placements),
        }
    }

    fn verification(&self) -> VerificationSettings {
        let every = duration(self.verify_every());
        VerificationSettings { enabled: !broken(Mutation::SkipVerification), every }
    }

    /// How often replicas compare what they store.
    pub(crate) fn verify_every(&self) -> Micros {
        self.settings.verify_every.unwrap_or(VERIFY_EVERY)
    }

    fn forgetting(&self) -> ForgettingSettings {
        let every = self.settings.forget_every;
        ForgettingSettings {
            enabled: every.is_some(),
            every: every.map_or(ForgettingSettings::DEFAULT.every, duration),
            max_skew: Duration::from_millis(self.setting.skew_ms),
        }
    }

    /// Whether the cluster begins with a node.
    pub(crate) fn is_founder(&self, node: NodeId) -> bool {
        self.founders.node(node).is_some()
    }

    /// How many replicas the shape gives a keyspace in a datacenter.
    pub(crate) fn replicas_in(&self, dc: DcId) -> u8 {
        self.replication.replicas_in(dc)
    }

    pub(crate) fn names(&self) -> BTreeMap<NodeId, String> {
        self.topology.nodes().iter().map(|node| (node.id, node.name.clone())).collect()
    }

    /// The ways between all machines while nothing is wrong with them.
    pub(crate) fn ways(&self) -> BTreeMap<(NodeId, NodeId), Way> {
        let nodes = self.topology.nodes();
        let pairs = nodes.iter().flat_map(|a| nodes.iter().map(move |b| (a, b)));
        let others = pairs.filter(|(a, b)| a.id != b.id);
        others.map(|(a, b)| ((a.id, b.id), self.way(a.dc, b.dc))).collect()
    }

    fn way(&self, from: DcId, to: DcId) -> Way {
        let Some(link) = self.topology.link(from, to) else {
            return Way {
                latency: NEAR.0,
                jitter: NEAR.1,
                line: Some((from, to)),
                ..Way::default()
            };
        };
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "a percentage: at most a million parts of a million"
        )]
        let loss_ppm = (link.loss_percent.clamp(0.0, 100.0) * 10_000.0) as u32;
        Way {
            latency: micros(link.latency),
            jitter: micros(link.jitter),
            loss_ppm,
            line: Some((from, to)),
            ..Way::default()
        }
    }
}

fn without(topology: &Topology, newcomers: &BTreeSet<NodeId>) -> Result<Topology, TopologyError> {
    let links = topology.links().map(|(one, other, link)| (one, other, *link));
    let founders = topology.nodes().iter().filter(|node| !newcomers.contains(&node.id));
    let (dcs, founders) = (topology.dcs().to_vec(), founders.cloned().collect());
    Topology::new(topology.partitioner(), topology.vnode_count(), dcs, founders, links)
}

fn down_after(settings: &NodeSettings) -> Micros {
    settings.down_after.unwrap_or(DOWN_AFTER)
}

fn duration(span: Micros) -> Duration {
    Duration::from_micros(span.0)
}

fn micros(span: Duration) -> Micros {
    Micros(u64::try_from(span.as_micros()).unwrap_or(u64::MAX))
}

fn timing(settings: &NodeSettings) -> LinkTiming {
    let handshake = Handshake {
        cluster: String::new(),
        node: NodeId(0),
        incarnation: Incarnation(0),
        protocols: 0..=0,
    };
    let down_after = down_after(settings);
    LinkTiming {
        down_after,
        keep_alive: Micros(down_after.0 / 6),
        ..(&LinkOptions::new(([127, 0, 0, 1], 0).into(), handshake)).into()
    }
}

fn store_options(scenario: &Scenario, topology: &Topology) -> StoreOptions {
    let sync = match scenario.sync {
        Sync::Every { interval, writes } => {
            SyncPolicy::Every { interval: duration(interval), writes }
        }
        Sync::Always {} => SyncPolicy::Always,
        Sync::Os {} => SyncPolicy::Os,
    };
    let memtable_bytes = scenario.node.memtable_bytes.unwrap_or(0).max(MEMTABLE_BYTES);
    StoreOptions {
        sync,
        block_cache_bytes: 1 << 20,
        memtable_bytes,
        total_memtable_bytes: (8 * memtable_bytes).max(1 << 20),
        write_id_table_bytes: 1 << 20,
        counted_anew: 0,
        workers: 0,
        log: LogMode::Driven,
        partitioner: topology.partitioner(),
        vnode_bits: topology.vnode_count().get().ilog2(),
        ..StoreOptions::default()
    }
}

fn own_function(table: &TableSpec) -> String {
    format!("own-{}", table.name)
}

/// Each table in a keyspace of its name.
fn catalog(scenario: &Scenario, topology: &Topology) -> Result<(Catalog, Vec<Table>), WorldError> {
    let (mut catalog, mut tables) = (Catalog::default(), Vec::new());
    let names = scenario.shape.replication().iter();
    let replication: BTreeMap<String, u8> = names
        .filter_map(|(dc, replicas)| Some((topology.dc_name(dc)?.to_owned(), replicas)))
        .collect();
    for spec in &scenario.tables {
        let name = TableName::new(&spec.name, &spec.name)?;
        let own = spec.merge.as_ref().map(|_| own_function(spec));
        let function = own.or_else(|| spec.merges.then(|| "union-json".to_owned()));
        let options = TableOptions {
            policy: if spec.sort_key { ConflictPolicy::Typed } else { spec.policy },
            default_ttl_ms: spec.default_ttl.map(Micros::to_millis),
            merge: function.map(|function| TableMerge { function, on_fault: OnMergeFault::Error }),
            ..TableOptions::default()
        };
        catalog.create_keyspace(&spec.name, replication.clone(), Version::default())?;
        let id = catalog.create_table(&name, options, Version::default())?.id;
        catalog.alter_table_settings(&name, &spec.settings(), &[], Version::default());
        tables.push(Table { name, id, spec: spec.clone() });
    }
    Ok((catalog, tables))
}

/// All vnodes, and the keys that lie in each.
type Vnodes = BTreeMap<(KeyspaceId, VnodeId), Vec<Key>>;

fn setting(
    scenario: &Scenario,
    topology: &Topology,
    placement: &Placement,
    catalog: &Catalog,
    specs: &[Table],
) -> (Setting, Vnodes) {
    let (mut keys, mut vnodes, mut tables) = (BTreeMap::new(), Vnodes::new(), BTreeMap::new());
    for table in catalog.tables() {
        let options = &table.options;
        let policy = catalog.table_settings(&table.name).item_policy().unwrap_or(options.policy);
        let setting = TableSetting {
            keyspace: table.keyspace,
            policy,
            ttl_ms: options.default_ttl_ms,
            merges: options.merge.is_some(),
        };
        tables.insert(table.id, setting);
        for vnode in topology.vnode_count().vnodes() {
            vnodes.entry((table.keyspace, vnode)).or_default();
        }
        let is_typed = policy == ConflictPolicy::Typed;
        for key in Key::all(table.id, scenario.workload.keys, is_typed) {
            let vnode = topology.vnode_of(topology.token(&key.to_bytes()));
            let replicas = placement.replicas(vnode).all().to_vec();
            keys.insert(key, Place { vnode, replicas });
            // A table with sort keys has no rows of these names.
            if policy == options.policy {
                vnodes.entry((table.keyspace, vnode)).or_default().push(key);
            }
        }
    }
    let sync = match scenario.sync {
        Sync::Always {} => SyncPromise::Always,
        Sync::Every { interval, .. } => {
            SyncPromise::Within(interval + WRITE_AFTER + SYNC_TAKES + SYNC_TAKES)
        }
        Sync::Os {} => SyncPromise::Within(Micros(u64::MAX)),
    };
    let skew = scenario.node.clock_skew.unwrap_or(CLOCK_SKEW);
    let closes_within = scenario.node.forget_every.map(|every| CLOSES_WITHIN + every + every);
    let setting = Setting {
        sync,
        nodes: topology.nodes().iter().map(|node| (node.id, node.dc)).collect(),
        tables,
        keys,
        skew_ms: 2 * skew.to_millis(),
        heal: scenario.heal,
        closes_within,
        labels: Labels::of_scenario(scenario, specs.iter().map(|it| (it.id, &it.spec))),
    };
    (setting, vnodes)
}
