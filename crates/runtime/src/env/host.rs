//! The interface between a node and its surroundings: time, randomness, tasks, threads and links.
//!
//! The node does everything else itself. The same code therefore runs on tokio and sockets
//! ([`TokioHost`](crate::TokioHost), [`Transport`](crate::Transport)) and in a simulator, where one
//! thread runs all nodes and a seed determines the history.
//!
//! # Writing a host
//!
//! ```no_run
//! use std::sync::Arc;
//!
//! use meridian_runtime::{Host, Linker, Node, NodeOptions, Parts, StartError};
//! use meridian_store::{Batches, HintLimits, Hints, MAX_BATCH_BYTES, MemMetadata, Registers};
//! use meridian_telemetry::Metrics;
//! use meridian_types::Incarnation;
//! use meridian_vfs::MemFs;
//!
//! /// `options.store` has no workers, so that the node starts no thread.
//! async fn start(
//!     host: Arc<dyn Host>,
//!     links: Box<dyn Linker>,
//!     disk: &MemFs,
//!     metadata: &MemMetadata,
//!     options: NodeOptions,
//! ) -> Result<Node, StartError> {
//!     let incarnation = Incarnation(host.random());
//!     let parts = Parts {
//!         host,
//!         fs: Arc::new(disk.clone()),
//!         metadata: Arc::new(metadata.clone()),
//!         hints: Arc::new(Hints::in_memory(metadata, HintLimits::default())?),
//!         batches: Arc::new(Batches::in_memory(metadata, MAX_BATCH_BYTES)?),
//!         registers: Arc::new(Registers::in_memory(metadata, incarnation)?),
//!         links,
//!     };
//!     Node::start_on(parts, options, Arc::new(Metrics::new())).await
//! }
//! ```
//!
//! [`Node::start_on`](crate::Node::start_on) counts as one of the node's tasks. It draws random
//! numbers from the host, opens the store on the polling thread, and waits only for
//! [`Linker::link`]. After that, the host must:
//!
//! - poll the tasks that the node spawned, and run each [`Host::block`] job once, in any order and
//!   on any thread;
//! - wake sleepers when [`Host::now`] reaches their time;
//! - deliver each message that [`Network::send`] accepted to the peer's [`Inbound::received`], and
//!   report link changes to [`Inbound::link_changed`], with the guarantees of `meridian-transport`;
//! - drive the store, which has no threads: the WAL and `poll_job` of
//!   [`Node::store`](crate::Node::store).
//!
//! A request is a call of [`Service::call`](meridian_service::Service::call), and polling it runs
//! the node's code. Poll it in a task that dies with the node and return the reply through a
//! channel, so that the client sees a crash as a broken connection.
//!
//! *Stop*: [`Node::stop`](crate::Node::stop) ends the loops, closes the links, fails the waiting
//! requests (the effect of a write is then unknown) and closes the store. Running tasks end when
//! they are next polled.
//!
//! *Panic*: the node records it, and lets it unwind into the host with the task's name in its message.
//! A host that continues must check [`Node::poisoned`](crate::Node::poisoned).
//!
//! *Crash*: discard the node's tasks, jobs and sleepers and drop the [`Node`](crate::Node), in any
//! order. No code of the node runs afterwards, and nothing more becomes durable.

use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use meridian_telemetry::Task;
use meridian_transport::{
    Class, Handshake, HandshakeRefusal, Inbound, Peer, PeerState, PeerStats, SendRefused,
};
use meridian_types::{Incarnation, Millis, NodeId};

use super::error::StartError;

