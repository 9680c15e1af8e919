//! A node: its store, its links, and the requests that wait between them.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use bytes::Bytes;
use meridian_coordinator::HedgeBudget;
use meridian_coordinator::message::Refusal;
use meridian_crdt::TokenKey;
use meridian_node::{AliveView, LinkEvent, NodeEvent, Outlook};
use meridian_store::{
    Commit, HintLog, HintMemory, Identity, Metadata, Opened, Registers, Store, StoreError,
};
use meridian_telemetry::Metrics;
use meridian_transport::{Class, Handshake, LinkState, SendRefused};
use meridian_types::{Catalog, DcId, Incarnation, KeyspaceId, Millis, NodeId};
use meridian_vfs::Fs;
use meridian_wire::replica::{OLDEST_PROTOCOL, PROTOCOL};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use uuid::{Builder, Uuid};

use crate::admission::Admission;
use crate::batches::BatchKeeper;
use crate::catalog::{CatalogView, Ground, KeyspaceView};
use crate::channels::Ears;
use crate::clock::Clock;
use crate::cluster::KnownCluster;
use crate::control::{ControlEvent, ControlSender};
use crate::credit::HintCredit;
use crate::crowded::Crowded;
use crate::disk_reserve::DiskReserve;
use crate::error::{StartError, StopError};
use crate::exchange::Exchange;
use crate::figures::Strain;
use crate::functions::Functions;
use crate::gate::Sealed;
use crate::hints::HintKeeper;
use crate::host::{GivenUp, Host, Linker, Network};
use crate::in_flight::InFlight;
use crate::in_turn::InTurn;
use crate::intents::IntentCalls;
use crate::lag::Lags;
use crate::layouts::Layouts;
use crate::options::NodeOptions;
use crate::pace::Paces;
use crate::parts::Parts;
use crate::peer::{PeerDoor, Served};
use crate::peers::Peers;
use crate::repair::{Rests, SoundDigests};
use crate::repair_budget::RepairBudget;
use crate::replication::Planned;
use crate::serial::Proposers;
use crate::serve::KeyTurns;
use crate::shards::ShardDoors;
use crate::shares::Shares;
use crate::storage_failure::StorageFailure;
use crate::tasks::Tasks;
use crate::verification::Board;
use crate::wal_flusher::WalFlusher;

/// How long the health page shows a full disk after the last write that it refused.
const FULL_SHOWN_MS: u64 = 10_000;

/// A running node. Implements [`meridian_service::Service`].
pub struct Node {
    pub(crate) inner: Arc<Inner>,
    opened: Opened,
    tasks: Mutex<Tasks>,
}

