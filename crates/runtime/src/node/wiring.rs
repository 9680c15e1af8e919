//! Builds the components, lowest layer first.

use std::sync::Arc;

use meridian_store::{Batches, HintLog, Opened, Registers, Store};

use super::control::ControlPlane;
use super::generation::Blueprint;
use super::peer_handler::PeerHandler;
use crate::admin::{
    BackupAdmin, CacheAdmin, Diagnostics, FunctionAdmin, Gauges, Handlers, HealthMonitor,
    HintAdmin, HotSpots, ImportAdmin, IndexAdmin, KeyspaceAdmin, LayoutAdmin, Maintenance,
    NodeList, Operations, Overview, RateAdmin, RepairAdmin, ReplicaSurvey, ReplicationWait, Routes,
    Schema, SettingsAdmin, Status, Streams, UserAdmin, UserReplica, VnodeAdmin,
};
use crate::api::wait_line::{WaitLineHost, WaitLines};
use crate::api::{BoundedCounters, Conflicts, Items, ListMoves, MixedBatches, Router, Sharing};
use crate::backup::{ChangeLister, Exporter, Importer, TableActivity};
use crate::cache::L2;
use crate::cluster::{ClusterProtocol, ClusterView, IdBinding, KnownTopology, Peers, Removals};
use crate::command::Resolver;
use crate::coordinate::{Merger, ReadCoordinator, SnapshotReads};
use crate::env::{Env, Health, StartError};
use crate::hints::{Handoff, HandoffPause, Hints};
use crate::load::Load;
use crate::migration::{
    CatalogServer, ChangeApplier, ReplicationFactors, TopologyChanges, VnodeMigration,
};
use crate::net::{
    Bootstrap, ClockPoller, Discovery, Gossiper, IdentityCheck, ProgressChecks, PubSub, Rounds, Rpc,
};
use crate::paxos::{
    Acceptor, CatalogSync, LayoutChain, LayoutLearner, ObserverSlot, Proposer, Reconfiguration,
    TableModes,
};
use crate::read::{Reads, RowReader, Scans, TypedReads};
use crate::repair::{
    ActorRetirement, AntiEntropy, CatchUp, Completeness, DueIndexUpkeep, Gaps, GcBacklog,
    Neighbours, PendingFloor, RebuildState, Rebuilder, ReceiptExpiry, RepairServer, Reporter,
    TombstoneGc, Verifier,
};
use crate::replica::{Evaluator, Fences, Replica, ReplicaServer, Votes, Witness};
use crate::watch::{Starts, WatchSource, Watches};
use crate::write::{
    Aging, AtomicBatches, BatchCoordinator, Batchlog, Claims, Committer, DirectWrites, Dispatcher,
    DisplacedValues, Drain, Folder, Follower, HoldResolver, Homes, IntentCalls, Intents,
    LeaderRouter, Leadership, LedWrites, LoggedWrites, LongContexts, Offers, PartialContexts,
    PendingWrites, Planner, Prober, PutContexts, Receipts, ReplicatedParts, RequestPath,
    RowEvaluator, Sequencer, SerialBatches, SerialOps, SerialUpkeep, SiblingCaps, StagedBatches,
    Stager, Summariser, Surveyor, Validator, WriteCoordinator,
};

/// Builds a component from clones of the handles that it depends on, followed by its own arguments.
/// One that starts with empty state needs no constructor: `Name { field field = handle; state }`.
macro_rules! build {
    ($component:ident { $($field:ident $(= $handle:ident)?)* $(; $($state:ident)*)? }) => {
        Arc::new($component {
            $($field: build!(@clone $($handle)? $field),)*
            $($($state: Default::default(),)*)?
        })
    };
    (@clone $handle:ident $($field:ident)?) => {
        $handle.clone()
    };
    ($component:ident: $($handle:ident)* $(; $($argument:expr),*)?) => {
        Arc::new($component::new($($handle.clone(),)* $($($argument),*)?))
    };
}

/// The node's open storage.
#[derive(Clone)]
pub(super) struct Storage {
    pub(super) store: Store,
    pub(super) hints: Arc<dyn HintLog>,
    pub(super) batches: Arc<Batches>,
    pub(super) registers: Arc<Registers>,
}

