//! The connection to one address, and whether it works.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use meridian_client_wire::causes;
use meridian_tls::Connector;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};
use tonic::transport::Endpoint;

use crate::connection::{Connection, WatchChannels};
use crate::dial::{Dialer, Traffic};
use crate::{ClientError, ClientOptions};

/// Bytes that may be on their way to the client: answers with large values come in one go.
const WINDOW_BYTES: u32 = 4 << 20;

/// Room for all 256 streams, so that a watch that is not being read blocks no other watch.
const CONNECTION_WINDOW_BYTES: u32 = 256 * WINDOW_BYTES;

/// Time between keep-alives on a connection that carries something.
const KEEP_ALIVE: Duration = Duration::from_secs(5);

/// How long a probe of a nearby node may take.
const SILENCE: Duration = Duration::from_millis(200);

/// One request for a node's identity. Any answer shows that the node is alive.
#[derive(Clone)]
pub(crate) struct Probe {
    pub(crate) started: Instant,
    /// Closed when the request has ended.
    answered: watch::Receiver<bool>,
}

impl Probe {
    pub(crate) fn is_running(&self) -> bool {
        self.answered.has_changed().is_ok() && !self.is_answered()
    }

    pub(crate) fn is_answered(&self) -> bool {
        *self.answered.borrow()
    }

    /// The limit counts from the probe's start, so a known silence delays no further call.
    pub(crate) async fn answered_within(mut self, limit: Duration) -> bool {
        matches!(
            timeout_at(self.started + limit, self.answered.wait_for(|it| *it)).await,
            Ok(Ok(_))
        )
    }
}

/// A given endpoint or an advertised address.
pub(crate) struct Node {
    endpoint: Endpoint,
    dialer: Dialer,
    /// They outlast a failure, which each of their watches reports on its own.
    watches: Arc<WatchChannels>,
    avoid: Duration,
    state: Mutex<State>,
}

/// What the process at the other end of a connection says about itself.
#[derive(Clone, Debug)]
pub(crate) struct Identity {
    pub(crate) cluster_id: String,
    pub(crate) name: String,
    pub(crate) datacenter: String,
}

impl Identity {
    pub(crate) fn matches(&self, other: &Self) -> bool {
        (&self.name, &self.datacenter) == (&other.name, &other.datacenter)
            && is_same_cluster(&self.cluster_id, &other.cluster_id)
    }
}

/// A cluster has two IDs while it changes its secret.
pub(crate) fn is_same_cluster(a: &str, b: &str) -> bool {
    a.split('+').any(|id| b.split('+').any(|other| other == id))
}

#[derive(Default)]
struct State {
    connection: Option<Arc<Connection>>,
    /// It outlasts the connection, which a broken stream takes with it.
    no_stream_before: Option<Instant>,
    identity: Option<Identity>,
    /// Why the last connection failed, until another one succeeds.
    failure: Option<String>,
    avoided_until: Option<Instant>,
    /// Whether it has answered a probe since it last failed.
    is_alive: bool,
    probe: Option<Probe>,
    fastest_probe: Option<Duration>,
}

impl Node {
    pub(crate) fn new(
        address: &str,
        options: &ClientOptions,
        tls: Option<&Connector>,
    ) -> Result<Self, ClientError> {
        let bad = |why: String| ClientError::Endpoint { endpoint: address.to_owned(), why };
        if address.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok()).is_none() {
            return Err(bad("the port must be from 1 to 65535".to_owned()));
        }
        let scheme = if tls.is_some() { "https" } else { "http" };
        let endpoint = Endpoint::from_shared(format!("{scheme}://{address}"))
            .map_err(|why| bad(why.to_string()))?
            .initial_stream_window_size(WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .http2_keep_alive_interval(KEEP_ALIVE)
            .keep_alive_timeout(KEEP_ALIVE);
        let dialer = || Dialer {
            address: address.to_owned(),
            tls: tls.cloned(),
            timeout: options.connect_timeout,
            traffic: Arc::default(),
            cutoff: Arc::default(),
        };
        // The traffic of watches says nothing about the connection for calls.
        let watches = Arc::new(WatchChannels::new(endpoint.clone(), dialer()));
        Ok(Self {
            endpoint,
            dialer: dialer(),
            watches,
            avoid: options.avoid,
            state: Mutex::default(),
        })
    }