/// What every task of the node shares.
pub(crate) struct Inner {
    pub(crate) id: NodeId,
    pub(crate) dc: DcId,
    pub(crate) options: NodeOptions,
    pub(crate) cluster: KnownCluster,
    /// What requests that run were planned with.
    pub(crate) planned: Planned,
    /// Its wall clock is that of `clock`.
    pub(crate) host: Arc<dyn Host>,
    pub(crate) clock: Arc<Clock>,
    pub(crate) store: Store,
    pub(crate) wal_flusher: WalFlusher,
    pub(crate) catalog: ArcSwap<CatalogView>,
    pub(crate) exchanges: InFlight<Exchange>,
    pub(crate) admission: Admission,
    pub(crate) hedges: HedgeBudget,
    pub(crate) hints: HintKeeper,
    pub(crate) hint_credit: HintCredit,
    /// Until when hints for this node had better wait, in milliseconds of the host's clock: what it
    /// missed is being pulled.
    pub(crate) hints_wait: AtomicU64,
    pub(crate) shares: Shares,
    /// Bytes that requests have brought from other nodes.
    pub(crate) foreground_bytes: AtomicU64,
    pub(crate) sound_digests: SoundDigests,
    pub(crate) lags: Lags,
    pub(crate) paces: Paces,
    pub(crate) rests: Rests,
    pub(crate) repair_budget: RepairBudget,
    pub(crate) token_key: TokenKey,
    pub(crate) crowded: Crowded,
    /// What merges concurrent values for readers.
    pub(crate) functions: Functions,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) served: Served,
    pub(crate) intents: IntentCalls,
    pub(crate) batches: BatchKeeper,
    pub(crate) registers: Arc<Registers>,
    pub(crate) proposers: Proposers,
    pub(crate) layouts: Layouts,
    pub(crate) peers: Peers,
    /// Who can be reached: made anew by the control plane at every change.
    pub(crate) alive: ArcSwap<AliveView>,
    /// For those who tell the control plane what vnodes lack.
    pub(crate) lacks_told: InTurn,
    /// For changes of keys that this node leads.
    pub(crate) turns: KeyTurns,
    /// What may be lost, as the control plane saw it last.
    pub(crate) outlook: ArcSwap<Outlook>,
    pub(crate) verified: Board,
    pub(crate) strain: Mutex<Strain>,
    pub(crate) sealed: Sealed,
    /// Keyspaces of which the control plane knows what this replica has promised.
    pub(crate) found: Mutex<BTreeSet<KeyspaceId>>,
    /// What is asked for most.
    pub(crate) heat: crate::heat::Window,
    pub(crate) control: ControlSender,
    pub(crate) ears: Ears,
    pub(crate) shard_doors: ShardDoors,
    pub(crate) links: OnceLock<Arc<dyn Network>>,
    stopping: AtomicBool,
    /// The first thing that broke, for the health page.
    failure: Mutex<Option<String>>,
    /// The last refusal for want of room on the disk.
    full: Mutex<Option<(Millis, String)>>,
    pub(crate) started: Millis,
}