/// The components that the node itself starts, stops or exposes.
pub(super) struct Subsystems {
    pub(super) env: Arc<Env>,
    pub(super) store: Store,
    pub(super) batchlog: Arc<Batchlog>,
    pub(super) health: Arc<Health>,
    pub(super) cluster: Arc<ClusterView>,
    pub(super) rpc: Arc<Rpc>,
    pub(super) sequencer: Arc<Sequencer>,
    pub(super) progress: Arc<ProgressChecks>,
    pub(super) pubsub: Arc<PubSub>,
    pub(super) id_binding: Arc<IdBinding>,
    pub(super) discovery: Arc<Discovery>,
    pub(super) clock_poller: Arc<ClockPoller>,
    pub(super) identity_check: Arc<IdentityCheck>,
    pub(super) load: Arc<Load>,
    pub(super) replica: Arc<Replica>,
    pub(super) evaluator: Arc<Evaluator>,
    pub(super) hints: Arc<Hints>,
    pub(super) rebuild_state: Arc<RebuildState>,
    pub(super) completeness: Arc<Completeness>,
    pub(super) gc: Arc<TombstoneGc>,
    pub(super) write_coordinator: Arc<WriteCoordinator>,
    pub(super) gc_backlog: Arc<GcBacklog>,
    pub(super) due_upkeep: Arc<DueIndexUpkeep>,
    pub(super) receipt_expiry: Arc<ReceiptExpiry>,
    pub(super) retirement: Arc<ActorRetirement>,
    pub(super) verifier: Arc<Verifier>,
    pub(super) catalog_sync: Arc<CatalogSync>,
    pub(super) reconfiguration: Arc<Reconfiguration>,
    pub(super) serial_upkeep: Arc<SerialUpkeep>,
    pub(super) layout_chain: Arc<LayoutChain>,
    pub(super) pending: Arc<PendingWrites>,
    pub(super) intents: Arc<Intents>,
    pub(super) batches: Arc<BatchCoordinator>,
    pub(super) stager: Arc<Stager>,
    pub(super) hold_resolver: Arc<HoldResolver>,
    pub(super) merger: Arc<Merger>,
    pub(super) summariser: Arc<Summariser>,
    pub(super) aging: Arc<Aging>,
    pub(super) import_admin: Arc<ImportAdmin>,
    pub(super) l2: Arc<L2>,
    pub(super) topology_changes: Arc<TopologyChanges>,
    pub(super) replication: Arc<ReplicationFactors>,
    pub(super) applier: Arc<ChangeApplier>,
    pub(super) status: Arc<Status>,
    pub(super) monitor: Arc<HealthMonitor>,
    pub(super) gauges: Arc<Gauges>,
    pub(super) schema: Arc<Schema>,
    pub(super) layout_admin: Arc<LayoutAdmin>,
    pub(super) users: Arc<UserReplica>,
    pub(super) hot_spots: Arc<HotSpots>,
    pub(super) watch_source: Arc<WatchSource>,
    pub(super) operations: Arc<Operations>,
    pub(super) router: Arc<Router>,
    pub(super) backups: Arc<BackupAdmin>,
    pub(super) drain: Arc<Drain>,
    pub(super) path: Arc<RequestPath>,
    pub(super) items: Arc<Items>,
    pub(super) mixed_batches: Arc<MixedBatches>,
    pub(super) bounded: Arc<BoundedCounters>,
    pub(super) sharing: Arc<Sharing>,
    pub(super) lists: Arc<ListMoves>,
    pub(super) watches: Arc<Watches>,
    pub(super) wait_lines: Arc<WaitLines>,
    pub(super) peer_handler: Arc<PeerHandler>,
    pub(super) control_plane: Arc<ControlPlane>,
}

