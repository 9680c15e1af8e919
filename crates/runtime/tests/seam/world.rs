//! A world on one thread: tasks, sleepers, works and messages, in the order of their times.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use meridian_runtime::{Host, Linker, Network, StartError};
use meridian_transport::{
    Class, Handshake, Inbound, LinkState, Peer, PeerState, PeerStats, SendRefused,
};
use meridian_types::{DcId, Incarnation, Millis, NodeId};
use meridian_wire::replica::{BatchItem, PROTOCOL, PeerBody};
use parking_lot::Mutex;

/// When the world begins, by its wall clocks.
const EPOCH_MS: u64 = 1_700_000_000_000;

/// How long a message or a work takes, in milliseconds.
const TAKES_MS: u64 = 1;

/// How long anything may take, in milliseconds.
const PATIENCE_MS: u64 = 3_600_000;

enum Event {
    Wake(Waker),
    Work(Box<dyn FnOnce() + Send>),
}

/// Chooses messages.
type Choice = fn(&PeerBody) -> bool;

/// The additional milliseconds from one node to another.
type Delay = fn(NodeId, NodeId) -> u64;

/// The world, shared by everything in it.
#[derive(Default)]
pub(crate) struct World {
    now: AtomicU64,
    seq: AtomicU64,
    ready: Mutex<VecDeque<Arc<Task>>>,
    events: Mutex<BTreeMap<(u64, u64), Event>>,
    nodes: Mutex<BTreeMap<NodeId, Arc<Wires>>>,
    /// Everything that was sent, and when.
    trace: Mutex<DefaultHasher>,
    /// What was sent: from whom, to whom.
    pub(crate) sent: Mutex<Vec<(NodeId, NodeId, Bytes)>>,
    /// The number of foreground frames that were sent.
    pub(crate) frames: AtomicUsize,
    /// Whether every message arrives twice.
    pub(crate) doubles: AtomicBool,
    /// Whether no message arrives.
    pub(crate) cut: AtomicBool,
    /// Nodes that hear from each other only, and nobody from them.
    pub(crate) island: Mutex<BTreeSet<NodeId>>,
    /// The node whose links take messages although they are down.
    half_open: Mutex<Option<NodeId>>,
    /// Whether works are done on threads of their own.
    pub(crate) has_threads: AtomicBool,
    /// The number of the blocking job that runs on the world's thread; 0 outside a job.
    pub(crate) job: AtomicU64,
    /// What does not arrive, whoever sends it.
    pub(crate) lost: Mutex<Option<Choice>>,
    /// How much longer messages take.
    pub(crate) delay_ms: Mutex<Option<Delay>>,
    /// How far each node's system clock is ahead, in milliseconds.
    pub(crate) clocks_ahead: Mutex<BTreeMap<NodeId, i64>>,
}

struct Task {
    world: Arc<World>,
    future: Mutex<Option<BoxFuture<'static, ()>>>,
    queued: AtomicBool,
}

impl Wake for Task {
    fn wake(self: Arc<Self>) {
        if !self.queued.swap(true, Ordering::Relaxed) {
            let world = Arc::clone(&self.world);
            world.ready.lock().push_back(self);
        }
    }
}

