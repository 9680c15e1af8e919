//! One node: opens the store, joins the links, opens the doors, stops cleanly on a signal.

use std::fs::{File, TryLockError};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Error, Result, anyhow, ensure};
use futures::FutureExt;
use futures::future::BoxFuture;
use meridian_health::Assessment;
use meridian_options::{Loaded, Options, SyncPolicy};
use meridian_runtime::{
    ForgettingSettings, Misplaced, Node, NodeOptions, OwnFunctions, StartSettings,
    VerificationSettings,
};
use meridian_server::{
    DevCluster, DoorLimits, Doors, DoorsOptions, Health, HealthSource, ListenerSettings, Password,
    PipelineOrder, Readiness, RespTransactions,
};
use meridian_store::{HintLimits, HintMemory, RateLimit, StoreOptions};
use meridian_telemetry::{Metrics, Task};
use meridian_tls::NodeTls;
use meridian_types::catalog::Version;
use meridian_types::{Catalog, ConflictPolicy, Hlc, NodeId, TableName, TableOptions};
use tokio::signal::unix::{SignalKind, signal};

use crate::readiness::ReadinessProbe;
use crate::reload::{Reloader, Replaceable};

/// The keyspace of RESP's numbered databases.
const RESP_KEYSPACE: &str = "redis";

/// How many numbered databases there are, as in Redis.
const RESP_DATABASES: usize = 16;

/// The exit code of any Rust program that panics.
const PANIC_EXIT_CODE: i32 = 101;

/// Runs a node until it is told to stop.
///
/// # Errors
/// What keeps the node from starting, or made it stop.
pub(crate) async fn run(
    loaded: Loaded,
    reloader: Reloader,
    dev: Option<Arc<dyn DevCluster>>,
) -> Result<()> {
    let metrics = Arc::new(Metrics::new());
    metrics.panics().on_fatal(exit_after_panic);
    let serve = Box::pin(serve(loaded, reloader, dev, Arc::clone(&metrics)));
    metrics.panics().watch(Task::critical("main"), serve).await
}

/// Exits as in a crash. A clean shutdown could wait for the dead task, and would save state that the
/// task left half changed.
fn exit_after_panic(what: &str) {
    tracing::error!("the node exits because {what}; report this bug and restart the node");
    std::process::exit(PANIC_EXIT_CODE);
}

