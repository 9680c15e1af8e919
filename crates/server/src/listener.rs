//! A bound socket that lets in so many and no more, and waits for those inside when it closes.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::{BoxFuture, select};
use meridian_base::poll_set::when_woken;
use meridian_front::memory::ClientMemory;
use meridian_front::{ConnectionSlot, Front};
use meridian_resp::Backlog;
use meridian_service::pool::Pool;
use meridian_telemetry::{DoorMetrics, Panics, Task};
use parking_lot::Mutex;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::descriptors::Descriptors;
use crate::handshake::Handshake;

/// A client's connection.
pub(crate) type Stream = meridian_tls::Stream<TcpStream>;

/// A panic closes one connection.
pub(crate) const CONNECTION: Task = Task::isolated("client connection");

/// Frees the slot of a client whose host has vanished. With Linux's default of nine probes, that
/// takes two and a half minutes.
const KEEPALIVE: TcpKeepalive =
    TcpKeepalive::new().with_time(Duration::from_secs(60)).with_interval(Duration::from_secs(10));

/// The most connections that wait to be accepted.
pub(crate) const BACKLOG: u32 = 4_096;

/// Pause after a failed accept (the process is out of file descriptors, mostly), so that the door
/// does not spin until one is free.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The connections over the limit that are served at once, and the time that each gets.
const OVERFLOW_CONNECTIONS: usize = 64;
const OVERFLOW_TIMEOUT: Duration = Duration::from_secs(5);

/// Serves a connection that is over the limit.
pub(crate) type Overflow = Arc<dyn Fn(Stream) -> BoxFuture<'static, ()> + Send + Sync>;

/// A bound socket, from which any thread may accept.
struct Acceptor<A> {
    /// Locked until an accepted connection is registered, so that none is seen in between.
    listener: Mutex<TcpListener>,
    admit: A,
    runtime: Handle,
}

impl<A: Fn(TcpStream, SocketAddr)> Acceptor<A> {
    async fn accept(&self) -> io::Result<()> {
        poll_fn(|cx| {
            let listener = self.listener.lock();
            listener.poll_accept(cx).map_ok(|(stream, peer)| (self.admit)(stream, peer))
        })
        .await
    }
}

impl<A: Fn(TcpStream, SocketAddr) + Send + Sync> Backlog for Acceptor<A> {
    fn accept_pending(&self) {
        let (listener, _runtime) = (self.listener.lock(), self.runtime.enter());
        for _ in 0..=BACKLOG {
            // Tokio would not ask the kernel before it has seen the socket's event.
            let Ok((socket, peer)) = SockRef::from(&*listener).accept() else { return };
            let stream =
                socket.set_nonblocking(true).and_then(|()| TcpStream::from_std(socket.into()));
            if let (Ok(stream), Some(peer)) = (stream, peer.as_socket()) {
                (self.admit)(stream, peer);
            }
        }
    }
}

/// One door's connections.
#[derive(Clone)]
pub(crate) struct Hall {
    front: Front,
    slots: Pool,
    descriptors: Arc<Descriptors>,
    pub(crate) metrics: DoorMetrics,
    pub(crate) memory: Arc<ClientMemory>,
    /// Cancelled when the node stops: finish what runs and leave.
    pub(crate) stopping: CancellationToken,
    /// Cancelled when the time to finish is over.
    pub(crate) evicted: CancellationToken,
    pub(crate) panics: Panics,
    tasks: TaskTracker,
    handshake: Handshake,
    overflow: Option<(Arc<Semaphore>, Overflow)>,
}

/// A connection that is within the limits, or may be once it has logged in.
#[derive(Clone)]
pub(crate) struct Admitted {
    pub(crate) slot: Arc<ConnectionSlot>,
    /// Cancelled to close the connection after its running requests.
    pub(crate) closing: CancellationToken,
}

impl Hall {
    pub(crate) fn new(
        front: &Front,
        descriptors: Arc<Descriptors>,
        metrics: DoorMetrics,
        handshake: Handshake,
    ) -> Self {
        Self {
            front: front.clone(),
            slots: Pool::new("connections", front.options.limits.connections),
            descriptors,
            metrics,
            stopping: front.stopping().child_token(),
            evicted: CancellationToken::new(),
            tasks: TaskTracker::new(),
            handshake,
            memory: Arc::clone(front.memory()),
            panics: front.panics.clone(),
            overflow: None,
        }
    }

