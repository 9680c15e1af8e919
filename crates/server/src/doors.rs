//! Opening and closing all doors.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;

use meridian_front::memory::{ClientMemory, DEFAULT_BYTES, Pressure};
use meridian_resp::Server;
use meridian_service::Service;
use meridian_telemetry::{Door, Metrics, SystemSample, Task};
use meridian_tls::{Mode, NodeTls};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::descriptors::Descriptors;
use crate::front::Front;
use crate::handshake::Handshake;
use crate::listener::{Admitted, BACKLOG, Hall};
use crate::{DevCluster, DoorAddresses, DoorsOptions, HealthSource, PipelineOrder, grpc, rest};

/// A door that could not be opened. None is open then.
#[derive(Debug, thiserror::Error)]
pub enum DoorError {
    /// The address cannot be listened on.
    #[error("cannot bind the {door} listener to {address}")]
    Bind {
        /// Which door.
        door: &'static str,
        /// Its address.
        address: SocketAddr,
        /// What the system said.
        #[source]
        why: io::Error,
    },
    /// The address is reachable from elsewhere and there is no password.
    #[error(
        "the {door} listener on {address} would accept remote clients without authentication; \
         set a password, or enable `allow_public_without_password`"
    )]
    Public {
        /// Which door.
        door: &'static str,
        /// Its address.
        address: SocketAddr,
    },
    /// The keyspace of RESP's databases has a name that is not allowed.
    #[error("invalid keyspace name for Redis databases")]
    Keyspace(#[from] meridian_types::TableNameError),
    /// The contracts that gRPC's reflection shows cannot be read: a bug in the build.
    #[error("cannot start gRPC reflection")]
    Reflection(#[from] tonic_reflection::server::Error),
}

/// Further settings of the client listeners. Start from the default.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct ListenerSettings {
    /// How RESP pipelines are ordered.
    pub order: PipelineOrder,
    /// The value of Redis's `notify-keyspace-events` at the start.
    pub keyspace_events: String,
    /// The node's certificates.
    pub tls: Option<NodeTls>,
    /// The development cluster that runs this node, if any.
    pub dev: Option<Arc<dyn DevCluster>>,
    /// The memory for incomplete requests and unsent replies, and as much again for running reads.
    /// The default is 1 GiB.
    pub client_memory_bytes: Option<usize>,
}

/// The open doors of one node.
pub struct Doors {
    halls: Vec<Hall>,
    memory: Arc<ClientMemory>,
    addresses: DoorAddresses,
    grpc_health: Option<grpc::HealthReporter>,
    options: Arc<DoorsOptions>,
    stopping: CancellationToken,
    tasks: TaskTracker,
}

impl std::fmt::Debug for Doors {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Doors").field("addresses", &self.addresses).finish_non_exhaustive()
    }
}

/// Tokio's own backlog of 128 makes the kernel reset connections when many clients arrive at once.
fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

fn bind(
    options: &DoorsOptions,
    door: Door,
    address: Option<SocketAddr>,
) -> Result<Option<(TcpListener, SocketAddr)>, DoorError> {
    let Some(address) = address else { return Ok(None) };
    let door = door.name();
    let open_to_all = options.password.is_none() && !options.allow_public_without_password;
    if open_to_all && !address.ip().is_loopback() {
        return Err(DoorError::Public { door, address });
    }
    let why = |why| DoorError::Bind { door, address, why };
    let listener = listen(address).map_err(why)?;
    let bound = listener.local_addr().map_err(why)?;
    Ok(Some((listener, bound)))
}

fn open_resp(server: &Server, hall: &Hall, listener: TcpListener, in_cluster: bool) {
    let port =
        server.port(in_cluster, hall.stopping.clone(), hall.metrics.clone(), hall.memory.clone());
    let register = move |socket: &TcpStream, peer, closing: &CancellationToken| {
        // A listener on `[::]` reports IPv4 addresses as `::ffff:10.0.0.7`.
        let plain = |it: SocketAddr| SocketAddr::new(it.ip().to_canonical(), it.port());
        let client =
            port.register(plain(peer), socket.local_addr().ok().map(plain), closing.clone());
        move |stream, admitted: Admitted| client.serve(stream, admitted.slot)
    };
    server.add_listener(hall.open_registering(listener, register, meridian_resp::TOO_MANY_CLIENTS));
}

/// Starts to limit the listeners to the file descriptors that the node can spare.
async fn limit_descriptors(front: &Front, metrics: &Arc<Metrics>) -> Arc<Descriptors> {
    let (descriptors, mut sample) = (Descriptors::new(), SystemSample::default());
    let (options, metrics) = (Arc::clone(&front.options), Arc::clone(metrics));
    let report = move |limit: usize| {
        let doors = [
            (Door::Resp, options.resp),
            (Door::RespCluster, options.resp_cluster),
            (Door::Rest, options.rest),
            (Door::Grpc, options.grpc),
        ];
        for (door, _) in doors.into_iter().filter(|(_, address)| address.is_some()) {
            metrics.set_connection_limit(door, limit.min(options.limits.connections));
        }
    };
    let connections = descriptors.measure(&mut sample).await.unwrap_or(usize::MAX);
    if connections < front.limits().connections {
        tracing::warn!(
            connections,
            "the limit on open files allows fewer client connections than `limits.connections`; \
             raise it (`ulimit -n`, LimitNOFILE)"
        );
    }
    report(connections);
    let follow = Arc::clone(&descriptors).follow(sample, report);
    let follow = front.stopping().clone().run_until_cancelled_owned(follow);
    tokio::spawn(front.panics.watch(Task::critical("file descriptor limit"), follow));
    descriptors
}

