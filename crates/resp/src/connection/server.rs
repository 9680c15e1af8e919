//! The entry point of the crate.

use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use meridian_front::memory::ClientMemory;
use meridian_front::{ConnectionSlot, Front, PipelineOrder};
use meridian_service::{Audience, Publication};
use meridian_telemetry::{DoorMetrics, ScriptMetrics, Task};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::client::serve_client;
use super::executor::Executor;
use crate::codec::program;
use crate::commands::interpreter::RedisInterpreter;
use crate::commands::shared::Shared;
use crate::commands::shared::clients::{Backlog, Client};
use crate::commands::shared::event_classes::Classes;
use crate::commands::shared::script_cache::SCRIPT_CHANNEL;
use crate::commands::{datacenter, notifications};

/// The reply to a connection over the limit.
pub const TOO_MANY_CLIENTS: &[u8] = b"-ERR max number of clients reached\r\n";

pub(crate) type Stream = meridian_tls::Stream<tokio::net::TcpStream>;

/// The Redis server of one node. Its ports share clients, channels and scripts.
pub struct Server(Arc<Executor>);

impl Server {
    /// Also installs the interpreter, which a node needs even if it has no RESP listener.
    #[must_use]
    pub fn new(front: Front, metrics: &ScriptMetrics, order: PipelineOrder) -> Self {
        let shared = Arc::new(Shared::new(front.options.clone(), metrics.clone()));
        shared.script_memory.limit(front.memory().limit().saturating_mul(2));
        front.set_interpreter(Arc::new(RedisInterpreter(shared.clone())));
        let front = front.with_commands(program::count_elements);
        let executor = Arc::new(Executor::new(front, shared, order));
        executor.front.attend(Arc::new(PeerMessages(Arc::downgrade(&executor))));
        Self(executor)
    }

    /// Sets `notify-keyspace-events`, unless a client has.
    pub fn configure_notifications(&self, letters: &str) {
        match Classes::parse(letters.as_bytes()) {
            Some(classes) => self.0.shared.notifier.configure(classes),
            None => tracing::error!(letters, "ignoring invalid classes of keyspace notifications"),
        }
    }

    /// Lets `CLIENT LIST` and `CLIENT KILL` see the connections that wait at a listener.
    pub fn add_listener(&self, listener: Weak<dyn Backlog>) {
        self.0.shared.clients.add_listener(listener);
    }

    /// Opens a port until `stopping` is cancelled. `in_cluster` is for Redis Cluster clients.
    #[must_use]
    pub fn port(
        &self,
        in_cluster: bool,
        stopping: CancellationToken,
        metrics: DoorMetrics,
        memory: Arc<ClientMemory>,
    ) -> Port {
        let panics = &self.0.front.panics;
        let close =
            panics.watch(Task::critical("Redis client eviction"), close_unserved(self.0.clone()));
        tokio::spawn(stopping.clone().run_until_cancelled_owned(close));
        let notify = notifications::feed::run(self.0.front.clone(), self.0.shared.clone());
        let notify = panics.watch(Task::critical("keyspace notifications"), notify);
        tokio::spawn(stopping.run_until_cancelled_owned(notify));
        Port { executor: self.0.clone(), in_cluster, metrics, memory }
    }
}

/// Serves the connections of one listener.
#[derive(Clone)]
pub struct Port {
    pub(crate) executor: Arc<Executor>,
    pub(crate) in_cluster: bool,
    pub(crate) metrics: DoorMetrics,
    pub(crate) memory: Arc<ClientMemory>,
}

impl Port {
    /// Registers a connection that was just accepted.
    #[must_use]
    pub fn register(
        &self,
        peer: SocketAddr,
        local: Option<SocketAddr>,
        closing: CancellationToken,
    ) -> Registration {
        let id = self.executor.shared.clients.enter(Client::new(peer, local, closing.clone()));
        Registration { port: self.clone(), id, peer, closing }
    }
}

/// A connection's entry in `CLIENT LIST`, until it is dropped.
pub struct Registration {
    pub(super) port: Port,
    pub(super) id: u64,
    pub(super) peer: SocketAddr,
    /// Cancelled to close the connection.
    pub(super) closing: CancellationToken,
}

impl Registration {
    /// Serves the client until it disconnects, violates the protocol, or the port closes.
    // The box keeps the connection's code from being compiled again in the calling crate.
    pub fn serve(self, stream: Stream, slot: Arc<ConnectionSlot>) -> BoxFuture<'static, ()> {
        Box::pin(serve_client(self, stream, slot))
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.port.executor.shared.clients.leave(self.id);
    }
}

/// How long subscribers and blocked clients stay on an isolated node.
const ISOLATION_PATIENCE: Duration = Duration::from_secs(4);

/// Closes idle connections whose rights have ended. Busy ones check for themselves.
/// On an isolated node it also closes those that wait, so that their clients connect elsewhere.
async fn close_unserved(executor: Arc<Executor>) {
    let mut since = Instant::now();
    loop {
        let is_isolated = executor.front.is_isolated();
        let ends_waits = is_isolated && since.elapsed() >= ISOLATION_PATIENCE;
        if ends_waits || !is_isolated {
            since = Instant::now();
        }
        let change = executor.front.authenticator().next_change();
        executor.shared.clients.dismiss(|_, client| {
            let principal = client.principal.clone();
            principal.is_some_and(|mut it| !executor.may_stay(&mut it, client.is_subscribed))
                || ends_waits && (client.is_subscribed || client.blocked.is_some())
        });
        change.await;
    }
}

/// Receives the messages of other nodes. The executor holds the service, which holds this.
struct PeerMessages(Weak<Executor>);

impl Audience for PeerMessages {
    fn hear(&self, publication: &Publication) {
        self.answer(publication);
    }

    fn answer(&self, publication: &Publication) -> Bytes {
        let Some(executor) = self.0.upgrade() else { return Bytes::new() };
        if !publication.sharded || publication.channel != SCRIPT_CHANNEL {
            return datacenter::word(executor.shared.channels.deliver(publication));
        }
        executor.shared.scripts.receive(&executor.front, &publication.message);
        let answer = datacenter::answer(&executor.shared, &publication.message);
        answer.or_else(|| executor.shared.notifier.answer(&publication.message)).unwrap_or_default()
    }
}
