//! Opens the connections of a gRPC channel, and notes their traffic.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use meridian_tls::{Connector, Stream};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};
use tonic::codegen::http::Uri;
use tonic::codegen::{BoxFuture, Service, StdError};

/// Answers to probes take long to add up to this, and a large value does not.
const BULK_BYTES: usize = 16 << 10;

#[derive(Clone)]
pub(crate) struct Dialer {
    pub(crate) address: String,
    pub(crate) tls: Option<Connector>,
    /// For the connection and its TLS handshake together.
    pub(crate) timeout: Duration,
    pub(crate) traffic: Arc<Traffic>,
    pub(crate) cutoff: Arc<Cutoff>,
}

impl Dialer {
    async fn dial(self, uri: Uri) -> Result<TokioIo<Stream<Socket>>, StdError> {
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        // It divides this time among the addresses of a name.
        tcp.set_connect_timeout(Some(self.timeout));
        let tcp = tcp.call(uri).await?.into_inner();
        let socket = Socket { tcp, traffic: self.traffic, cutoff: self.cutoff, was_full: false };
        Ok(TokioIo::new(match self.tls {
            Some(tls) => tls.connect(&self.address, socket).await?,
            None => Stream::plain(socket),
        }))
    }
}

impl Service<Uri> for Dialer {
    type Response = TokioIo<Stream<Socket>>;
    type Error = StdError;
    type Future = BoxFuture<Self::Response, StdError>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), StdError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let dialing = timeout(self.timeout, self.clone().dial(uri));
        Box::pin(async move {
            dialing.await.unwrap_or_else(|_| Err(io::Error::from(io::ErrorKind::TimedOut).into()))
        })
    }
}

/// When the other side last sent bytes, or took some that were waiting for it.
#[derive(Default)]
pub(crate) struct Traffic(Mutex<Moved>);

#[derive(Default)]
struct Moved {
    last: Option<Instant>,
    last_bulk: Option<Instant>,
    since_bulk: usize,
}

impl Traffic {
    fn note(&self, bytes: usize) {
        let mut moved = self.moved();
        moved.last = Some(Instant::now());
        moved.since_bulk += bytes;
        if moved.since_bulk >= BULK_BYTES {
            (moved.last_bulk, moved.since_bulk) = (moved.last, 0);
        }
    }

    pub(crate) fn has_moved_within(&self, time: Duration) -> bool {
        self.moved().last.is_some_and(|at| at.elapsed() < time)
    }

    /// Whether more than probes may have moved.
    pub(crate) fn has_bulk_within(&self, time: Duration) -> bool {
        self.moved().last_bulk.is_some_and(|at| at.elapsed() < time)
    }

    fn moved(&self) -> MutexGuard<'_, Moved> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Closes the socket of one channel, for good.
#[derive(Default)]
pub(crate) struct Cutoff(Mutex<CutoffState>);

#[derive(Default)]
struct CutoffState {
    is_cut: bool,
    reader: Option<Waker>,
}

impl Cutoff {
    pub(crate) fn cut(&self) {
        let cut = CutoffState { is_cut: true, reader: None };
        let before = std::mem::replace(&mut *self.state(), cut);
        if let Some(reader) = before.reader {
            reader.wake();
        }
    }

    fn is_cut(&self, cx: &Context<'_>) -> bool {
        let mut state = self.state();
        if !state.reader.as_ref().is_some_and(|it| it.will_wake(cx.waker())) {
            state.reader = Some(cx.waker().clone());
        }
        state.is_cut
    }

    fn state(&self) -> MutexGuard<'_, CutoffState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(crate) struct Socket {
    tcp: TcpStream,
    traffic: Arc<Traffic>,
    cutoff: Arc<Cutoff>,
    /// Whether the last write had to wait. Any other write only fills this machine's buffer.
    was_full: bool,
}

impl Socket {
    fn wrote(&mut self, result: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        if let (true, Poll::Ready(Ok(bytes))) = (self.was_full, &result) {
            self.traffic.note(*bytes);
        }
        self.was_full = result.is_pending();
        result
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.cutoff.is_cut(cx) {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        let before = buf.remaining();
        let result = Pin::new(&mut self.tcp).poll_read(cx, buf);
        if buf.remaining() < before {
            self.traffic.note(before - buf.remaining());
        }
        result
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.tcp).poll_write(cx, buf);
        self.wrote(result)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.tcp).poll_write_vectored(cx, bufs);
        self.wrote(result)
    }

    fn is_write_vectored(&self) -> bool {
        self.tcp.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tcp).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tcp).poll_shutdown(cx)
    }
}