impl World {
    /// Runs a future, and all that happens meanwhile.
    pub(crate) fn run<T: Send + 'static>(
        self: &Arc<Self>,
        future: impl Future<Output = T> + Send + 'static,
    ) -> T {
        let result = Arc::new(Mutex::new(None));
        let slot = Arc::clone(&result);
        self.spawn(Box::pin(async move {
            let value = future.await;
            *slot.lock() = Some(value);
        }));
        let patience = self.now.load(Ordering::Relaxed) + PATIENCE_MS;
        loop {
            self.poll_ready();
            if let Some(result) = result.lock().take() {
                return result;
            }
            assert!(self.next_event(), "nothing will ever happen");
            assert!(self.now.load(Ordering::Relaxed) < patience, "it takes for ever");
        }
    }

    /// The true wall-clock time.
    pub(crate) fn wall(&self) -> Millis {
        Millis(EPOCH_MS + self.now.load(Ordering::Relaxed))
    }

    /// Lets time pass.
    pub(crate) fn pass(self: &Arc<Self>, millis: u64) {
        let until = Millis(self.now.load(Ordering::Relaxed) + millis);
        self.run(Sleep { world: Arc::clone(self), until, waker: None });
    }

    /// Lets time pass in which no node runs.
    pub(crate) fn freeze(&self, millis: u64) {
        self.now.fetch_add(millis, Ordering::Relaxed);
    }

    /// Ends after so many milliseconds.
    pub(crate) fn sleep(self: &Arc<Self>, millis: u64) -> BoxFuture<'static, ()> {
        let until = Millis(self.now.load(Ordering::Relaxed) + millis);
        Box::pin(Sleep { world: Arc::clone(self), until, waker: None })
    }

    /// Hands a node a message that nobody sent.
    pub(crate) fn hand(self: &Arc<Self>, from: NodeId, to: NodeId, class: Class, message: Bytes) {
        let node = Arc::clone(&self.nodes.lock()[&to]);
        self.soon(move || node.inbound.received(from, class, message));
    }

    /// Reports a node's links as down, while they still take messages and lose them.
    pub(crate) fn leave_half_open(&self, node: NodeId) {
        *self.half_open.lock() = Some(node);
        self.island.lock().insert(node);
        for (_, other) in self.nodes.lock().iter().filter(|(id, _)| **id != node) {
            other.tell(node, LinkState::Down);
        }
    }

    /// A digest of everything that was sent.
    pub(crate) fn trace(&self) -> u64 {
        self.trace.lock().finish()
    }

    fn spawn(self: &Arc<Self>, future: BoxFuture<'static, ()>) {
        let (future, queued) = (Mutex::new(Some(future)), AtomicBool::new(false));
        Arc::new(Task { world: Arc::clone(self), future, queued }).wake();
    }

    fn poll_ready(&self) {
        loop {
            let Some(task) = self.ready.lock().pop_front() else { return };
            task.queued.store(false, Ordering::Relaxed);
            let waker = Waker::from(Arc::clone(&task));
            let mut slot = task.future.lock();
            let Some(future) = slot.as_mut() else { continue };
            if future.as_mut().poll(&mut Context::from_waker(&waker)).is_ready() {
                *slot = None;
            }
        }
    }

    fn at(&self, millis: u64, event: Event) {
        let seq = self.seq.fetch_add(1, Ordering::Relaxed);
        self.events.lock().insert((millis, seq), event);
    }

    fn soon(&self, work: impl FnOnce() + Send + 'static) {
        let at = self.now.load(Ordering::Relaxed) + TAKES_MS;
        self.at(at, Event::Work(Box::new(work)));
    }

    fn next_event(&self) -> bool {
        let Some(((at, _), event)) = self.events.lock().pop_first() else { return false };
        self.now.fetch_max(at, Ordering::Relaxed);
        match event {
            Event::Wake(waker) => waker.wake(),
            Event::Work(work) => work(),
        }
        true
    }
}

struct Sleep {
    world: Arc<World>,
    until: Millis,
    /// Registered once, or the wake-ups of a task with several timers would multiply.
    waker: Option<Waker>,
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: std::pin::Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if self.world.now.load(Ordering::Relaxed) >= self.until.0 {
            return Poll::Ready(());
        }
        if !self
            .waker
            .replace(context.waker().clone())
            .is_some_and(|it| it.will_wake(context.waker()))
        {
            self.world.at(self.until.0, Event::Wake(context.waker().clone()));
        }
        Poll::Pending
    }
}

/// What one life of a node runs on.
pub(crate) struct TestHost {
    world: Arc<World>,
    node: NodeId,
    random: AtomicU64,
    /// Tasks that are not dropped yet.
    pub(crate) tasks: Arc<AtomicUsize>,
}

impl TestHost {
    pub(crate) fn new(world: &Arc<World>, node: NodeId, seed: u64) -> Arc<Self> {
        let (world, random) = (Arc::clone(world), AtomicU64::new(seed << 32));
        Arc::new(Self { world, node, random, tasks: Arc::default() })
    }
}

/// Counts for as long as it lives.
struct Counted(Arc<AtomicUsize>);

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Host for TestHost {
    fn wall(&self) -> Millis {
        let ahead = self.world.clocks_ahead.lock().get(&self.node).copied().unwrap_or(0);
        Millis(self.world.wall().0.saturating_add_signed(ahead))
    }

    fn now(&self) -> Millis {
        Millis(self.world.now.load(Ordering::Relaxed))
    }

    fn random(&self) -> u64 {
        meridian_base::random::nth(self.random.fetch_add(1, Ordering::Relaxed))
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        self.tasks.fetch_add(1, Ordering::Relaxed);
        let counted = Counted(Arc::clone(&self.tasks));
        self.world.spawn(Box::pin(async move {
            let _counted = counted;
            task.await;
        }));
    }

    #[expect(clippy::disallowed_methods, reason = "a work that waits must not hold up the world")]
    fn block(&self, work: Box<dyn FnOnce() + Send>) {
        match self.world.has_threads.load(Ordering::Relaxed) {
            true => drop(std::thread::spawn(work)),
            false => {
                let world = Arc::clone(&self.world);
                self.world.soon(move || {
                    world
                        .job
                        .store(1 + world.seq.fetch_add(1, Ordering::Relaxed), Ordering::Relaxed);
                    work();
                    world.job.store(0, Ordering::Relaxed);
                });
            }
        }
    }

    fn sleep(&self, until: Millis) -> BoxFuture<'static, ()> {
        Box::pin(Sleep { world: Arc::clone(&self.world), until, waker: None })
    }
}