impl std::fmt::Debug for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Node").field("id", &self.inner.id).finish_non_exhaustive()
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
        let host = &node.inner.host;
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
        let info = options.own_node().ok_or(StartError::NoSuchNode(options.node))?;
        let (id, dc) = (info.id, info.dc);
        let Parts { host, fs, metadata, hints, batches, registers, links } = parts;
        let clock = Arc::new(Clock::new(host));
        let host: Arc<dyn Host> = clock.clone();
        let (store, opened) = open_store(&options, &*host, fs, metadata)?;
        let (cluster, layouts) = KnownCluster::open(&options, &store, &registers, &opened)?;
        let peers = Peers::new(id, cluster.now(), &metrics, host.now());
        let (control, events) = crate::control::queue();
        let inner = Arc::new(Inner {
            id,
            dc,
            cluster,
            planned: Planned::default(),
            store,
            wal_flusher: WalFlusher::default(),
            catalog: ArcSwap::default(),
            exchanges: InFlight::new(host.random()),
            admission: Admission::default(),
            hedges: HedgeBudget::default(),
            hints: HintKeeper::new(hints),
            hint_credit: HintCredit::new(),
            hints_wait: AtomicU64::new(0),
            shares: Shares::default(),
            foreground_bytes: AtomicU64::new(0),
            sound_digests: SoundDigests::default(),
            lags: Lags::default(),
            paces: Paces::default(),
            rests: Rests::default(),
            repair_budget: RepairBudget::new(host.now()),
            token_key: TokenKey::derive(&options.secret),
            crowded: Crowded::default(),
            functions: Functions::new(metrics.merges(), &options.merge_functions),
            metrics,
            served: Served::default(),
            intents: IntentCalls::default(),
            batches: BatchKeeper::new(batches),
            registers,
            proposers: Proposers::default(),
            layouts,
            peers,
            alive: ArcSwap::from_pointee(AliveView::default()),
            lacks_told: InTurn::default(),
            turns: KeyTurns::default(),
            outlook: ArcSwap::from_pointee(Outlook::default()),
            verified: Board::default(),
            strain: Mutex::default(),
            sealed: Sealed::default(),
            found: Mutex::default(),
            heat: crate::heat::Window::default(),
            control,
            ears: Ears::default(),
            shard_doors: ShardDoors::default(),
            links: OnceLock::new(),
            stopping: AtomicBool::new(false),
            failure: Mutex::new(None),
            full: Mutex::new(None),
            started: host.now(),
            host,
            clock,
            options,
        });
        Self::launch(inner, opened, links, events).await
    }

    /// Connects an assembled node to its peers and starts its tasks.
    async fn launch(
        inner: Arc<Inner>,
        opened: Opened,
        links: Box<dyn Linker>,
        events: crate::control::Told,
    ) -> Result<Self, StartError> {
        inner.show_catalog();
        inner.begin_functions()?;
        // Before anybody can ask: what may be lost answers no read.
        let lacks = crate::rebuild::judge_all(&inner)?;
        link_up(&inner, links, opened.incarnation).await?;
        let mut tasks = Tasks::default();
        let seed = inner.host.random();
        tasks.spawn(&*inner.host, crate::control::run(Arc::clone(&inner), events, seed, lacks));
        crate::background::start(&inner, &mut tasks);
        Ok(Self { inner, opened, tasks: Mutex::new(tasks) })
    }

    /// What was found in the data directory.
    #[must_use]
    pub fn opened(&self) -> &Opened {
        &self.opened
    }

    /// Where other nodes reach this one.
    #[must_use]
    pub fn link_address(&self) -> Option<SocketAddr> {
        self.inner.links.get().and_then(|links| links.local_addr())
    }

    /// The node's store, for a world that drives its log and its jobs itself, and for checks of what
    /// a replica holds. Reading changes nothing; writing here bypasses replication.
    #[must_use]
    pub fn store(&self) -> &Store {
        &self.inner.store
    }

    /// What waits for other nodes, in the log: for checks.
    #[must_use]
    pub fn hints(&self) -> &dyn HintLog {
        &**self.inner.hints.log()
    }

    /// Atomic batches that are not known to be whole, of those that this node coordinated or keeps:
    /// for checks.
    #[must_use]
    pub fn open_batches(&self) -> u64 {
        self.inner.batches.open()
    }

    /// Says that the node is about to stop: new requests are refused from now on, those that run go
    /// on.
    pub fn announce_stop(&self) {
        self.inner.stopping.store(true, Ordering::Release);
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
        if let Some(links) = self.inner.links.get() {
            Arc::clone(links).close().await;
        }
        // Nothing answers or wakes them any more.
        self.inner.exchanges.close();
        self.inner.hints.stopped().await;
        let stopped = self.inner.off_thread(|inner| {
            let hints = inner.hints.flush_rest(inner);
            let store = inner.store.clone().close();
            hints.map_err(StopError::from).and(store.map_err(StopError::from))
        });
        stopped.await.unwrap_or(Ok(()))
    }
}

async fn link_up(
    inner: &Arc<Inner>,
    links: Box<dyn Linker>,
    incarnation: Incarnation,
) -> Result<(), StartError> {
    let inbound = Arc::new(PeerDoor(Arc::downgrade(inner)));
    let linked = links.link(inner.handshake(incarnation), inbound).await?;
    let links = inner.links.get_or_init(|| linked);
    // Only now: what a peer says at once must find the links that answer it.
    links.set_peers(inner.link_peers());
    Ok(())
}

impl Drop for Node {
    fn drop(&mut self) {
        // A task of the node that waits for one holds the table that it would wait in for ever.
        self.inner.exchanges.close();
    }
}

impl Inner {
    /// Starts a task beside the others.
    pub(crate) fn spawn<F>(self: &Arc<Self>, task: impl FnOnce(Arc<Self>) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.host.spawn(Box::pin(task(Arc::clone(self))));
    }

