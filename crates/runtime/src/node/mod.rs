//! The node: builds the subsystems, starts and stops their tasks, and dispatches client requests,
//! peer messages and control plane actions to them.
//!
//! Owns the background tasks and the control plane's state machines.
//!
//! Calls every other subsystem.

mod admit;
mod background;
mod control;
mod gate;
mod generation;
mod layouts;
mod parts;
mod peer_handler;
mod resume;
mod service;
mod split;
mod status;
mod wiring;

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;

use meridian_store::{HintLog, HintMemory, Identity, Metadata, Opened, RateLimit, Store};
use meridian_telemetry::Metrics;
use meridian_transport::Handshake;
use meridian_types::Incarnation;
use meridian_vfs::Fs;
use meridian_wire::replica::PROTOCOL;
use parking_lot::Mutex;

use crate::admin::BackupWorker;
use crate::cluster::ClusterProtocol;
use crate::env::{
    Clock, DiskReserve, Host, NodeOptions, Scope, Spawner, StartError, StopError, Tasks,
};
use crate::net::RingLinks;
use crate::paxos::split_registers;
use generation::{Blueprint, Generation};
use split::Generations;
use wiring::Storage;

pub use parts::{Parts, StartSettings, Transport};

/// A running node. Implements [`meridian_service::Service`].
pub struct Node {
    /// The components of the present ring, through `Deref`.
    subsystems: Arc<Generations>,
    /// The tasks that outlive a split.
    tasks: Mutex<Tasks>,
}

impl std::fmt::Debug for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Node").field("id", &self.subsystems.env.id()).finish_non_exhaustive()
    }
}

impl Node {
    /// Starts a production node, with tokio, files and sockets. See [`Self::start_on`].
    ///
    /// # Errors
    /// See [`StartError`]. The data is unchanged.
    pub async fn start(options: NodeOptions, metrics: Arc<Metrics>) -> Result<Self, StartError> {
        Self::start_with_hint_memory(options, HintMemory::default(), metrics).await
    }

    /// As [`Self::start`], with a memory budget for hints.
    ///
    /// # Errors
    /// See [`StartError`]. No data is lost.
    pub async fn start_with_hint_memory(
        options: NodeOptions,
        memory: HintMemory,
        metrics: Arc<Metrics>,
    ) -> Result<Self, StartError> {
        let settings = StartSettings { hint_memory: memory, ..StartSettings::default() };
        Self::start_with(options, settings, metrics).await
    }

    /// As [`Self::start`], with further settings.
    ///
    /// # Errors
    /// See [`StartError`]. No data is lost.
    pub async fn start_with(
        options: NodeOptions,
        settings: StartSettings,
        metrics: Arc<Metrics>,
    ) -> Result<Self, StartError> {
        options.own_node().ok_or(StartError::NoSuchNode(options.node))?;
        let reserve = DiskReserve::new(&options.data_dir);
        let StartSettings { row_cache_bytes, merge_cache_bytes, merge_memory_bytes, .. } = settings;
        let lag_limit = settings.lag_limit;
        let (thresholds, request_bytes) = (settings.health, settings.request_bytes);
        let start = async {
            let parts = Parts::of_process(&options, &settings, metrics.panics())?;
            Self::begin_boxed(parts, options, settings, metrics).await
        };
        let node = reserve.lend_to(start).await?;
        if let Some(bytes) = row_cache_bytes {
            node.store().set_row_cache_bytes(bytes);
        }
        let scope = node.subsystems.scope();
        node.tasks.lock().spawn(scope, "disk reserve", reserve.keep_filled(scope.clone()));
        node.subsystems.attach(move |generation| {
            if let Some(bytes) = merge_cache_bytes {
                generation.merger.cache.resize(bytes);
            }
            if let Some(bytes) = merge_memory_bytes {
                generation.merger.set_budget(bytes);
            }
            if let Some(bytes) = request_bytes {
                generation.load.admission.limit_to(bytes as u64);
                generation.rpc.in_flight().limit_to(bytes);
            }
            let monitor = Arc::clone(&generation.monitor).run(thresholds, lag_limit);
            let (mut tasks, scope) = (generation.tasks.lock(), generation.env.scope());
            tasks.spawn(scope, "health monitor", monitor);
            tasks.spawn(
                scope,
                "idle sandboxes",
                Arc::clone(&generation.merger).release_sandboxes(),
            );
            tasks.spawn(
                scope,
                "progress probes",
                Arc::clone(&generation.progress).probe_routinely(),
            );
        });
        Ok(node)
    }

    /// Opens the store, begins a new incarnation if necessary, and connects to the peers.
    ///
    /// # Errors
    /// See [`StartError`]. The data is unchanged.
    pub fn start_on(
        parts: Parts,
        options: NodeOptions,
        metrics: Arc<Metrics>,
    ) -> Pin<Box<dyn Future<Output = Result<Self, StartError>> + Send>> {
        Self::begin_boxed(parts, options, StartSettings::default(), metrics)
    }

    /// Boxed, so that the node's code is compiled in this crate and not in each caller.
    fn begin_boxed(
        parts: Parts,
        options: NodeOptions,
        settings: StartSettings,
        metrics: Arc<Metrics>,
    ) -> Pin<Box<dyn Future<Output = Result<Self, StartError>> + Send>> {
        Box::pin(Self::begin(parts, options, settings, metrics))
    }