    pub(crate) fn address(&self) -> &str {
        &self.dialer.address
    }

    pub(crate) fn traffic(&self) -> &Traffic {
        &self.dialer.traffic
    }

    /// The open connection, or a new one.
    pub(crate) async fn connection(&self) -> Result<Arc<Connection>, ClientError> {
        if let Some(connection) = self.state().connection.clone() {
            return Ok(connection);
        }
        let dialer = Dialer { cutoff: Arc::default(), ..self.dialer.clone() };
        let cutoff = Arc::clone(&dialer.cutoff);
        let connected = self.endpoint.connect_with_connector(dialer).await;
        let channel = connected.map_err(|why| self.unreachable(causes(&why)))?;
        let (watches, mut state) = (Arc::clone(&self.watches), self.state());
        let connection =
            Arc::new(Connection::new(channel, cutoff, watches, state.no_stream_before));
        state.connection = Some(Arc::clone(&connection));
        Ok(connection)
    }

    /// Drops the connection and avoids the address for a while.
    pub(crate) fn fail(&self, why: impl ToString) {
        self.avoid();
        let mut state = self.state();
        if let Some(connection) = state.connection.take() {
            state.no_stream_before = connection.no_stream_before();
        }
        (state.identity, state.is_alive) = (None, false);
        state.failure = Some(why.to_string());
    }

    pub(crate) fn avoid(&self) {
        self.state().avoided_until = Some(Instant::now() + self.avoid);
    }

    /// As [`Self::fail`], and returns the error of a request that was therefore not sent.
    pub(crate) fn unreachable(&self, why: impl ToString) -> ClientError {
        let why = why.to_string();
        self.fail(&why);
        self.not_reached(&why)
    }

    pub(crate) fn not_reached(&self, why: &str) -> ClientError {
        ClientError::NotReached { why: format!("{}: {why}", self.address()) }
    }

    pub(crate) fn is_avoided(&self, now: Instant) -> bool {
        self.state().avoided_until.is_some_and(|until| now < until)
    }

    /// The running probe, or a new one with the sender on which the caller must report it.
    pub(crate) fn join_probe(&self) -> (Probe, Option<watch::Sender<bool>>) {
        let mut state = self.state();
        if let Some(probe) = state.probe.clone().filter(Probe::is_running) {
            return (probe, None);
        }
        let (sender, answered) = watch::channel(false);
        (state.probe.insert(Probe { started: Instant::now(), answered }).clone(), Some(sender))
    }

    pub(crate) fn was_probed_within(&self, time: Duration) -> bool {
        self.state().probe.as_ref().is_some_and(|it| it.started.elapsed() < time)
    }

    pub(crate) fn answered(&self, took: Option<Duration>) {
        let mut state = self.state();
        state.is_alive = true;
        state.fastest_probe = state.fastest_probe.into_iter().chain(took).min();
    }

    pub(crate) fn is_alive(&self) -> bool {
        self.state().is_alive
    }

    /// How long a node may send nothing, while it has a probe, before it counts as silent.
    pub(crate) fn patience(&self, at_least: Duration) -> Duration {
        at_least.max(SILENCE + 2 * self.state().fastest_probe.unwrap_or_default())
    }

    pub(crate) fn failure(&self) -> Option<String> {
        self.state().failure.clone()
    }

    /// Applies `read` to the identity, if the current connection has reported one.
    pub(crate) fn with_identity<T>(&self, read: impl FnOnce(&Identity) -> T) -> Option<T> {
        self.state().identity.as_ref().map(read)
    }

    pub(crate) fn identified(&self, identity: Identity) {
        let mut state = self.state();
        (state.identity, state.failure) = (Some(identity), None);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