impl Doors {
    /// Binds all addresses, then lets clients in.
    ///
    /// # Errors
    /// See [`DoorError`].
    // In a box, so that the doors are compiled here, and not by whoever waits for them to open.
    pub fn open(
        service: Arc<dyn Service>,
        metrics: Arc<Metrics>,
        health: Arc<dyn HealthSource>,
        options: DoorsOptions,
    ) -> Pin<Box<dyn Future<Output = Result<Self, DoorError>> + Send>> {
        Self::open_with_order(service, metrics, health, options, PipelineOrder::default())
    }

    /// As [`Self::open`], with a choice of how RESP pipelines are ordered.
    ///
    /// # Errors
    /// See [`DoorError`].
    pub fn open_with_order(
        service: Arc<dyn Service>,
        metrics: Arc<Metrics>,
        health: Arc<dyn HealthSource>,
        options: DoorsOptions,
        order: PipelineOrder,
    ) -> Pin<Box<dyn Future<Output = Result<Self, DoorError>> + Send>> {
        let settings = ListenerSettings { order, ..ListenerSettings::default() };
        Self::open_with(service, metrics, health, options, settings)
    }

    /// As [`Self::open`], with further settings.
    ///
    /// # Errors
    /// See [`DoorError`].
    pub fn open_with(
        service: Arc<dyn Service>,
        metrics: Arc<Metrics>,
        health: Arc<dyn HealthSource>,
        options: DoorsOptions,
        settings: ListenerSettings,
    ) -> Pin<Box<dyn Future<Output = Result<Self, DoorError>> + Send>> {
        Box::pin(Self::open_all(service, metrics, health, options, settings))
    }

    async fn open_all(
        service: Arc<dyn Service>,
        metrics: Arc<Metrics>,
        health: Arc<dyn HealthSource>,
        options: DoorsOptions,
        settings: ListenerSettings,
    ) -> Result<Self, DoorError> {
        meridian_types::key::check_keyspace_name(&options.resp_keyspace)?;
        let options = Arc::new(options);
        let memory = settings.client_memory_bytes.unwrap_or(DEFAULT_BYTES);
        let mut front =
            Front::new(service, metrics.requests().clone(), options.clone()).with_memory(memory);
        front.panics = metrics.panics().clone();
        let redis = Server::new(front.clone(), metrics.scripts(), settings.order);
        redis.configure_notifications(&settings.keyspace_events);
        let resp = bind(&options, Door::Resp, options.resp)?;
        let shard = bind(&options, Door::RespCluster, options.resp_cluster)?;
        let rest = bind(&options, Door::Rest, options.rest)?;
        let grpc = bind(&options, Door::Grpc, options.grpc)?;
        let stopping = front.stopping().clone();
        let tls = settings.tls.filter(|tls| tls.options().clients != Mode::Off);
        let memory = Arc::clone(front.memory());
        let evict = stopping.clone().run_until_cancelled_owned(memory.clone().close_stalled());
        tokio::spawn(front.panics.watch(Task::critical("slow client eviction"), evict));
        let descriptors = limit_descriptors(&front, &metrics).await;
        let hall = |door| {
            let handshake =
                Handshake { tls: tls.clone(), door, limit: options.limits.head_timeout };
            Hall::new(&front, Arc::clone(&descriptors), metrics.door(door), handshake)
        };
        let mut doors = Self {
            halls: Vec::new(),
            memory: memory.clone(),
            addresses: DoorAddresses::default(),
            grpc_health: None,
            options: options.clone(),
            stopping: stopping.clone(),
            tasks: front.tasks().clone(),
        };
        if let Some((listener, bound)) = grpc {
            let hall = hall(Door::Grpc);
            doors.grpc_health = Some(grpc::open(&hall, listener, front.clone()).await?);
            doors.addresses.grpc = Some(bound);
            doors.halls.push(hall);
        }
        if let Some((listener, bound)) = rest {
            let hall = hall(Door::Rest);
            rest::open(&hall, listener, front.clone(), metrics.clone(), health, settings.dev);
            doors.addresses.rest = Some(bound);
            doors.halls.push(hall);
        }
        if let Some((listener, bound)) = resp {
            let hall = hall(Door::Resp);
            open_resp(&redis, &hall, listener, false);
            doors.addresses.resp = Some(bound);
            doors.halls.push(hall);
        }
        if let Some((listener, bound)) = shard {
            let hall = hall(Door::RespCluster);
            open_resp(&redis, &hall, listener, true);
            let announced = options.resp_cluster_announced.clone();
            front.announce(announced.unwrap_or_else(|| bound.to_string()));
            doors.addresses.resp_cluster = Some(bound);
            doors.halls.push(hall);
        }
        Ok(doors)
    }

    /// Where the doors listen.
    #[must_use]
    pub fn addresses(&self) -> DoorAddresses {
        self.addresses
    }

    /// Holds uploads back while the process is short of memory. Call it at short intervals.
    #[doc(hidden)]
    pub fn report_memory(&self, pressure: Pressure) {
        self.memory.report(pressure);
    }

    /// Lets nobody in any more, waits for the requests that run (at most
    /// [`crate::DoorLimits::drain`]), answers them, and closes every connection.
    pub async fn close(self) {
        if let Some(health) = &self.grpc_health {
            health.not_serving().await;
        }
        self.stopping.cancel();
        let drain = self.options.limits.drain;
        futures::future::join_all(self.halls.iter().map(|hall| hall.close(drain))).await;
        self.tasks.close();
        if tokio::time::timeout(drain, self.tasks.wait()).await.is_err() {
            tracing::warn!(
                left = self.tasks.len(),
                "requests were still running at the shutdown deadline"
            );
        }
    }
}