    /// The same listener, but a few connections over the limit are briefly served by `handler`.
    pub(crate) fn with_overflow(&self, handler: Overflow) -> Self {
        let overflow = Some((Arc::new(Semaphore::new(OVERFLOW_CONNECTIONS)), handler));
        Self { overflow, ..self.clone() }
    }

    fn spawn(&self, task: Task, future: impl Future<Output: Send + 'static> + Send + 'static) {
        self.tasks.spawn(self.panics.watch(task, future));
    }

    /// Lets connections in until the node stops. `welcome` serves one that has a place, `refuse`
    /// is what one without a place is told.
    pub(crate) fn open<F>(
        &self,
        listener: TcpListener,
        welcome: impl Fn(Stream, Admitted) -> F + Send + Sync + 'static,
        refuse: &'static [u8],
    ) where
        F: Future<Output = ()> + Send + 'static,
    {
        let welcome = Arc::new(welcome);
        let register = move |_: &TcpStream, _: SocketAddr, _: &CancellationToken| {
            let welcome = Arc::clone(&welcome);
            move |stream, admitted| welcome(stream, admitted)
        };
        self.open_registering(listener, register, refuse);
    }

    /// As [`Self::open`]. `register` gets each connection before its handshake, with a token that
    /// cancels the handshake, and returns the function that serves it.
    pub(crate) fn open_registering<W, F>(
        &self,
        listener: TcpListener,
        register: impl Fn(&TcpStream, SocketAddr, &CancellationToken) -> W + Send + Sync + 'static,
        refuse: &'static [u8],
    ) -> Weak<dyn Backlog>
    where
        W: FnOnce(Stream, Admitted) -> F + Send + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        let hall = self.clone();
        let admit = move |stream, peer| hall.admit(stream, peer, &register, refuse);
        let acceptor = Arc::new(Acceptor {
            listener: Mutex::new(listener),
            admit,
            runtime: Handle::current(),
        });
        let (hall, backlog) = (self.clone(), Arc::downgrade(&acceptor));
        self.spawn(Task::critical("client listener"), async move {
            while let Some(accepted) = hall.stopping.run_until_cancelled(acceptor.accept()).await {
                if let Err(error) = accepted {
                    hall.accept_failed(&error).await;
                }
            }
        });
        backlog
    }

    fn admit<W, F>(
        &self,
        stream: TcpStream,
        peer: SocketAddr,
        register: &impl Fn(&TcpStream, SocketAddr, &CancellationToken) -> W,
        refuse: &'static [u8],
    ) where
        W: FnOnce(Stream, Admitted) -> F + Send + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        let (door, pools) = (self.handshake.door, [&self.slots, &self.descriptors.pool]);
        let Some(slot) = ConnectionSlot::claim(&self.front, door, peer.ip(), &pools, &self.metrics)
        else {
            if let Some((slots, handler)) = self.overflow.clone()
                && let Ok(slot) = slots.try_acquire_owned()
            {
                let hall = self.clone();
                let serve = async move {
                    let _slot = slot;
                    let handshake = hall.handshake.perform(stream, peer);
                    if let Some(Some(stream)) = hall.stopping.run_until_cancelled(handshake).await {
                        handler(stream).await;
                    }
                };
                self.spawn(CONNECTION, tokio::time::timeout(OVERFLOW_TIMEOUT, serve));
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
        let (hall, closing) = (self.clone(), self.stopping.child_token());
        let welcome = register(&stream, peer, &closing);
        let tracked = self.descriptors.track(closing.clone());
        let admitted = Admitted { slot: Arc::new(slot), closing: closing.clone() };
        self.spawn(CONNECTION, async move {
            let _tracked = tracked;
            // Boxed, so that an established connection does not keep the handshake's memory.
            let handshake = Box::pin(hall.handshake.perform(stream, peer));
            let Some(Some(stream)) = closing.run_until_cancelled_owned(handshake).await else {
                return;
            };
            select(pin!(welcome(stream, admitted)), when_woken(hall.evicted.cancelled())).await;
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