/// Time, randomness, tasks and threads.
///
/// Every method can be called from any thread, including one that runs no tasks.
pub trait Host: Send + Sync + 'static {
    /// Wall-clock time, for timestamps and expiry. It can be wrong and can jump.
    fn wall(&self) -> Millis;

    /// The microseconds by which the wall clock is past `wall`; 0 if it is not, or has no such resolution.
    fn micros_since(&self, _wall: Millis) -> u64 {
        0
    }

    /// Monotonic time from an arbitrary origin, for deadlines.
    fn now(&self) -> Millis;

    /// As [`Self::now`], in nanoseconds.
    fn nanos(&self) -> u64 {
        self.now().0 * 1_000_000
    }

    /// 64 random bits. The sequence must differ between nodes and between restarts, because
    /// incarnations are derived from it.
    fn random(&self) -> u64;

    /// Runs a task concurrently and soon, never on the caller's stack.
    fn spawn(&self, task: BoxFuture<'static, ()>);

    /// Runs a job that may wait for the disk, without blocking tasks and never on the caller's
    /// stack. Jobs can run concurrently and in any order. A host that shuts down drops the jobs
    /// that have not started.
    fn block(&self, work: Box<dyn FnOnce() + Send>);

    /// Calls `begin` at once. The tasks and jobs that it starts, and their descendants, are
    /// background work, which is throttled under client load when CPU is scarce. A host without
    /// that distinction only calls `begin`.
    fn behind(&self, begin: &mut dyn FnMut()) {
        begin();
    }

    /// The opposite of [`Self::behind`]: starts foreground work, even from a background task.
    fn in_front(&self, begin: &mut dyn FnMut()) {
        begin();
    }

    /// Reports whether the node is under client load, directly or through peers. Called about once
    /// a second.
    fn clients_ask(&self, _ask: bool) {}

    /// Reports work on a rebuild or a move, which client load must not starve.
    fn streams(&self) {}

    /// How many tasks share the work of replication. Fewer make larger batches.
    fn shards(&self) -> usize {
        1
    }

    /// Ends after the other tasks that are ready have run. It only improves batching, so the default
    /// ends at once.
    fn yield_now(&self) -> BoxFuture<'static, ()> {
        Box::pin(std::future::ready(()))
    }

    /// Ends when [`Self::now`] is at least `until`.
    fn sleep(&self, until: Millis) -> BoxFuture<'static, ()>;
}

/// Links to other nodes, with the guarantees of `meridian-transport`.
pub trait Network: Send + Sync + 'static {
    /// Sets the peers. The first call means that the node is ready; nothing may be delivered to its
    /// [`Inbound`] before that.
    fn set_peers(&self, peers: Vec<Peer>);

    /// Sends a message; see `meridian_transport::Links::send`. Does not block, and nothing is
    /// received on the caller's stack.
    ///
    /// # Errors
    /// See [`SendRefused`]. The message will not be sent.
    fn send(&self, to: NodeId, class: Class, message: Bytes) -> Result<(), SendRefused>;

    /// Sends a foreground message of one of the [`Host::shards`]. It may overtake those of other shards.
    ///
    /// # Errors
    /// As [`Self::send`].
    fn send_on_shard(&self, to: NodeId, _shard: usize, message: Bytes) -> Result<(), SendRefused> {
        self.send(to, Class::Foreground, message)
    }

    /// The incarnation of a peer whose link is up.
    fn incarnation_of(&self, peer: NodeId) -> Option<Incarnation>;

    /// Traffic statistics by peer.
    fn stats(&self) -> Vec<PeerStats>;

    /// All peers and their links.
    fn states(&self) -> Vec<PeerState>;

    /// The progress of large messages; see `meridian_transport::Links::fragments_moved`.
    fn fragments_moved(&self, _peer: NodeId, _class: Class) -> u64 {
        0
    }

    /// Whether a link takes more than it delivers; see `meridian_transport::Links::is_backlogged`.
    fn is_backlogged(&self, _peer: NodeId) -> bool {
        false
    }

    /// The nodes that this node refused recently; see `meridian_transport::Links::refusals`.
    fn refusals(&self) -> Vec<(NodeId, HandshakeRefusal)> {
        Vec::new()
    }

    /// The node's certificates, if it uses TLS on any connection.
    fn tls(&self) -> Option<&meridian_tls::NodeTls> {
        None
    }

    /// The internode address, if the network has addresses.
    fn local_addr(&self) -> Option<SocketAddr>;

    /// Closes all links. Nothing is sent afterwards.
    fn close(self: Arc<Self>) -> BoxFuture<'static, ()>;
}

/// Creates a node's [`Network`] once its incarnation is known.
pub trait Linker: Send {
    /// Binds the node's address or its equivalent. No peer is contacted before
    /// [`Network::set_peers`].
    fn link(
        self: Box<Self>,
        handshake: Handshake,
        inbound: Arc<dyn Inbound>,
    ) -> BoxFuture<'static, Result<Arc<dyn Network>, StartError>>;
}

/// A job was aborted. The changes that it had made remain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the task was aborted by a shutdown or a panic")]
pub(crate) struct Aborted;

impl dyn Host {
    /// Runs one request's step on a task or thread that serves many. A panic moves to a task of its
    /// own, so that the caller survives and the host still sees it.
    pub(crate) fn isolate(&self, name: &'static str, step: impl FnOnce()) {
        Task::isolated(name).enter(|| {
            if let Err(panic) = catch_unwind(AssertUnwindSafe(step)) {
                self.spawn(Box::pin(async move { resume_unwind(panic) }));
            }
        });
    }

    /// Waits for some milliseconds.
    pub(crate) async fn pause(&self, millis: u64) {
        self.sleep(self.now().plus(millis)).await;
    }
}
