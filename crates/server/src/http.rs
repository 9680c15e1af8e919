//! Serves HTTP/1.1 and HTTP/2 on an accepted connection, for REST and gRPC.
//!
//! hyper limits only the time for the head of an HTTP/1 request. Everything else that a silent
//! client can stall (the protocol preface, an idle HTTP/2 connection, a graceful shutdown) is
//! limited here.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::Router;
use axum::extract::{ConnectInfo, Request};
use axum::http::Extensions;
use hyper::body::Incoming;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use hyper_util::service::TowerToHyperService;
use meridian_front::access::Principal;
use meridian_front::memory::{Account, Held};
use meridian_service::RequestError;
use meridian_telemetry::Panics;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, sleep};

use crate::DoorLimits;
use crate::counted_body::{Download, Upload};
use crate::listener::{Admitted, CONNECTION, Hall, Stream};

/// Bytes of all headers of a request. The longest is a causal context of 64 KiB, base64url-encoded.
const MAX_HEAD_BYTES: usize = 128 << 10;

/// The largest HTTP/2 frame from a client. Each costs both sides a system call.
const MAX_FRAME_BYTES: u32 = 128 << 10;

/// A client may cancel all its streams this often before the node has looked at them. More is a flood
/// of resets, and closes the connection.
const RESETS_PER_STREAM: usize = 2;

/// How long a closing connection may do nothing before it is dropped.
const CLOSE_WHEN_QUIET_FOR: Duration = Duration::from_secs(1);

/// What a connection is told for which there is no place.
pub(crate) const DOOR_FULL: &[u8] = b"HTTP/1.1 503 Service Unavailable\r\n\
    content-type: application/problem+json\r\ncontent-length: 148\r\nconnection: close\r\n\r\n\
    {\"type\":\"urn:meridian:error:MER-0005\",\"title\":\"door_full\",\"status\":503,\
    \"detail\":\"this node has reached its connection limit\",\"effect\":\"not_applied\"}";

/// Records that a request has passed the login check, or needs none on this node. A connection
/// without such a request is closed after [`DoorLimits::head_timeout`].
pub(crate) fn mark_authenticated(request: &Request) {
    if let Some(activity) = request.extensions().get::<Arc<Activity>>() {
        activity.authenticated.store(true, Relaxed);
    }
}

/// Counts a request's connection against its user, and closes it if that user has too many.
pub(crate) fn assign_connection(
    request: &Extensions,
    user: &Principal,
) -> Result<(), RequestError> {
    let admitted = request.get::<Arc<Activity>>().and_then(|it| it.admitted.as_ref());
    admitted.map_or(Ok(()), |it| it.slot.assign(user).inspect_err(|_| it.closing.cancel()))
}

/// Serves one connection until the client leaves, fails to authenticate, or the node stops.
/// Requests carry the client's address as [`ConnectInfo`].
pub(crate) async fn serve(
    stream: Stream,
    admitted: Option<Admitted>,
    router: Router,
    hall: Hall,
    limits: DoorLimits,
) {
    let Ok(peer) = stream.socket().peer_addr() else { return };
    let closing = admitted.as_ref().map_or(&hall.stopping, |it| &it.closing).clone();
    let account = hall.memory.open(&hall.metrics);
    let activity = Arc::new(Activity::new(admitted, Arc::clone(&account)));
    let (router, of_requests) = (TowerToHyperService::new(router), Arc::clone(&activity));
    let io = TokioIo::new(Watched {
        stream,
        activity: Arc::clone(&activity),
        account: Arc::clone(&account),
        unread: (account.hold(0), 0),
    });
    let service = service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().insert(ConnectInfo::<SocketAddr>(peer));
        request.extensions_mut().insert(Arc::clone(&of_requests));
        let (request, account) = (Upload::wrap(request, &account), Arc::clone(&account));
        let (running, response) = (Running::new(&of_requests), router.call(request));
        async move {
            let _running = running;
            response.await.map(|response| response.map(|body| Download(body, account)))
        }
    });
    let builder = builder(Executor(hall.panics.clone()), &limits, hall.memory.window_bytes());
    let mut connection = pin!(builder.serve_connection(io, service));
    tokio::select! {
        ended = activity.gather_replies(connection.as_mut()) => {
            if let Err(error) = ended {
                // Mostly clients that leave without a goodbye.
                hall.metrics.malformed.inc();
                tracing::debug!(%peer, "HTTP connection failed: {error}");
            }
            return;
        }
        () = closing.cancelled() => {}
        () = activity.unauthenticated_for(limits.head_timeout) => {}
    }
    connection.as_mut().graceful_shutdown();
    tokio::select! {
        _ = connection => {}
        () = activity.quiet(limits.head_timeout) => {}
    }
}

/// Runs the streams of an HTTP/2 connection, and records their panics.
#[derive(Clone)]
struct Executor(Panics);

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for Executor {
    fn execute(&self, stream: F) {
        tokio::spawn(self.0.watch(CONNECTION, stream));
    }
}