/// The links of one life of a node.
struct Wires {
    world: Arc<World>,
    me: NodeId,
    incarnation: Incarnation,
    inbound: Arc<dyn Inbound>,
}

impl Wires {
    fn tell(self: &Arc<Self>, peer: NodeId, state: LinkState) {
        let wires = Arc::clone(self);
        self.world.soon(move || wires.inbound.link_changed(peer, state));
    }
}

impl Network for Wires {
    fn set_peers(&self, _peers: Vec<Peer>) {
        let nodes = self.world.nodes.lock();
        let mine = &nodes[&self.me];
        for (id, other) in nodes.iter().filter(|(id, _)| **id != self.me) {
            mine.tell(*id, LinkState::Up { incarnation: other.incarnation });
            other.tell(self.me, LinkState::Up { incarnation: self.incarnation });
        }
    }

    fn send(&self, to: NodeId, class: Class, message: Bytes) -> Result<(), SendRefused> {
        let from = self.me;
        let at = self.world.now.load(Ordering::Relaxed);
        (at, from, to, &message).hash(&mut *self.world.trace.lock());
        let (lost, mut items) = (*self.world.lost.lock(), Vec::new());
        BatchItem::each(&message, |item| items.push(item)).unwrap();
        let count = items.len();
        self.world.frames.fetch_add((class == Class::Foreground).into(), Ordering::Relaxed);
        self.world
            .sent
            .lock()
            .extend(items.iter().map(|it| (from, to, it.clone().into_protobuf())));
        let Some(other) = self.world.nodes.lock().get(&to).cloned() else {
            return Err(SendRefused::Down);
        };
        items.retain(|item| {
            !lost.is_some_and(|is_lost| item.decode().is_ok_and(|it| is_lost(&it.body)))
        });
        let frames = match items.len() == count {
            true => vec![message],
            false => items.into_iter().map(BatchItem::into_protobuf).collect(),
        };
        let island = self.world.island.lock();
        if self.world.cut.load(Ordering::Relaxed) || island.contains(&from) != island.contains(&to)
        {
            return Ok(());
        }
        drop(island);
        let times = if self.world.doubles.load(Ordering::Relaxed) { 2 } else { 1 };
        let arrival = at + TAKES_MS + self.world.delay_ms.lock().map_or(0, |it| it(from, to));
        for message in std::iter::repeat_n(&frames, times).flatten() {
            let (other, message) = (Arc::clone(&other), message.clone());
            let receive = move || other.inbound.received(from, class, message);
            self.world.at(arrival, Event::Work(Box::new(receive)));
        }
        Ok(())
    }

    fn incarnation_of(&self, peer: NodeId) -> Option<Incarnation> {
        let is_up = *self.world.half_open.lock() != Some(peer);
        self.world.nodes.lock().get(&peer).filter(|_| is_up).map(|other| other.incarnation)
    }

    fn stats(&self) -> Vec<PeerStats> {
        Vec::new()
    }

    fn states(&self) -> Vec<PeerState> {
        let peers =
            Vec::from_iter(self.world.nodes.lock().keys().copied().filter(|id| *id != self.me));
        let state = |id| PeerState {
            id,
            address: String::new(),
            dc: DcId(0),
            state: self
                .incarnation_of(id)
                .map_or(LinkState::Down, |incarnation| LinkState::Up { incarnation }),
            lasted: Duration::ZERO,
            problem: None,
            round_trip: None,
            protocol: Some(PROTOCOL),
        };
        peers.into_iter().map(state).collect()
    }

    fn local_addr(&self) -> Option<SocketAddr> {
        None
    }

    fn close(self: Arc<Self>) -> BoxFuture<'static, ()> {
        let mut nodes = self.world.nodes.lock();
        nodes.remove(&self.me);
        nodes.values().for_each(|other| other.tell(self.me, LinkState::Down));
        Box::pin(std::future::ready(()))
    }
}

/// Links a node to all that were linked before.
pub(crate) struct TestLinker(pub(crate) Arc<World>);

impl Linker for TestLinker {
    fn link(
        self: Box<Self>,
        handshake: Handshake,
        inbound: Arc<dyn Inbound>,
    ) -> BoxFuture<'static, Result<Arc<dyn Network>, StartError>> {
        let Handshake { node: me, incarnation, .. } = handshake;
        let wires = Arc::new(Wires { world: Arc::clone(&self.0), me, incarnation, inbound });
        self.0.nodes.lock().insert(me, Arc::clone(&wires));
        let network: Arc<dyn Network> = wires;
        Box::pin(std::future::ready(Ok(network)))
    }
}
