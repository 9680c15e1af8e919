//! The connections to one node: one for its calls, and further ones for its watches.

mod stream;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use meridian_client_wire::v1::{Call, CallReply};
use tokio::time::Instant;
use tonic::Status;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::{Channel, Endpoint};

use self::stream::{CallStream, Phase};
use crate::dial::Dialer;

/// The pause after a node or proxy has refused a stream of calls.
const REOPEN_AFTER: Duration = Duration::from_secs(10);

/// Each watch takes an HTTP/2 stream. A node allows 256 on a connection, and nginx 128.
const WATCHES_PER_CONNECTION: usize = 100;

/// The connection for calls. It reconnects by itself.
pub(crate) struct Connection {
    pub(crate) channel: Channel,
    pub(crate) watches: Arc<WatchChannels>,
    streams: Mutex<Streams>,
}

#[derive(Default)]
struct Streams {
    /// Whether a unary call has succeeded. A program that makes one call needs no stream.
    is_wanted: bool,
    current: Option<CallStream>,
    /// Takes over once the node has accepted it.
    next: Option<CallStream>,
}

impl Streams {
    fn advance(&mut self, open: impl FnOnce() -> CallStream) {
        match self.next.as_ref().map(CallStream::phase) {
            Some(Phase::Opening) | None => {}
            Some(Phase::Refused(at)) if Instant::now() < at + REOPEN_AFTER => {}
            Some(Phase::Refused(_)) => self.next = None,
            Some(Phase::Fresh | Phase::Spent) => self.current = self.next.take(),
        }
        let is_fresh = self.current.as_ref().is_some_and(|it| it.phase() == Phase::Fresh);
        if self.is_wanted && !is_fresh && self.next.is_none() {
            self.next = Some(open());
        }
    }
}

impl Connection {
    pub(crate) fn new(channel: Channel, watches: Arc<WatchChannels>) -> Self {
        Self { channel, watches, streams: Mutex::default() }
    }

    /// Makes a call on the stream. `None` means that the node has not started it, and that it must
    /// be made as a unary call. Dropping the future cancels the call.
    pub(crate) async fn stream_call(
        &self,
        call: Call,
        answer_bytes: usize,
        authorization: Option<&MetadataValue<Ascii>>,
    ) -> Option<Result<CallReply, Status>> {
        let sent = {
            let mut streams = self.streams();
            streams.advance(|| CallStream::open(self.channel.clone(), authorization));
            streams.current.as_ref()?.send(call, answer_bytes)?
        };
        sent.reply().await
    }

    pub(crate) fn unary_call_succeeded(&self) {
        self.streams().is_wanted = true;
    }

    fn streams(&self) -> MutexGuard<'_, Streams> {
        self.streams.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The connections for watches. Each closes with its last watch.
pub(crate) struct WatchChannels {
    endpoint: Endpoint,
    dialer: Dialer,
    open: Mutex<Vec<Weak<Channel>>>,
}

impl WatchChannels {
    pub(crate) fn new(endpoint: Endpoint, dialer: Dialer) -> Self {
        Self { endpoint, dialer, open: Mutex::default() }
    }

    /// A channel with room for one watch, which must keep the result.
    pub(crate) fn claim(&self) -> Arc<Channel> {
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        open.retain(|it| it.strong_count() > 0);
        let mut with_room = open.iter().filter(|it| it.strong_count() < WATCHES_PER_CONNECTION);
        if let Some(channel) = with_room.find_map(Weak::upgrade) {
            return channel;
        }
        let channel = Arc::new(self.endpoint.connect_with_connector_lazy(self.dialer.clone()));
        open.push(Arc::downgrade(&channel));
        channel
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn watches_fill_one_connection_after_another() {
        let (address, timeout) = (String::new(), Duration::ZERO);
        let dialer = Dialer { address, tls: None, timeout, traffic: Arc::default() };
        // A channel connects only when it is used.
        let channels = WatchChannels::new(Endpoint::from_static("http://localhost"), dialer);
        let mut watches = Vec::from_iter((0..250).map(|_| channels.claim()));
        assert_eq!([0, 100, 200].map(|at| Arc::strong_count(&watches[at])), [100, 100, 50]);
        watches.truncate(99);
        assert!(Arc::ptr_eq(&channels.claim(), &watches[0]));
        assert_eq!(channels.open.lock().unwrap().len(), 1);
    }
}