fn builder(executor: Executor, limits: &DoorLimits, window: u32) -> auto::Builder<Executor> {
    let mut builder = auto::Builder::new(executor);
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(limits.head_timeout)
        .max_buf_size(MAX_HEAD_BYTES);
    builder
        .http2()
        .timer(TokioTimer::new())
        .initial_stream_window_size(window)
        .initial_connection_window_size(window)
        .max_frame_size(MAX_FRAME_BYTES.min(window / 4))
        .max_header_list_size(u32::try_from(MAX_HEAD_BYTES).unwrap_or(u32::MAX))
        .max_pending_accept_reset_streams(RESETS_PER_STREAM * limits.streams as usize)
        .max_concurrent_streams(limits.streams);
    builder
}

/// What happens on one connection.
pub(crate) struct Activity {
    /// `None` if the connection is over the limit.
    admitted: Option<Admitted>,
    account: Arc<Account>,
    authenticated: AtomicBool,
    /// Requests that have no response yet, and streamed calls whose reply has not left.
    running: AtomicUsize,
    /// Whether a response was produced, written or waiting for the socket since the last look.
    busy: AtomicBool,
    /// Whether a response was produced since the connection last ran.
    replied: AtomicBool,
    /// Whether the last write found the socket's buffer full.
    blocked: AtomicBool,
}

impl Activity {
    fn new(admitted: Option<Admitted>, account: Arc<Account>) -> Self {
        let (authenticated, running, busy, replied, blocked) = Default::default();
        Self { admitted, account, authenticated, running, busy, replied, blocked }
    }

    /// An empty buffer that counts as this connection's.
    pub(crate) fn hold(&self) -> Held {
        self.account.hold(0)
    }

    /// Counts a streamed call, unless the connection has `limit` requests already.
    pub(crate) fn try_run(self: &Arc<Self>, limit: usize) -> Option<Running> {
        (self.running.load(Relaxed) < limit).then(|| Running::new(self))
    }

    /// Runs the connection, but after the other tasks that are ready if they may have further responses.
    /// The runtime polls a woken task next, so each response would otherwise get its own system call.
    fn gather_replies<F: Future>(
        &self,
        mut connection: Pin<&mut F>,
    ) -> impl Future<Output = F::Output> {
        let mut has_yielded = false;
        poll_fn(move |cx| {
            has_yielded =
                self.replied.swap(false, Relaxed) && !has_yielded && self.running.load(Relaxed) > 0;
            if has_yielded {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            connection.as_mut().poll(cx)
        })
    }

    async fn unauthenticated_for(&self, limit: Duration) {
        sleep(limit).await;
        if self.authenticated.load(Relaxed) {
            std::future::pending::<()>().await;
        }
    }

    /// Ends when dropping the connection loses no response. Without authentication, activity
    /// prolongs the connection by at most `limit`.
    async fn quiet(&self, limit: Duration) {
        let deadline = Instant::now() + limit;
        loop {
            self.busy.store(false, Relaxed);
            sleep(CLOSE_WHEN_QUIET_FOR).await;
            let is_active = self.running.load(Relaxed) > 0
                || self.busy.load(Relaxed)
                || self.blocked.load(Relaxed);
            if !is_active || (!self.authenticated.load(Relaxed) && Instant::now() >= deadline) {
                return;
            }
        }
    }
}

/// Counts a request until it is dropped.
pub(crate) struct Running(Arc<Activity>);

impl Running {
    fn new(activity: &Arc<Activity>) -> Self {
        activity.running.fetch_add(1, Relaxed);
        Self(Arc::clone(activity))
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.0.busy.store(true, Relaxed);
        self.0.replied.store(true, Relaxed);
        self.0.running.fetch_sub(1, Relaxed);
    }
}

/// A stream that records its writes.
struct Watched {
    /// What HTTP/2 has buffered for paused uploads, and its size.
    unread: (Held, usize),
    account: Arc<Account>,
    stream: Stream,
    activity: Arc<Activity>,
}

impl Watched {
    fn wrote(&self, cx: &Context<'_>, result: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        self.activity.busy.store(true, Relaxed);
        self.activity.blocked.store(result.is_pending(), Relaxed);
        self.account.track(cx, result)
    }
}

impl AsyncRead for Watched {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.remaining();
        let read = Pin::new(&mut self.stream).poll_read(cx, buf);
        let (bytes, Self { account, unread: (held, unread), .. }) =
            (before - buf.remaining(), &mut *self);
        *unread = if account.is_paused() { *unread + bytes } else { 0 };
        held.resize(*unread);
        account.track(cx, read.map_ok(|()| bytes)).map_ok(drop)
    }
}

impl AsyncWrite for Watched {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.stream).poll_write(cx, buf);
        self.wrote(cx, result)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.stream).poll_write_vectored(cx, bufs);
        self.wrote(cx, result)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = Pin::new(&mut self.stream).poll_flush(cx);
        if self.stream.is_tls() {
            // rustls accepts a write before the socket does.
            self.activity.blocked.store(result.is_pending(), Relaxed);
        }
        result
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_refusal_is_as_long_as_it_says() {
        let text = std::str::from_utf8(super::DOOR_FULL).unwrap();
        let (_, body) = text.split_once("\r\n\r\n").unwrap();
        assert!(text.contains(&format!("content-length: {}\r\n", body.len())), "{}", body.len());
        assert!(serde_json::from_str::<serde_json::Value>(body).is_ok());
    }
}
