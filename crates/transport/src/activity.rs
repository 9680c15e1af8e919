//! Notices bytes as they arrive, before they add up to a complete item.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::Notify;

use crate::socket::Socket;

/// Fewer bytes than this cannot hold up a ping, so they need no pong of their own.
const NOTICED_BYTES: usize = 1 << 10;

/// What a connection and the reader of its stream tell each other.
#[derive(Clone, Debug, Default)]
pub(crate) struct Activity(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    bytes: AtomicUsize,
    arrived: Notify,
    ended: Notify,
}

impl Activity {
    pub(crate) fn watch(&self, socket: Box<dyn Socket>) -> WatchedSocket {
        WatchedSocket { socket, activity: self.clone() }
    }

    fn add(&self, bytes: usize) {
        let before = self.0.bytes.fetch_add(bytes, Ordering::Relaxed);
        if (before..before + bytes).contains(&NOTICED_BYTES) {
            self.0.arrived.notify_one();
        }
    }

    /// Whether data has arrived since the last call.
    pub(crate) fn take(&self) -> bool {
        self.0.bytes.swap(0, Ordering::Relaxed) > NOTICED_BYTES
    }

    /// Completes when [`Self::take`] would return true.
    pub(crate) async fn arrived(&self) {
        while self.0.bytes.load(Ordering::Relaxed) <= NOTICED_BYTES {
            self.0.arrived.notified().await;
        }
    }

    pub(crate) fn end(&self) {
        self.0.ended.notify_one();
    }

    /// Completes when the stream is no longer read.
    pub(crate) async fn ended(&self) {
        self.0.ended.notified().await;
    }
}

/// Reports each read to its [`Activity`]. On a slow link a whole HTTP/2 frame would take too long.
pub(crate) struct WatchedSocket {
    socket: Box<dyn Socket>,
    activity: Activity,
}

impl AsyncRead for WatchedSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let read = ready!(Pin::new(&mut self.socket).poll_read(context, buffer));
        self.activity.add(buffer.filled().len() - before);
        Poll::Ready(read)
    }
}

impl AsyncWrite for WatchedSocket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}
