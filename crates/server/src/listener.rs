//! A bound socket that lets in so many and no more, and waits for those inside when it closes.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, select};
use meridian_base::poll_set::when_woken;
use meridian_front::memory::ClientMemory;
use meridian_telemetry::DoorMetrics;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::handshake::Handshake;

/// A client's connection.
pub(crate) type Stream = meridian_tls::Stream<TcpStream>;

/// Frees the slot of a client whose host has vanished. With Linux's default of nine probes, that
/// takes two and a half minutes.
const KEEPALIVE: TcpKeepalive =
    TcpKeepalive::new().with_time(Duration::from_secs(60)).with_interval(Duration::from_secs(10));

/// Pause after a failed accept (the process is out of file descriptors, mostly), so that the door
/// does not spin until one is free.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The connections over the limit that are served at once, and the time that each gets.
const OVERFLOW_CONNECTIONS: usize = 64;
const OVERFLOW_TIMEOUT: Duration = Duration::from_secs(5);

/// Serves a connection that is over the limit.
pub(crate) type Overflow = Arc<dyn Fn(Stream) -> BoxFuture<'static, ()> + Send + Sync>;

/// One door's connections.
#[derive(Clone)]
pub(crate) struct Hall {
    places: Arc<Semaphore>,
    pub(crate) metrics: DoorMetrics,
    pub(crate) memory: Arc<ClientMemory>,
    /// Cancelled when the node stops: finish what runs and leave.
    pub(crate) stopping: CancellationToken,
    /// Cancelled when the time to finish is over.
    pub(crate) evicted: CancellationToken,
    tasks: TaskTracker,
    handshake: Handshake,
    overflow: Option<(Arc<Semaphore>, Overflow)>,
}

/// A connection's place; given back when dropped.
pub(crate) struct Place {
    _permit: OwnedSemaphorePermit,
    metrics: DoorMetrics,
}

impl Drop for Place {
    fn drop(&mut self) {
        self.metrics.connections.dec();
    }
}

impl Hall {
    pub(crate) fn new(
        connections: usize,
        metrics: DoorMetrics,
        stopping: CancellationToken,
        handshake: Handshake,
        memory: Arc<ClientMemory>,
    ) -> Self {
        Self {
            places: Arc::new(Semaphore::new(connections.min(Semaphore::MAX_PERMITS))),
            metrics,
            stopping,
            evicted: CancellationToken::new(),
            tasks: TaskTracker::new(),
            handshake,
            memory,
            overflow: None,
        }
    }

    /// The same listener, but a few connections over the limit are briefly served by `handler`.
    pub(crate) fn with_overflow(&self, handler: Overflow) -> Self {
        let overflow = Some((Arc::new(Semaphore::new(OVERFLOW_CONNECTIONS)), handler));
        Self { overflow, ..self.clone() }
    }

    fn place(&self) -> Option<Place> {
        let permit = self.places.clone().try_acquire_owned().ok()?;
        self.metrics.accepted.inc();
        self.metrics.connections.inc();
        Some(Place { _permit: permit, metrics: self.metrics.clone() })
    }

    /// Lets connections in until the node stops. `welcome` serves one that has a place, `refuse`
    /// is what one without a place is told.
    pub(crate) fn open<F>(
        &self,
        listener: TcpListener,
        welcome: impl Fn(Stream, SocketAddr) -> F + Send + Sync + 'static,
        refuse: &'static [u8],
    ) where
        F: Future<Output = ()> + Send + 'static,
    {
        let (hall, welcome) = (self.clone(), Arc::new(welcome));
        self.tasks.spawn(async move {
            loop {
                let accepted = tokio::select! {
                    accepted = listener.accept() => accepted,
                    () = hall.stopping.cancelled() => return,
                };
                match accepted {
                    Ok((stream, peer)) => hall.admit(stream, peer, &welcome, refuse),
                    Err(error) => hall.accept_failed(&error).await,
                }
            }
        });
    }

    fn admit<F>(
        &self,
        stream: TcpStream,
        peer: SocketAddr,
        welcome: &Arc<impl Fn(Stream, SocketAddr) -> F + Send + Sync + 'static>,
        refuse: &'static [u8],
    ) where
        F: Future<Output = ()> + Send + 'static,
    {
        let Some(place) = self.place() else {
            self.metrics.refused.inc();
            if let Some((slots, handler)) = self.overflow.clone()
                && let Ok(slot) = slots.try_acquire_owned()
            {
                let hall = self.clone();
                self.tasks.spawn(tokio::time::timeout(OVERFLOW_TIMEOUT, async move {
                    let _slot = slot;
                    let handshake = hall.handshake.perform(stream, peer);
                    if let Some(Some(stream)) = hall.stopping.run_until_cancelled(handshake).await {
                        handler(stream).await;
                    }
                }));
                return;
            }
            // A TLS client could not read the refusal. The socket's buffer is empty, so it fits.
            if !self.handshake.requires_tls()
                && let Err(error) = stream.try_write(refuse)
            {
                tracing::debug!(
                    %peer,
                    "cannot send the connection limit error to the client: {error}"
                );
            }
            return;
        };
        // Answers are flushed whole, so waiting to fill a packet would only delay them.
        if let Err(error) = stream
            .set_nodelay(true)
            .and_then(|()| SockRef::from(&stream).set_tcp_keepalive(&KEEPALIVE))
        {
            tracing::debug!(%peer, "the client disconnected during connection setup: {error}");
            return;
        }
        let (hall, welcome) = (self.clone(), Arc::clone(welcome));
        self.tasks.spawn(async move {
            let _place = place;
            // Boxed, so that an established connection does not keep the handshake's memory.
            let handshake = Box::pin(hall.handshake.perform(stream, peer));
            let Some(Some(stream)) = hall.stopping.run_until_cancelled(handshake).await else {
                return;
            };
            select(pin!(welcome(stream, peer)), when_woken(hall.evicted.cancelled())).await;
        });
    }

    async fn accept_failed(&self, error: &io::Error) {
        tracing::warn!("cannot accept a connection: {error}");
        tokio::select! {
            () = tokio::time::sleep(ACCEPT_PAUSE) => {}
            () = self.stopping.cancelled() => {}
        }
    }

    /// Waits until everybody left, or sends them away after `patience`.
    pub(crate) async fn close(&self, patience: Duration) {
        self.stopping.cancel();
        self.tasks.close();
        if tokio::time::timeout(patience, self.tasks.wait()).await.is_err() {
            tracing::warn!(
                left = self.tasks.len(),
                "connections were still open at the shutdown deadline"
            );
            self.evicted.cancel();
            self.tasks.wait().await;
        }
    }
}