    /// Begins something that nobody waits for; see [`Host::behind`].
    pub(crate) fn behind(&self, begin: impl FnOnce()) {
        let mut begin = Some(begin);
        self.host.behind(&mut || {
            if let Some(begin) = begin.take() {
                begin();
            }
        });
    }

    /// Does a work that may wait for the disk; see [`Host::block`].
    pub(crate) fn block(self: &Arc<Self>, work: impl FnOnce(&Arc<Self>) + Send + 'static) {
        let inner = Arc::clone(self);
        self.host.block(Box::new(move || work(&inner)));
    }

    /// Does a work that may wait for the disk, and waits for its result.
    pub(crate) async fn off_thread<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Arc<Self>) -> T + Send + 'static,
    ) -> Result<T, GivenUp> {
        let (sender, receiver) = oneshot::channel();
        // Whoever asked may have stopped waiting.
        self.block(move |inner| drop(sender.send(work(inner))));
        receiver.await.map_err(|_closed| GivenUp)
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Acquire)
    }

    /// Whether messages to a node can be expected to arrive.
    pub(crate) fn is_alive(&self, node: NodeId) -> bool {
        node == self.id || self.alive.load().is_alive(node)
    }

    pub(crate) fn send(&self, to: NodeId, class: Class, message: Bytes) -> Result<(), SendRefused> {
        match self.links.get() {
            Some(links) => links.send(to, class, message),
            None => Err(SendRefused::Down),
        }
    }

    /// A name that nobody else gives, for a request or a write that came without one.
    pub(crate) fn fresh_uuid(&self) -> Uuid {
        let (high, low) = (self.host.random().to_be_bytes(), self.host.random().to_be_bytes());
        let mut random = [0; 10];
        random[..8].copy_from_slice(&high);
        random[8..].copy_from_slice(&low[..2]);
        Builder::from_unix_timestamp_millis(self.host.wall().0, &random).into_uuid()
    }

    fn handshake(&self, incarnation: Incarnation) -> Handshake {
        Handshake {
            cluster: self.options.cluster.clone(),
            node: self.id,
            incarnation,
            protocols: OLDEST_PROTOCOL..=PROTOCOL,
        }
    }

    pub(crate) fn intent_limit(&self) -> usize {
        usize::try_from(self.options.hints.intent_bytes).unwrap_or(usize::MAX)
    }

    pub(crate) fn incarnation_of(&self, node: NodeId) -> Option<Incarnation> {
        if node == self.id {
            return Some(self.store.actor().incarnation);
        }
        self.links.get()?.incarnation_of(node)
    }

    /// The control plane decides what a link's change means, and publishes who is alive.
    pub(crate) fn link_changed(&self, peer: NodeId, state: LinkState) {
        let event = match state {
            LinkState::Up { incarnation } => {
                self.clock.link_came_up();
                LinkEvent::Up { peer, incarnation }
            }
            LinkState::Down => LinkEvent::Down { peer },
        };
        self.control.tell(ControlEvent::Node(NodeEvent::Link(event)));
    }

    /// Joins a catalog and shows what is new to the requests that come. `created` is a keyspace of
    /// it that its sender has just created: where it was not known here before, nobody can have lost
    /// anything of it.
    pub(crate) fn join_catalog(
        &self,
        theirs: &Catalog,
        created: Option<KeyspaceId>,
    ) -> Result<bool, StoreError> {
        let (before, known) = (self.catalog.load_full(), self.store.catalog());
        let changed = self.store.join_catalog(theirs)?;
        if changed {
            self.show_topology();
            self.show_catalog();
            if !known.functions().eq(self.store.catalog().functions()) {
                self.load_functions();
            }
            let view = self.catalog.load_full();
            let ids = view.keyspaces().map(|keyspace| keyspace.def.id);
            for keyspace in ids.filter(|id| before.keyspace(*id).is_none()) {
                if created == Some(keyspace) {
                    self.store.begin(keyspace, &self.own_vnodes(keyspace))?;
                }
                let vnodes = self.own_vnodes(keyspace);
                self.judge_some(keyspace, &vnodes)?;
                self.tell_lacks(keyspace, &vnodes);
            }
            // Nobody waits any more for replicas that are none.
            let is_other = |now: &&Arc<KeyspaceView>| {
                let old = before.keyspace(now.def.id);
                old.is_some_and(|old| !Arc::ptr_eq(&old.placement, &now.placement))
            };
            for keyspace in view.keyspaces().filter(is_other) {
                self.judge_taken_over(keyspace.def.id)?;
            }
            self.begin_moves();
            self.control.tell(ControlEvent::CatalogChanged);
        }
        Ok(changed)
    }

    /// Shows the data path who holds what, by the catalog and the layouts as they are known now.
    pub(crate) fn show_catalog(&self) {
        let placements = &self.options.placements;
        self.catalog.rcu(|before| {
            let (me, dc, layouts) = (self.id, self.dc, self.layouts.load());
            let (topology, founders) = (self.topology(), self.founders());
            let ground = Ground { me, dc, topology, founders, placements, layouts: &layouts };
            CatalogView::build(&self.store.catalog(), ground, before)
        });
        self.planned.note(&self.catalog.load());
        self.hints.look_for_needless(|node| self.holds_nothing(node));
    }

    /// Whether a node holds no vnode of any keyspace, and there is one.
    pub(crate) fn holds_nothing(&self, node: NodeId) -> bool {
        let view = self.catalog.load();
        let holds = |it: &Arc<KeyspaceView>| it.vnodes_of_owner(node).next().is_some();
        // Who holds a keyspace that cannot be placed here is not known.
        view.keyspaces().next().is_some()
            && view.keyspaces().count() == self.store.catalog().keyspaces_in_use().len()
            && !view.keyspaces().any(holds)
    }

    /// Goes on when a commit is as durable as the sync policy says, unless the node is gone by then.
    pub(crate) fn when_settled(
        self: &Arc<Self>,
        commit: &Commit,
        then: impl FnOnce(&Arc<Self>, Result<(), Refusal>) + Send + 'static,
    ) {
        let inner = Arc::downgrade(self);
        let settled = move |settled: Result<(), meridian_lsm::Error>| {
            if let Some(inner) = inner.upgrade() {
                then(&inner, settled.map_err(|error| Refusal::Storage(error.to_string())));
            }
        };
        self.store.on_settled(commit, Box::new(settled));
        self.wal_flusher.request();
    }

    /// A full disk passes by itself, everything else is there to stay.
    pub(crate) fn note_storage_error(&self, error: &StoreError) {
        tracing::error!(%error, "storage error");
        if error.is_for_want_of_room() {
            *self.full.lock() = Some((self.host.now(), error.to_string()));
            return;
        }
        self.note_failure(error.to_string());
        if let Err(why) = self.store.note_damage(error) {
            tracing::error!(%why, "cannot record the corruption for recovery at the next start");
        }
    }

    /// As [`Self::note_storage_error`], for hints, the batchlog and Paxos state.
    pub(crate) fn note_storage_failure(&self, error: &impl StorageFailure) {
        match error.is_disk_full() {
            true => *self.full.lock() = Some((self.host.now(), error.to_string())),
            false => self.note_failure(error.to_string()),
        }
    }

    /// Keeps the first failure for the health page.
    pub(crate) fn note_failure(&self, what: String) {
        self.failure.lock().get_or_insert(what);
    }

    pub(crate) fn failure(&self) -> Option<String> {
        let lasting = self.failure.lock().clone();
        let full = self.full.lock().clone();
        let now = self.host.now();
        let passing = full.filter(|(at, _)| now.since(*at) < FULL_SHOWN_MS);
        lasting.or(passing.map(|(_, what)| what))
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
