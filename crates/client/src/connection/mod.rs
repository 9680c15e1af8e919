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
use crate::dial::{Cutoff, Dialer};

/// The pause after a node or proxy has refused or broken a stream of calls.
const REOPEN_AFTER: Duration = Duration::from_secs(10);

/// Each watch takes an HTTP/2 stream. A node allows 256 on a connection, and nginx 128.
const WATCHES_PER_CONNECTION: usize = 100;

/// The connection for calls. It reconnects by itself. Its node holds it until the node fails, and
/// each attempt until it ends.
pub(crate) struct Connection {
    pub(crate) channel: Channel,
    pub(crate) watches: Arc<WatchChannels>,
    cutoff: Arc<Cutoff>,
    streams: Mutex<Streams>,
}

#[derive(Default)]
struct Streams {
    /// Whether a unary call has succeeded. A program that makes one call needs no stream.
    is_wanted: bool,
    current: Option<CallStream>,
    /// Takes over once the node has accepted it.
    next: Option<CallStream>,
    /// A proxy that breaks every stream must not fail every call.
    not_before: Option<Instant>,
}

impl Streams {
    fn advance(&mut self, open: impl FnOnce() -> CallStream) {
        if let Some(Phase::Fresh | Phase::Spent) = self.next.as_ref().map(CallStream::phase) {
            self.current = self.next.take();
        }
        if self.current.as_ref().is_some_and(|it| it.phase() == Phase::Fresh) {
            return;
        }
        self.remove_failed();
        let is_due = self.not_before.is_none_or(|at| Instant::now() >= at);
        if self.is_wanted && is_due && self.next.is_none() {
            self.next = Some(open());
        }
    }

    fn remove_failed(&mut self) {
        for stream in [&mut self.current, &mut self.next] {
            if let Some(Phase::Failed(at)) = stream.as_ref().map(CallStream::phase) {
                *stream = None;
                self.not_before = Some(at + REOPEN_AFTER);
            }
        }
    }
}

impl Connection {
    pub(crate) fn new(
        channel: Channel,
        cutoff: Arc<Cutoff>,
        watches: Arc<WatchChannels>,
        no_stream_before: Option<Instant>,
    ) -> Self {
        let streams = Mutex::new(Streams { not_before: no_stream_before, ..Streams::default() });
        Self { channel, watches, cutoff, streams }
    }

    /// The same channel for a probe, which must not keep abandoned calls alive.
    pub(crate) fn for_probe(&self) -> Self {
        Self::new(self.channel.clone(), Arc::default(), Arc::clone(&self.watches), None)
    }

    /// The end of the pause after the last failed stream.
    pub(crate) fn no_stream_before(&self) -> Option<Instant> {
        let mut streams = self.streams();
        streams.remove_failed();
        streams.not_before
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

impl Drop for Connection {
    /// No caller is left, so any unanswered call was abandoned. Its cancellation may wait behind flow
    /// control, and a frozen node would start the call when it resumes. Resetting only the stream is
    /// not possible, because hyper does not poll a request's body while that waits for the window.
    fn drop(&mut self) {
        if self.streams().current.as_ref().is_some_and(CallStream::has_unanswered) {
            self.cutoff.cut();
        }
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
        let (traffic, cutoff) = Default::default();
        let dialer = Dialer { address, tls: None, timeout, traffic, cutoff };
        // A channel connects only when it is used.
        let channels = WatchChannels::new(Endpoint::from_static("http://localhost"), dialer);
        let mut watches = Vec::from_iter((0..250).map(|_| channels.claim()));
        assert_eq!([0, 100, 200].map(|at| Arc::strong_count(&watches[at])), [100, 100, 50]);
        watches.truncate(99);
        assert!(Arc::ptr_eq(&channels.claim(), &watches[0]));
        assert_eq!(channels.open.lock().unwrap().len(), 1);
    }
}
