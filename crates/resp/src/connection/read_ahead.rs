//! Keeps reading a client's commands while its replies cannot be written.
//!
//! Many clients send a whole pipeline before they read. Once the socket buffers are full, such a
//! client and the server would wait for each other. Buffering commands rather than replies means
//! that a client can occupy only as much memory as it sends.

use std::collections::VecDeque;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use meridian_front::memory::{Account, Held};
use meridian_front::{DoorLimits, codes};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::time::Sleep;

use super::server::Stream;

/// The size limit of the backlog, as a multiple of the request size.
const BACKLOG_REQUESTS: usize = 4;
/// The input that is discarded after an overflow, as a multiple of the backlog's limit. The client
/// must finish sending before it can read the error, but one that never reads must fail too.
const DISCARDED_BACKLOGS: usize = 8;
const CHUNK_BYTES: usize = 64 << 10;

/// A socket that reads into a backlog whenever a write would block.
///
/// A full backlog is backpressure. It overflows only if the client then reads nothing either: the
/// input ends there, and [`Self::close`] tells the client why.
pub(crate) struct ReadAhead<'a> {
    stream: &'a mut Stream,
    /// A client gets no backlog before its login.
    is_logged_in: &'a AtomicBool,
    backlog: VecDeque<BytesMut>,
    /// The size of the backlog, or after an overflow of the discarded input.
    bytes: usize,
    limit: usize,
    stall_timeout: Duration,
    /// Runs while the backlog is full and no write succeeds.
    stall: Option<Pin<Box<Sleep>>>,
    has_overflowed: bool,
    account: Arc<Account>,
    held: Held,
}

impl<'a> ReadAhead<'a> {
    pub(crate) fn new(
        stream: &'a mut Stream,
        limits: &DoorLimits,
        is_logged_in: &'a AtomicBool,
        account: Arc<Account>,
    ) -> Self {
        Self {
            stream,
            is_logged_in,
            backlog: VecDeque::new(),
            bytes: 0,
            limit: limits.request_bytes.saturating_mul(BACKLOG_REQUESTS),
            stall_timeout: limits.head_timeout,
            stall: None,
            has_overflowed: false,
            held: account.hold(0),
            account,
        }
    }

    /// Ends the output after the last reply, and returns whether the backlog overflowed.
    pub(crate) async fn close(&mut self) -> io::Result<bool> {
        if self.has_overflowed {
            let error = format!(
                "-ERR {} not_applied: the client sent more than {} bytes without reading replies; \
                 this command and all later ones were discarded; use shorter pipelines\r\n",
                codes::TOO_LARGE.id,
                self.limit
            );
            self.write_all(error.as_bytes()).await?;
        }
        // Also sends the last TLS records.
        self.shutdown().await?;
        Ok(self.has_overflowed)
    }

    /// Passes on the result of a write, and reads ahead if it is pending.
    fn after_write(
        &mut self,
        cx: &mut Context<'_>,
        written: Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        let written = self.account.track(cx, written);
        if written.is_ready() {
            self.stall = None;
        } else if self.is_logged_in.load(Ordering::Relaxed) && ready!(self.poll_fill(cx))? > 0 {
            // There may be more, and a pending read no longer gets this input from the socket.
            cx.waker().wake_by_ref();
        }
        written
    }

    /// Reads once, and returns the number of bytes.
    fn poll_fill(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        if !self.has_overflowed && self.bytes >= self.limit {
            let timeout = self.stall_timeout;
            let stall = self.stall.get_or_insert_with(|| Box::pin(tokio::time::sleep(timeout)));
            ready!(stall.as_mut().poll(cx));
            let (peer, limit) = (self.stream.socket().peer_addr().ok(), self.limit);
            tracing::warn!(
                ?peer,
                limit,
                "discarding the pipeline of a client that reads no replies"
            );
            self.has_overflowed = true;
        }
        if self.has_overflowed {
            self.backlog.clear();
            self.held.resize(0);
            if self.bytes / DISCARDED_BACKLOGS > self.limit {
                return Poll::Ready(Err(io::Error::other("the client reads no replies")));
            }
        }
        ready!(self.held.poll_room(cx))?;
        let has_room = self.backlog.back().is_some_and(|chunk| chunk.len() < chunk.capacity());
        let last = if has_room { self.backlog.pop_back() } else { None };
        let mut chunk = last.unwrap_or_else(|| BytesMut::with_capacity(CHUNK_BYTES));
        let read = pin!(self.stream.read_buf(&mut chunk)).poll(cx);
        if !chunk.is_empty() {
            self.backlog.push_back(chunk);
        }
        self.held.resize(self.backlog.len() * CHUNK_BYTES);
        self.account.track(cx, read).map(|read| read.inspect(|bytes| self.bytes += bytes))
    }
}

impl AsyncRead for ReadAhead<'_> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.has_overflowed {
            return Poll::Ready(Ok(()));
        }
        let Some(chunk) = self.backlog.front_mut() else {
            let before = buf.remaining();
            let read = Pin::new(&mut *self.stream).poll_read(cx, buf);
            return self.account.track(cx, read.map_ok(|()| before - buf.remaining())).map_ok(drop);
        };
        let bytes = chunk.len().min(buf.remaining());
        buf.put_slice(&chunk[..bytes]);
        chunk.advance(bytes);
        if chunk.is_empty() {
            self.backlog.pop_front();
            let left = self.backlog.len() * CHUNK_BYTES;
            self.held.resize(left);
        }
        self.bytes -= bytes;
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for ReadAhead<'_> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut *self.stream).poll_write(cx, buf);
        self.after_write(cx, written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut *self.stream).poll_flush(cx);
        self.after_write(cx, flushed.map_ok(|()| 0)).map_ok(drop)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let closed = Pin::new(&mut *self.stream).poll_shutdown(cx);
        self.after_write(cx, closed.map_ok(|()| 0)).map_ok(drop)
    }
}