impl Subsystems {
    /// Builds every component from those below it, and installs the one upward call.
    #[expect(clippy::too_many_lines, reason = "the whole dependency graph is in one place")]
    pub(super) fn wire(
        env: Arc<Env>,
        storage: Storage,
        Blueprint { ring, l2: cache, compaction_limit, .. }: &Blueprint,
        opened: &Opened,
        bootstrap: Option<Bootstrap>,
    ) -> Result<Self, StartError> {
        let Storage { store, hints, batches, registers } = storage;
        let addresses = bootstrap.as_ref().map(Bootstrap::address_book);
        let (topology, layouts) =
            KnownTopology::open(env.options(), &store, &registers, opened, addresses)?;
        let peers = Peers::new(env.id(), topology.now(), env.metrics(), env.now());
        let protocol = ClusterProtocol::open(&store)?;
        let id_binding = Arc::new(IdBinding::open(&store, opened, env.wall())?);
        let observer = Arc::new(ObserverSlot::default());
        let batchlog = build!(Batchlog { log = batches; running transactions finishing left given_up
            attempts keeping });
        let intent_calls = Arc::new(IntentCalls::default());

        let health = build!(Health { env store; failure disk_full });

        let removals = Removals::open(registers.clone())?;
        let cluster = build!(ClusterView: env store; topology, layouts, peers, protocol, removals);

        let rounds = build!(Rounds: env store);
        let rpc = build!(Rpc: env store cluster rounds);
        let progress = build!(ProgressChecks { env cluster rpc; disk waiting nodes });
        let pubsub = build!(PubSub: env store cluster rpc);
        let gossiper = build!(Gossiper { env store cluster rpc });
        let first_incarnation = store.first_incarnation().ok();
        let discovery = build!(Discovery { env store cluster rpc bootstrap first_incarnation; heard
            waiting confirmed changed });
        let clock_poller = build!(ClockPoller { env store health cluster rpc });
        let is_first_start = opened.first;
        let identity_check = build!(IdentityCheck { env store cluster rpc is_first_start });

        let load = build!(Load { env cluster; admission brake hedges repair_budget peer_limits shares
            rate_limits hint_credit hints_paused_until foreground_bytes storage });

        let replica = build!(Replica: env store health cluster rounds);
        let evaluator = build!(Evaluator: env store replica);
        let votes = Votes::open(env.clone(), store.clone(), cluster.clone(), replica.clone())?;
        let votes = Arc::new(votes);
        let fences = build!(Fences: env; is_first_start);
        let witness = build!(Witness: env store replica fences; is_first_start);
        let replica_server = build!(ReplicaServer { env store cluster rpc load replica witness });

        let pause = build!(HandoffPause: store);
        let hints = build!(Hints { env health cluster rpc pause log = hints; queue idle obsolete
            dropped });
        let handoff = build!(Handoff { env store health cluster rpc hints pause; waits });

        let process = env.random();
        let disk_began = first_incarnation.map(|it| it.began());
        let rebuild_state = build!(RebuildState { env store health cluster replica disk_began process;
            reports status readings });
        let gaps = Arc::new(Gaps::default());
        let reporter = build!(Reporter: env store cluster rpc replica rebuild_state);
        let completeness = build!(Completeness { env cluster rpc reporter; claims });
        let neighbours = build!(Neighbours { env cluster rpc; claims });
        let anti_entropy = build!(AntiEntropy { env store health cluster rpc load rebuild_state gaps
            votes reporter neighbours; resume_points sources progress last_stream full_pulls
            early_fills });
        let catch_up = build!(CatchUp { env store replica anti_entropy; pulls permits });
        let rebuilder = build!(Rebuilder { env store health cluster rebuild_state anti_entropy });
        let floor = build!(PendingFloor { env store; state });
        let receipt_expiry = build!(ReceiptExpiry { env store health cluster rpc floor });
        let gc_backlog = build!(GcBacklog: env store health cluster);
        let due_upkeep = build!(DueIndexUpkeep { env store health cluster });
        let gc =
            build!(TombstoneGc { env store health cluster rpc load floor backlog = gc_backlog });
        let retirement = build!(ActorRetirement { env store health cluster rpc votes });
        let verifier = build!(Verifier { env store health cluster rpc load gaps; results });
        let repair_server = build!(RepairServer { env store cluster rpc load anti_entropy gc
            retirement verifier });

        let catalog_sync = build!(CatalogSync { env store observer cluster rpc; overheard });
        let learner =
            build!(LayoutLearner { env registers observer health cluster; learning news });
        let modes = build!(TableModes: env registers health cluster);
        let acceptor = build!(Acceptor { env store registers health cluster rpc load replica
            anti_entropy learner modes; joined_unnamed votes early_commits });
        let proposer = build!(Proposer { env store cluster catalog_sync acceptor; state });
        let reconfiguration = build!(Reconfiguration { env registers health cluster rpc replica
            acceptor proposer; is_running });
        let layout_chain = build!(LayoutChain { env registers cluster catalog_sync learner acceptor
            proposer; recovering });

        let write_coordinator = build!(WriteCoordinator { env store cluster rpc load replica hints
            layout_chain });
        let merger = build!(Merger: env store cluster rpc);
        let read_coordinator = build!(ReadCoordinator { env store cluster rpc load replica
            layout_chain merger });
        let prober = build!(Prober { env store cluster rpc replica votes catch_up layout_chain
            read_coordinator });
        let follower = build!(Follower { env store cluster rpc load replica evaluator replica_server
            catch_up votes fences });
        let sequencer = build!(Sequencer { env store cluster rpc replica evaluator votes
            writes = write_coordinator; queues });
        let leadership = build!(Leadership { env cluster load rpc replica evaluator write_coordinator
            votes fences prober sequencer });
        let offers = build!(Offers { env store cluster rpc load replica witness fences layout_chain
            writes = write_coordinator });
        let receipts = build!(Receipts { env store cluster rpc replica votes });
        let homes = build!(Homes { env cluster rpc receipts });
        let leaders = build!(LeaderRouter { env cluster rpc replica receipts; last_sent });
        let snapshots = build!(SnapshotReads { env store cluster rpc load replica evaluator catch_up
            layout_chain coordinator = read_coordinator });
        let pending = build!(PendingWrites { env store batchlog intent_calls health cluster rpc load
            replica hints votes receipts; queued });
        let intents = build!(Intents { env store intent_calls health cluster hints pending floor
            write_coordinator });
        let batches = build!(BatchCoordinator { env batchlog health cluster rpc write_coordinator
            pending floor });
        let parts = build!(ReplicatedParts { env store health cluster leadership });
        let hold_resolver = build!(HoldResolver { env cluster rpc votes pending parts; waiting
            permits });
        let stager = build!(Stager { env store health cluster load replica evaluator
            write_coordinator leadership pending replicated = parts; parts added memory });
        let staged = build!(StagedBatches { env store cluster rpc load leaders batches stager
            homes });

        let l2 = build!(L2: env store cluster read_coordinator; cache);

        let topology_changes = build!(TopologyChanges { env cluster rpc layout_chain });
        let replication = build!(ReplicationFactors { env store health cluster rpc anti_entropy
            layout_chain });
        let migration = build!(VnodeMigration { env store batchlog pending health cluster rpc load
            replica hints rebuild_state anti_entropy reconfiguration layout_chain topology_changes
            replication; reported });
        let applier = build!(ChangeApplier { env store cluster rpc hints rebuild_state
            reconfiguration merger migration });
        let catalog_server = build!(CatalogServer { env store rpc catalog_sync merger });

        let resolver = build!(Resolver: env);
        let surveyor = build!(Surveyor { env store cluster rpc completeness; durable_surveys });
        let folder = build!(Folder { env store cluster replica writes = write_coordinator resolver
            merger surveyor; tasks });
        let row_reader = build!(RowReader { env store read_coordinator merger resolver folder;
            failures fetches });
        let summariser = build!(Summariser { env store replica merger folder });
        let aging = build!(Aging { env store health cluster folder });
        let claims = build!(Claims { env proposer holds = hold_resolver });
        let serial = build!(SerialOps { env store cluster rpc replica evaluator modes proposer
            read_coordinator write_coordinator leaders leadership resolver merger row_reader claims
            receipts; displaced queues contention syncs });
        let sibling_caps = build!(SiblingCaps { env store hints row_reader folder; tracker });
        let typed_reads = build!(TypedReads { env store cluster read_coordinator snapshots });
        let reads = build!(Reads { env l2 resolver rows = row_reader typed = typed_reads });
        let scans = build!(Scans { env store read_coordinator resolver row_reader
            reads = typed_reads });
        let planner = build!(Planner { env store cluster resolver });
        let put_contexts = build!(PutContexts { env store cluster surveyor; tasks });
        let rows = build!(RowEvaluator { env store replica resolver row_reader sibling_caps
            put_contexts });
        let drain = build!(Drain { env; running busy_until });
        let direct = build!(DirectWrites { env store cluster load replica catch_up write_coordinator
                offers fences leaders rows });
        let logged = build!(LoggedWrites { env intents l2 resolver sibling_caps rows });
        let led = build!(LedWrites { load replica typed = evaluator leadership row_reader rows });
        let partial = build!(PartialContexts { env store replica resolver read_coordinator });
        let long = build!(LongContexts { resolver direct });
        let committer =
            build!(Committer { drain folder partial long direct logged led paxos = serial });
        let dispatcher = build!(Dispatcher { env cluster rpc leaders offers l2 resolver reads scans
            serial committer homes });
        let serial_batches = build!(SerialBatches { env claims serial planner dispatcher });
        let atomic = build!(AtomicBatches { env store cluster batches staged homes l2 resolver
            row_reader sibling_caps partial planner rows serial = serial_batches });
        let validator = build!(Validator { env cluster merger row_reader });
        let disk = Arc::clone(&replica.disk);
        let path = build!(RequestPath { env cluster load resolver planner validator dispatcher
            atomic completeness pending disk });
        let importer = build!(Importer { env store cluster rpc load replica modes write_coordinator
            path evaluator leadership; receipts });
        let starts = Arc::new(Starts::record(&store, env.wall()));
        let watch_source = build!(WatchSource { env store cluster rpc replica evaluator
            row_reader merger prober starts; start pools reading parked deliveries snapshots });
        let watches = build!(Watches { env store cluster rpc modes resolver source = watch_source;
            lookout });
        let exporter = build!(Exporter { env store cluster rpc replica hints batchlog catalog_sync
            modes read_coordinator watches });
        let changes = build!(ChangeLister { cluster exporter watches });
        let activity = build!(TableActivity { env store cluster rpc discovery exporter; start });
        let backups = build!(BackupAdmin { env cluster; worker reports });
        let status = build!(Status { env health cluster rpc load hints rebuild_state reporter
            verifier });
        let survey = build!(ReplicaSurvey { env store cluster rebuild_state; last });
        let monitor = build!(HealthMonitor { env cluster rpc l2 status survey completeness
            backlog = gc_backlog; sampled lag_limit_ms replicas surveying });
        let streams = build!(Streams { env store cluster rebuild_state anti_entropy migration });
        let gauges = build!(Gauges { env store cluster rpc load hints rebuild_state reporter
            completeness verifier streams });
        let users = UserReplica::open(env.clone(), store.clone(), cluster.clone(), rpc.clone())?;
        let users = Arc::new(users);
        let user_admin = build!(UserAdmin { env replica = users; hashing author });
        let schema = build!(Schema { env store cluster rpc load catalog_sync acceptor proposer
            topology_changes user_admin });
        let displaced = build!(DisplacedValues { dispatcher schema });
        serial.displaced.get_or_init(|| Arc::downgrade(&displaced));
        let serial_upkeep = build!(SerialUpkeep { registers health reconfiguration serial
            displaced });
        let function_admin = build!(FunctionAdmin { env store cluster rpc merger schema });
        let hot_spots = build!(HotSpots { env store cluster rpc; window });
        let layout_admin = build!(LayoutAdmin { env store cluster rpc load layout_chain
            topology_changes replication migration schema hot_spots completeness });
        let repair_admin = build!(RepairAdmin { env store cluster rpc replica rebuild_state verifier
            migration resolver });
        let diagnostics = build!(Diagnostics { env store cluster rpc modes monitor layout_admin
            row_reader });
        let maintenance = build!(Maintenance { env store health cluster; compactions });
        let settings_admin = build!(SettingsAdmin { store cluster schema });
        let import_admin = build!(ImportAdmin { env store schema importer; changing attempted });
        let index_admin = build!(IndexAdmin { env store cluster rpc schema });
        let keyspace_admin = build!(KeyspaceAdmin { env store cluster schema });
        let hint_admin = build!(HintAdmin { env cluster hints handoff pause });
        let node_list = build!(NodeList { cluster discovery });
        let cache_admin = build!(CacheAdmin { env cluster hints l2 scans
            settings = settings_admin });
        let routes = build!(Routes: env cluster discovery);
        let overview = build!(Overview { env store cluster rpc hints reporter completeness streams
            backups });
        let replication_wait = build!(ReplicationWait { env cluster completeness });
        let configured_compaction = *compaction_limit;
        let rate_admin = build!(RateAdmin { env store cluster load hints configured_compaction;
            overrides });
        rate_admin.restore()?;
        let vnode_admin = build!(VnodeAdmin { env store cluster rpc ring load hot_spots });
        let bounded = build!(BoundedCounters { env cluster path scans });
        let sharing = build!(Sharing { env store cluster rpc evaluator });
        let items = build!(Items { env cluster path rows = row_reader });
        let mixed_batches = build!(MixedBatches { env store cluster path folder
            counters = bounded });
        let conflicts = build!(Conflicts { env store cluster rpc merger scans path items });
        let handlers = Handlers::default()
            .with(&maintenance, Maintenance::ping)
            .with(&node_list, NodeList::list)
            .with(&routes, Routes::get)
            .with(&overview, Overview::get)
            .with(&overview, Overview::streams)
            .with(&repair_admin, RepairAdmin::inspect_key)
            .with(&user_admin, UserAdmin::create_user)
            .with(&user_admin, UserAdmin::alter_user)
            .with(&user_admin, UserAdmin::limit_user)
            .with(&user_admin, UserAdmin::list_limits)
            .with(&user_admin, UserAdmin::drop_user)
            .with(&user_admin, UserAdmin::list_users)
            .with(&user_admin, UserAdmin::create_token)
            .with(&user_admin, UserAdmin::revoke_token)
            .with(&user_admin, UserAdmin::export_users)
            .with(&user_admin, UserAdmin::import_users)
            .with(&settings_admin, SettingsAdmin::get)
            .with(&settings_admin, SettingsAdmin::alter)
            .with(&settings_admin, SettingsAdmin::create_sorted)
            .with(&index_admin, IndexAdmin::create)
            .with(&index_admin, IndexAdmin::drop_index)
            .with(&index_admin, IndexAdmin::list)
            .with(&keyspace_admin, KeyspaceAdmin::drop_keyspace)
            .with(&keyspace_admin, KeyspaceAdmin::get_residency)
            .with(&keyspace_admin, KeyspaceAdmin::set_residency)
            .with(&replication_wait, ReplicationWait::wait)
            .with(&replication_wait, ReplicationWait::copies)
            .with(&hint_admin, HintAdmin::get)
            .with(&hint_admin, HintAdmin::pause)
            .with(&hint_admin, HintAdmin::resume)
            .with(&rate_admin, RateAdmin::get)
            .with(&rate_admin, RateAdmin::set)
            .with(&vnode_admin, VnodeAdmin::get)
            .with(&vnode_admin, VnodeAdmin::split)
            .with(&maintenance, Maintenance::flush)
            .with(&maintenance, Maintenance::compact)
            .with(&cache_admin, CacheAdmin::stats)
            .with_bulk(&cache_admin, CacheAdmin::invalidate)
            .with_bulk(&cache_admin, CacheAdmin::warm)
            .with_bulk(&bounded, BoundedCounters::reclaim)
            .with(&conflicts, Conflicts::list)
            .with(&conflicts, Conflicts::resolve)
            .with_bulk(&conflicts, Conflicts::serve_node)
            .with_bulk(&conflicts, Conflicts::export)
            .with_bulk(&conflicts, Conflicts::import)
            .with(&exporter, Exporter::prepare)
            .with_bulk(&exporter, Exporter::rows)
            .with_bulk(&changes, ChangeLister::list)
            .with(&activity, TableActivity::get)
            .with_bulk(&backups, BackupAdmin::run_task)
            .with_bulk(&backups, BackupAdmin::report)
            .with(&exporter, Exporter::module)
            .with_bulk(&import_admin, ImportAdmin::rows);
        let operations = build!(Operations: env cluster rpc; handlers);
        let router = build!(Router { path status schema functions = function_admin hot_spots
            layouts = layout_admin repair = repair_admin diagnostics });
        let lists = build!(ListMoves: env store path);
        let wait_line_host = build!(WaitLineHost { env store cluster rpc replica evaluator;
            lines });
        let wait_lines = build!(WaitLines: env store cluster rpc leaders wait_line_host);

        let peer_handler = build!(PeerHandler { env store cluster rpc progress pubsub discovery load
            replica_server repair_server catalog_sync acceptor snapshots stager pending batches
            follower migration catalog_server operations router path watch_source wait_line_host
            folder merger });
        let control_plane = build!(ControlPlane { env store cluster rpc gossiper load hints handoff
            rebuild_state anti_entropy rebuilder modes reconfiguration migration id_binding });

        observer.install(Arc::<ChangeApplier>::downgrade(&applier));
        Ok(Self {
            env,
            store,
            batchlog,
            health,
            cluster,
            rpc,
            sequencer,
            progress,
            pubsub,
            id_binding,
            discovery,
            clock_poller,
            identity_check,
            load,
            replica,
            evaluator,
            hints,
            rebuild_state,
            completeness,
            gc,
            write_coordinator,
            gc_backlog,
            due_upkeep,
            receipt_expiry,
            retirement,
            verifier,
            catalog_sync,
            reconfiguration,
            serial_upkeep,
            layout_chain,
            pending,
            intents,
            batches,
            stager,
            hold_resolver,
            merger,
            summariser,
            aging,
            import_admin,
            l2,
            topology_changes,
            replication,
            applier,
            status,
            monitor,
            gauges,
            schema,
            layout_admin,
            users,
            hot_spots,
            watch_source,
            operations,
            router,
            backups,
            drain,
            path,
            items,
            mixed_batches,
            bounded,
            sharing,
            lists,
            watches,
            wait_lines,
            peer_handler,
            control_plane,
        })
    }
}