async fn serve(
    loaded: Loaded,
    reloader: Reloader,
    dev: Option<Arc<dyn DevCluster>>,
    metrics: Arc<Metrics>,
) -> Result<()> {
    let keyspace_events = loaded.keyspace_events().to_owned();
    let (order, mut options) = (pipeline_order(&loaded), loaded.options);
    // Listening for signals comes first: a node that is told to stop while it opens must hear it.
    let mut terminate = signal(SignalKind::terminate()).context("cannot install signal handler")?;
    let mut interrupt = signal(SignalKind::interrupt()).context("cannot install signal handler")?;
    ensure_not_in_use(&options.node.data_dir)?;
    let tls = options.tls.as_ref().map(NodeTls::load).transpose()?;
    if let Some(tls) = tls.clone() {
        tokio::spawn(metrics.panics().watch(Task::critical("certificate reload"), tls.watch()));
    }
    let serve_backups = crate::backup_worker::prepare(&options.backup, metrics.panics().clone())?;
    let mut settings = start_settings(&options);
    settings.tls = tls.clone();
    settings.l2 = options.l2.clone();
    tokio::select! {
        found = crate::seeds::bootstrap(&mut options, tls.clone(), dev.is_some()) => settings.bootstrap = Some(found?),
        _ = terminate.recv() => return Ok(()),
        _ = interrupt.recv() => return Ok(()),
    }
    let traces = crate::otlp::TraceExport::start(&options, &metrics)?;
    let node = Node::start_with(node_options(&options)?, settings, Arc::clone(&metrics)).await?;
    log_opened(&node, &options);
    if let Err(why) = check_against_peers(&node).await {
        node.stop().await.context("unclean shutdown; the next start will replay the WAL")?;
        return Err(why);
    }
    let node = Arc::new(node);
    serve_backups(&node);
    let health = Arc::new(NodeHealth(Arc::clone(&node), ReadinessProbe::default()));
    let listeners = doors_options(&options);
    let replaceable = Replaceable { password: listeners.password.clone(), tls: tls.clone() };
    let mut settings = ListenerSettings::default();
    settings.client_memory_bytes = Some(options.storage.client_memory_bytes());
    (settings.order, settings.tls, settings.dev) = (order, tls, dev);
    settings.keyspace_events = keyspace_events;
    let doors = Doors::open_with(node.clone(), metrics, health, listeners, settings).await?;
    let addresses = doors.addresses();
    tracing::info!(
        resp = addresses.resp.map(tracing::field::display),
        resp_cluster = addresses.resp_cluster.map(tracing::field::display),
        rest = addresses.rest.map(tracing::field::display),
        grpc = addresses.grpc.map(tracing::field::display),
        links = node.link_address().map(tracing::field::display),
        "listening for clients"
    );
    let failed = tokio::select! {
        _ = terminate.recv() => None,
        _ = interrupt.recv() => None,
        () = reloader.run(replaceable) => None,
        () = crate::memory_pressure::relieve(node.store(), &doors, &options.storage) => None,
        why = broken(&node) => Some(why),
    };
    tracing::info!("shutting down");
    doors.report_memory(meridian_server::Pressure::Low);
    node.announce_stop();
    doors.close().await;
    // The doors have let go of the node; a client that still waits holds it a moment longer.
    let stopped = node.stop().await;
    // A bad block can also fail the last flush.
    if let Some(file) = node.store().corrupt_file().filter(|_| failed.is_some())
        && terminate.recv().now_or_never().or(interrupt.recv().now_or_never()).is_none()
    {
        crate::restart::to_salvage(&file);
    }
    stopped.context("unclean shutdown; the next start will replay the WAL")?;
    if let Some(traces) = traces {
        traces.stop().await;
    }
    failed.map_or(Ok(()), |why| Err(why.context("the node shut down after a fatal error")))
}

fn log_opened(node: &Node, options: &Options) {
    if let Some(notice) = crate::QUICK_BUILD_NOTICE {
        tracing::info!("{notice}");
    }
    let opened = node.opened();
    tracing::info!(
        node = options.node.name,
        incarnation = %opened.incarnation,
        clean = opened.clean,
        replayed = opened.recovered_records,
        torn_bytes = opened.torn_bytes,
        memory_mb = options.storage.memory_bytes >> 20,
        "opened the store"
    );
    if let Some(dc) = &options.node.new_dc {
        let datacenter = dc.name.as_str();
        tracing::info!(
            datacenter,
            "datacenter is not in the initial topology; it must be added with `layout join`"
        );
    }
    for lost in &opened.lost {
        tracing::error!(
            %lost, vnodes = opened.reset_vnodes,
            "some stored data is unreadable; rebuilding it from other replicas"
        );
    }
}

/// Reports a second start on one data directory before anything in it is opened. This only probes
/// the storage engine's lock; the engine enforces it.
fn ensure_not_in_use(data_dir: &Path) -> Result<()> {
    let locked = File::open(data_dir.join("data/LOCK"))
        .is_ok_and(|lock| matches!(lock.try_lock(), Err(TryLockError::WouldBlock)));
    ensure!(
        !locked,
        "data directory {} is in use by another process; is this node already running? Stop that \
         process, or set a different `node.data_dir`. No data was changed",
        data_dir.display()
    );
    Ok(())
}

/// A removed node keeps running, so that its data can be exported.
const fn is_fatal(why: &Misplaced) -> bool {
    !matches!(why, Misplaced::Removed { .. })
}

