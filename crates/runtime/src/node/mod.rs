//! The node: builds the subsystems, starts and stops their tasks, and dispatches client requests,
//! peer messages and control plane actions to them.
//!
//! Owns the background tasks and the control plane's state machines.
//!
//! Calls every other subsystem.

mod background;
mod control;
mod layouts;
mod parts;
mod peer_handler;
mod service;
mod status;
mod wiring;

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;

use meridian_store::{HintLog, HintMemory, Identity, Metadata, Opened, Store};
use meridian_telemetry::Metrics;
use meridian_transport::Handshake;
use meridian_types::Incarnation;
use meridian_vfs::Fs;
use meridian_wire::replica::{OLDEST_PROTOCOL, PROTOCOL};
use parking_lot::Mutex;

use crate::env::{
    Clock, DiskReserve, Env, Host, Linker, NodeOptions, Spawner, StartError, StopError, Tasks,
    control_queue,
};
use peer_handler::WeakPeerHandler;
use wiring::{Storage, Subsystems};

pub use parts::{Parts, Transport};

/// A running node. Implements [`meridian_service::Service`].
pub struct Node {
    subsystems: Subsystems,
    opened: Opened,
    tasks: Mutex<Tasks>,
}

impl std::fmt::Debug for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Node").field("id", &self.subsystems.env.id()).finish_non_exhaustive()
    }
}

impl Node {
    /// Starts a node in a process of its own: on tokio, with its data in files, linked by sockets.
    /// See [`Self::start_on`].
    ///
    /// # Errors
    /// See [`StartError`]. The data is as it was.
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
        options.own_node().ok_or(StartError::NoSuchNode(options.node))?;
        let reserve = DiskReserve::new(&options.data_dir);
        let start =
            async { Self::start_on(Parts::of_process(&options, memory)?, options, metrics).await };
        let node = reserve.lend_to(start).await?;
        let host = node.subsystems.env.host();
        node.tasks.lock().spawn(&**host, reserve.keep_filled(Arc::clone(host)));
        Ok(node)
    }

    /// Opens the store, begins a new incarnation where one is needed, and links up.
    ///
    /// # Errors
    /// See [`StartError`]. The data is as it was.
    // In a box, so that all that a node does is compiled here, and not by whoever waits for it to start.
    pub fn start_on(
        parts: Parts,
        options: NodeOptions,
        metrics: Arc<Metrics>,
    ) -> Pin<Box<dyn Future<Output = Result<Self, StartError>> + Send>> {
        Box::pin(Self::begin(parts, options, metrics))
    }

    async fn begin(
        parts: Parts,
        options: NodeOptions,
        metrics: Arc<Metrics>,
    ) -> Result<Self, StartError> {
        let Parts { host, fs, metadata, hints, batches, registers, links } = parts;
        let (control, events) = control_queue();
        let own = options.own_node().ok_or(StartError::NoSuchNode(options.node))?;
        let own = (own.id, own.dc);
        let clock = Arc::new(Clock::new(host));
        let (store, opened) = open_store(&options, &*clock, fs, metadata)?;
        let env = Arc::new(Env::new(own, options, clock, metrics, control));
        let storage = Storage { store, hints, batches, registers };
        let subsystems = Subsystems::wire(env, storage, &opened)?;
        subsystems.applier.publish_catalog();
        subsystems.merger.load_at_startup()?;
        // Before anybody can ask: what may be lost answers no read.
        let lacks = subsystems.rebuild_state.judge_all()?;
        subsystems.link_up(links, opened.incarnation).await?;
        let mut tasks = Tasks::default();
        let seed = subsystems.env.random();
        tasks.spawn(
            subsystems.env.host().as_ref(),
            Arc::clone(&subsystems.control_plane).run(events, seed, lacks),
        );
        subsystems.start(&mut tasks);
        Ok(Self { subsystems, opened, tasks: Mutex::new(tasks) })
    }

    /// What was found in the data directory.
    #[must_use]
    pub fn opened(&self) -> &Opened {
        &self.opened
    }

    /// Where other nodes reach this one.
    #[must_use]
    pub fn link_address(&self) -> Option<SocketAddr> {
        self.subsystems.rpc.links().and_then(|links| links.local_addr())
    }

    /// The node's store, for a world that drives its log and its jobs itself, and for checks of what
    /// a replica holds. Reading changes nothing; writing here bypasses replication.
    #[must_use]
    pub fn store(&self) -> &Store {
        &self.subsystems.store
    }

    /// What waits for other nodes, in the log: for checks.
    #[must_use]
    pub fn hints(&self) -> &dyn HintLog {
        &**self.subsystems.hints.log()
    }

    /// Atomic batches that are not known to be whole, of those that this node coordinated or keeps:
    /// for checks.
    #[must_use]
    pub fn open_batches(&self) -> u64 {
        self.subsystems.batchlog.open()
    }

    /// Says that the node is about to stop: new requests are refused from now on, those that run go
    /// on.
    pub fn announce_stop(&self) {
        self.subsystems.env.mark_stopping();
    }

    /// Stops: new requests are refused, and the node's loops and links end. Requests that still
    /// wait for other nodes are answered that the node stopped; what became of a write is not known
    /// then. Hints and log are made durable.
    ///
    /// # Errors
    /// See [`StopError`]; the node is stopped all the same.
    pub async fn stop(&self) -> Result<(), StopError> {
        self.announce_stop();
        drop(std::mem::take(&mut *self.tasks.lock()));
        if let Some(links) = self.subsystems.rpc.links() {
            Arc::clone(links).close().await;
        }
        // Nothing answers or wakes them any more.
        self.subsystems.rpc.in_flight().close();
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

impl Subsystems {
    async fn link_up(
        &self,
        links: Box<dyn Linker>,
        incarnation: Incarnation,
    ) -> Result<(), StartError> {
        let inbound = Arc::new(WeakPeerHandler(Arc::downgrade(&self.peer_handler)));
        let linked = links.link(self.handshake(incarnation), inbound).await?;
        self.rpc.set_network(linked);
        Ok(())
    }

    fn handshake(&self, incarnation: Incarnation) -> Handshake {
        Handshake {
            cluster: self.env.options().cluster.clone(),
            node: self.env.id(),
            incarnation,
            protocols: OLDEST_PROTOCOL..=PROTOCOL,
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // A task of the node that waits for one holds the table that it would wait in for ever.
        self.subsystems.rpc.in_flight().close();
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