    async fn begin(
        parts: Parts,
        options: NodeOptions,
        settings: StartSettings,
        metrics: Arc<Metrics>,
    ) -> Result<Self, StartError> {
        let Parts { host, fs, metadata, hints, batches, registers, links } = parts;
        metrics.panics().clear();
        let clock = Arc::new(Clock::new(host));
        let scope = Arc::new(Scope::new(Arc::clone(&clock), metrics.panics().clone()));
        let (store, opened) = open_store(&options, &*scope, fs, metadata)?;
        let fine = Arc::clone(&scope);
        store.set_fine_clock(move |wall| fine.micros_since(wall));
        let registers = match store.splits() {
            0 => registers,
            _ => Arc::new(split_registers(&registers, &store)?),
        };
        let (vnodes, incarnation) = (options.topology.initial_vnode_count(), opened.incarnation);
        let ring = Arc::new(RingLinks::new(vnodes, store.splits(), incarnation));
        let (cluster, node) = (options.cluster.clone(), options.node);
        let blueprint = Blueprint {
            options,
            scope,
            clock,
            metrics,
            ring: ring.clone(),
            l2: settings.l2,
            accepted_secret: settings.accepted_secret,
            compaction_limit: settings.compaction_limit,
        };
        let protocols = ClusterProtocol::open(&store)?.get()..=PROTOCOL;
        let storage = Storage { store, hints, batches, registers };
        let (first, control) = Generation::build(&blueprint, storage, &opened, settings.bootstrap)?;
        ring.begin(first.inbound());
        let handshake = Handshake { cluster, node, incarnation, protocols };
        let transport = links.link(handshake, ring.clone()).await?;
        ring.set_transport(&transport);
        first.run(control, &transport, &ring);
        let subsystems = Arc::new(Generations::new(first, blueprint, opened, transport));
        let mut tasks = Tasks::default();
        tasks.spawn(subsystems.scope(), "vnode splits", Arc::clone(&subsystems).follow_splits());
        Ok(Self { subsystems, tasks: Mutex::new(tasks) })
    }

    /// Lets backup commands run their ranges on this node.
    #[doc(hidden)]
    pub fn serve_backups(&self, worker: BackupWorker) {
        self.subsystems.attach(move |generation| generation.backups.install(&worker));
    }

    /// What was found in the data directory.
    #[must_use]
    pub fn opened(&self) -> &Opened {
        &self.subsystems.opened
    }

    /// The node's internode address.
    #[must_use]
    pub fn link_address(&self) -> Option<SocketAddr> {
        self.subsystems.rpc.links().and_then(|links| links.local_addr())
    }

    /// The node's store, for hosts that drive its WAL and jobs, and for tests that inspect a
    /// replica. Writing to it bypasses replication. A split replaces it.
    #[must_use]
    pub fn store(&self) -> &Store {
        &self.subsystems.store
    }

    /// The hint log, for tests.
    #[must_use]
    pub fn hints(&self) -> &dyn HintLog {
        &**self.subsystems.hints.log()
    }

    /// The number of atomic batches that this node coordinated or logged and that are not known to
    /// be complete, for tests.
    #[must_use]
    pub fn open_batches(&self) -> u64 {
        self.subsystems.batchlog.open()
    }

    /// Starts draining: the node refuses new requests and finishes the running ones.
    pub fn announce_stop(&self) {
        self.subsystems.mark_stopping();
        // Stalled writes would otherwise delay the stop until a throttled compaction ends.
        if let Err(error) = self.subsystems.store.limit_compaction(RateLimit::None) {
            tracing::warn!(%error, "cannot lift the compaction limit");
        }
    }

    /// Stops the node: refuses new requests, ends its tasks and closes its links. Requests that
    /// still wait for peers fail, and the effect of such a write is unknown. The hints and the WAL
    /// are made durable.
    ///
    /// # Errors
    /// See [`StopError`]. The node is stopped regardless.
    pub async fn stop(&self) -> Result<(), StopError> {
        self.announce_stop();
        let _no_split = self.subsystems.splitting.lock().await;
        self.subsystems.stager.drain().await;
        self.subsystems.drain.wait().await;
        drop(std::mem::take(&mut *self.tasks.lock()));
        self.subsystems.disconnect().await;
        self.subsystems.completeness.save().await;
        Arc::clone(&self.subsystems.transport).close().await;
        self.subsystems.end_requests();
        self.subsystems.hints.stopped().await;
        self.subsystems.operations.drain().await;
        let store = self.subsystems.store.clone();
        let stopped = self.subsystems.hints.off_thread(|hints| {
            let hints = hints.flush_queue();
            let store = store.close();
            hints.map_err(StopError::from).and(store.map_err(StopError::from))
        });
        stopped.await.unwrap_or(Ok(()))
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // A task that waits for a request keeps the request table alive, and would wait forever.
        self.subsystems.end_requests();
        drop(std::mem::take(&mut *self.subsystems.tasks.lock()));
    }
}

fn open_store(
    options: &NodeOptions,
    host: &dyn Host,
    fs: Arc<dyn Fs>,
    metadata: Arc<dyn Metadata>,
) -> Result<(Store, Opened), StartError> {
    let info = options.own_node().ok_or(StartError::NoSuchNode(options.node))?;
    let identity = Identity {
        cluster: options.cluster.clone(),
        node: info.id,
        node_name: info.name.clone(),
        dc: options.own_dc_name().unwrap_or_default().to_owned(),
        rack: info.rack.clone(),
    };
    let (store, opened) = Store::open(
        fs,
        &options.data_dir.join("data"),
        metadata,
        identity,
        options.store.clone(),
        Incarnation::begun(host.wall(), host.random()),
        host.wall(),
    )?;
    store.join_catalog(&options.initial_catalog)?;
    Ok((store, opened))
}