async fn check_against_peers(node: &Node) -> Result<()> {
    if let Some(why) = node.first_contact().await.err().filter(is_fatal) {
        return Err(why.into());
    }
    Ok(node.check_clock().await?)
}

/// Waits until the node must not go on: its storage has failed (a log that cannot be synced takes no
/// promise any more), or it is not where it belongs.
async fn broken(node: &Node) -> Error {
    let mut every = tokio::time::interval(std::time::Duration::from_millis(500));
    every.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        every.tick().await;
        if let Some(why) = node.poisoned() {
            return anyhow!("storage failed: {why}; check the disk and restart the node");
        }
        if let Some(why) = node.clock_fault() {
            return why.into();
        }
        if let Some(why) = node.misplaced().filter(is_fatal) {
            return why.into();
        }
    }
}

/// Translates the node's condition for `/health`.
struct NodeHealth(Arc<Node>, ReadinessProbe);

impl HealthSource for NodeHealth {
    fn health(&self) -> Health {
        Health::of(&self.0.findings())
    }

    fn refresh(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.0.refresh_health())
    }

    fn assessment(&self) -> Option<Assessment> {
        Some(self.0.assess())
    }

    fn is_within_lag(&self, limit: std::time::Duration) -> bool {
        self.0.replication_lags().iter().all(|(_, lag)| lag.is_some_and(|it| it <= limit))
    }

    fn readiness(&self) -> Readiness<'_> {
        Box::pin(self.1.check(&self.0))
    }
}

pub(crate) fn node_options(options: &Options) -> Result<NodeOptions> {
    let shape = &options.cluster.shape;
    let topology = shape.topology();
    let replication = &options.replication;
    Ok(NodeOptions {
        cluster: options.cluster.name.clone(),
        secret: options.cluster.secret.expose().as_bytes().to_vec(),
        node: options.node.id,
        topology: topology.clone(),
        newcomer: options.node.newcomer.clone(),
        new_dc: options.node.new_dc.clone(),
        default_replication: shape.replication().clone(),
        initial_catalog: initial_catalog(options)?,
        merge_functions: OwnFunctions::default(),
        data_dir: options.node.data_dir.clone(),
        // A cluster of one node has no links; it listens where nobody is told to look.
        listen: options.links.listen.unwrap_or(SocketAddr::from((Ipv4Addr::LOCALHOST, 0))),
        peers: options.peers.iter().map(|(id, address)| (*id, address.clone())).collect(),
        default_consistency: replication.default_consistency,
        request_timeout: replication.request_timeout,
        max_timeout: NodeOptions::MAX_TIMEOUT,
        hint_after: NodeOptions::HINT_AFTER,
        hedge_after: Some(NodeOptions::HEDGE_AFTER),
        anti_entropy_every: replication.anti_entropy_interval,
        gossip_every: options.links.gossip_interval,
        keep_alive: options.links.keep_alive,
        down_after: options.links.down_after,
        limits: options.limits.sizes,
        store: store_options(options),
        hints: HintLimits {
            window_ms: u64::try_from(replication.hint_window.as_millis()).unwrap_or(u64::MAX),
            ..HintLimits::default()
        },
        session: meridian_runtime::SessionLimits::default(),
        forgetting: ForgettingSettings {
            enabled: options.forgetting.enabled,
            every: options.forgetting.interval,
            max_skew: options.forgetting.max_skew,
        },
        verification: VerificationSettings {
            enabled: options.verification.enabled,
            every: options.verification.interval,
        },
        placements: Arc::default(),
    })
}

