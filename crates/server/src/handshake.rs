//! The TLS handshake of a client listener, and the refusal of plaintext clients.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use meridian_telemetry::Door;
use meridian_tls::{HandshakeError, Mode, NodeTls, REQUIRED_HEADER};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::listener::Stream;

const NEEDS_TLS: &str = "this listener requires TLS";

/// Closing with unread input would discard the refusal, so some input is read first.
const LINGER_FOR: Duration = Duration::from_secs(1);
const LINGER_BYTES: u64 = 1 << 20;

/// How one listener starts its connections.
#[derive(Clone)]
pub(crate) struct Handshake {
    pub(crate) tls: Option<NodeTls>,
    pub(crate) door: Door,
    pub(crate) limit: Duration,
}

impl Handshake {
    pub(crate) fn requires_tls(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.options().clients == Mode::Required)
    }

    /// `None` if the connection must not be served.
    pub(crate) async fn perform(&self, socket: TcpStream, peer: SocketAddr) -> Option<Stream> {
        let Some(tls) = &self.tls else { return Some(Stream::plain(socket)) };
        let timed_out = |_elapsed| Err(HandshakeError::Io(io::ErrorKind::TimedOut.into()));
        let accepted = timeout(self.limit, tls.accept_client(socket)).await;
        let stream = accepted
            .unwrap_or_else(timed_out)
            .inspect_err(|error| tracing::debug!(%peer, "TLS handshake failed: {error}"))
            .ok()?;
        if stream.is_tls() || !self.requires_tls() {
            return Some(stream);
        }
        // The connection ends whether or not the client takes the refusal.
        let _ = timeout(LINGER_FOR, self.refuse_plaintext(stream)).await;
        None
    }

    async fn refuse_plaintext(&self, mut stream: Stream) -> io::Result<u64> {
        let refusal = match self.door {
            Door::Rest | Door::Grpc => format!(
                "HTTP/1.1 400 Bad Request\r\n{REQUIRED_HEADER}\r\ncontent-type: text/plain\r\n\
                 content-length: {}\r\nconnection: close\r\n\r\n{NEEDS_TLS}\n",
                NEEDS_TLS.len() + 1
            ),
            _ => format!("-ERR {NEEDS_TLS}\r\n"),
        };
        stream.write_all(refusal.as_bytes()).await?;
        stream.shutdown().await?;
        tokio::io::copy(&mut stream.take(LINGER_BYTES), &mut tokio::io::sink()).await
    }
}
