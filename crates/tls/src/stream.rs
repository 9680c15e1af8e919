//! A connection that may be encrypted.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio_rustls::TlsStream;

use crate::connections::Revocation;
use crate::{CertificateInfo, NodeNames};

/// The content type of a handshake record. No RESP command or HTTP request starts with it.
const HANDSHAKE_RECORD: u8 = 0x16;

/// A plaintext or TLS connection. One task must drive both directions.
///
/// It behaves like a TCP socket in two ways in which a bare TLS stream does not: written data is
/// sent while the owner waits in a read, without a flush, and a close without `close_notify` is a
/// normal end of input. All of Meridian's protocols detect truncated messages themselves.
pub struct Stream<S>(Inner<S>, Revocation);

enum Inner<S> {
    Plain(Peeked<S>),
    Tls(Box<TlsStream<Peeked<S>>>),
}

impl<S> Stream<S> {
    /// Wraps a socket without encrypting it.
    pub fn plain(socket: S) -> Self {
        Peeked::new(socket).into_plain()
    }

    pub(crate) fn tls(stream: impl Into<TlsStream<Peeked<S>>>) -> Self {
        Self(Inner::Tls(Box::new(stream.into())), Revocation::Never)
    }

    /// Makes reads and writes fail after a revocation.
    pub(crate) fn until(self, revocation: Revocation) -> Self {
        Self(self.0, revocation)
    }

    /// The underlying socket.
    pub fn socket(&self) -> &S {
        match &self.0 {
            Inner::Plain(plain) => &plain.socket,
            Inner::Tls(tls) => &tls.get_ref().0.socket,
        }
    }

    /// Whether the connection is encrypted.
    pub fn is_tls(&self) -> bool {
        matches!(self.0, Inner::Tls(_))
    }

    /// The nodes that the other side's verified certificate identifies; `None` for plaintext.
    pub fn peer_nodes(&self) -> Option<NodeNames> {
        let Inner::Tls(tls) = &self.0 else { return None };
        let leaf = tls.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let info = leaf.and_then(|leaf| CertificateInfo::parse(leaf));
        Some(info.map(|info| info.nodes).unwrap_or_default())
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Stream<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self(inner, revocation) = self.get_mut();
        revocation.check(cx)?;
        let tls = match inner {
            Inner::Plain(plain) => return Pin::new(plain).poll_read(cx, buf),
            Inner::Tls(tls) => tls,
        };
        if tls.get_ref().1.wants_write() {
            // A broken connection also fails the read, which may first deliver an alert.
            let _ = Pin::new(&mut **tls).poll_flush(cx);
        }
        Pin::new(&mut **tls).poll_read(cx, buf).map(|read| match read {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(()),
            read => read,
        })
    }
}

/// Calls a method of [`AsyncWrite`] on either kind of stream.
macro_rules! delegate {
    ($stream:ident.$method:ident($cx:ident $(, $data:ident)?)) => {{
        let Stream(inner, revocation) = $stream.get_mut();
        revocation.check($cx)?;
        match inner {
            Inner::Plain(plain) => Pin::new(plain).$method($cx $(, $data)?),
            Inner::Tls(tls) => Pin::new(&mut **tls).$method($cx $(, $data)?),
        }
    }};
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Stream<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        delegate!(self.poll_write(cx, buf))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        delegate!(self.poll_write_vectored(cx, bufs))
    }

    fn is_write_vectored(&self) -> bool {
        self.is_tls() || self.socket().is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        delegate!(self.poll_flush(cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        delegate!(self.poll_shutdown(cx))
    }
}

/// A socket whose first byte may have been read already, and is read again.
pub(crate) struct Peeked<S> {
    first: Option<u8>,
    socket: S,
}

impl<S> Peeked<S> {
    pub(crate) fn new(socket: S) -> Self {
        Self { first: None, socket }
    }

    pub(crate) fn starts_with_tls(&self) -> bool {
        self.first == Some(HANDSHAKE_RECORD)
    }

    pub(crate) fn into_plain(self) -> Stream<S> {
        Stream(Inner::Plain(self), Revocation::Never)
    }
}

impl<S: AsyncRead + Unpin> Peeked<S> {
    pub(crate) async fn first_byte(mut socket: S) -> io::Result<Self> {
        Ok(Self { first: Some(socket.read_u8().await?), socket })
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Peeked<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Some(first) = self.first.take_if(|_| buf.remaining() > 0) {
            buf.put_slice(&[first]);
            return Poll::Ready(Ok(()));
        }
        Pin::new(&mut self.socket).poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Peeked<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}