pub(crate) fn start_settings(options: &Options) -> StartSettings {
    let (mut settings, storage) = (StartSettings::default(), &options.storage);
    settings.hint_memory = HintMemory::new(options.replication.hint_memory_bytes);
    settings.health = options.health;
    settings.lag_limit = options.lag_limit;
    settings.accepted_secret =
        options.cluster.accepted_secret.as_ref().map(|it| it.expose().into());
    settings.uncompressed_links = !options.links.compression;
    settings.row_cache_bytes = Some(storage.row_cache_bytes);
    settings.request_bytes = Some(storage.request_memory_bytes());
    settings.merge_memory_bytes = Some(storage.memory_bytes);
    settings.merge_cache_bytes = Some(storage.merge_cache_bytes);
    settings.compaction_limit =
        storage.compaction_rate.map_or(RateLimit::None, RateLimit::BytesPerSecond);
    settings
}

fn store_options(options: &Options) -> StoreOptions {
    let storage = &options.storage;
    let topology = options.cluster.shape.topology();
    StoreOptions {
        sync: match storage.sync {
            SyncPolicy::Every { interval, writes } => {
                meridian_store::SyncPolicy::Every { interval, writes }
            }
            SyncPolicy::Always => meridian_store::SyncPolicy::Always,
            SyncPolicy::Os => meridian_store::SyncPolicy::Os,
        },
        block_cache_bytes: storage.block_cache_bytes,
        memtable_bytes: storage.memtable_bytes,
        total_memtable_bytes: storage.memtables_bytes,
        wal_segment_bytes: storage.wal_segment_bytes,
        workers: storage.workers,
        partitioner: topology.partitioner(),
        vnode_bits: topology.vnode_count().get().trailing_zeros(),
        ..StoreOptions::default()
    }
}

/// RESP's databases are there from the start, the same on every node: their definitions are the
/// oldest that can be, so nobody's choice is ever overruled by them. That of a table is still older than
/// the one with which earlier versions made it `lww`: there it stays so.
fn initial_catalog(options: &Options) -> Result<Catalog> {
    let oldest = Version { stamp: Hlc(1), node: NodeId(0) };
    let shape = &options.cluster.shape;
    let name_of = |dc| shape.topology().dc_name(dc).map(str::to_owned);
    let replication =
        shape.replication().iter().filter_map(|(dc, n)| Some((name_of(dc)?, n))).collect();
    let mut catalog = Catalog::default();
    catalog.create_keyspace(RESP_KEYSPACE, replication, oldest)?;
    for number in 0..RESP_DATABASES {
        let name = TableName::new(RESP_KEYSPACE, &format!("db{number}"))?;
        let typed = TableOptions { policy: ConflictPolicy::Typed, ..TableOptions::default() };
        catalog.create_table(&name, typed, Version::default())?;
    }
    Ok(catalog)
}

pub(crate) fn pipeline_order(loaded: &Loaded) -> PipelineOrder {
    if loaded.has_unordered_pipelines() { PipelineOrder::Unordered } else { PipelineOrder::Ordered }
}

pub(crate) fn doors_options(options: &Options) -> DoorsOptions {
    let doors = &options.doors;
    DoorsOptions {
        resp: doors.resp,
        resp_cluster: doors.resp_cluster,
        resp_cluster_announced: doors.resp_cluster_announced.clone(),
        rest: doors.rest,
        grpc: doors.grpc,
        default_consistency: options.replication.default_consistency,
        resp_keyspace: RESP_KEYSPACE.to_owned(),
        resp_create_databases: false,
        resp_transactions: match doors.resp_pipelined_transactions {
            true => RespTransactions::Pipelined,
            false => RespTransactions::OneStep,
        },
        password: doors.password.as_ref().map(|p| Password::new(p.expose().to_owned())),
        // Checked with the other options, where the error can name the key and the file.
        allow_public_without_password: true,
        limits: DoorLimits {
            data: options.limits.sizes,
            connections: options.limits.connections,
            default_timeout: options.replication.request_timeout,
            default_page_rows: DoorLimits::DEFAULT
                .default_page_rows
                .min(options.limits.sizes.page_rows),
            ..DoorLimits::DEFAULT
        },
    }
}
