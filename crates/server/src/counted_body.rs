//! HTTP bodies that count towards the memory for slow clients.

use std::error::Error;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use axum::BoxError;
use bytes::Bytes;
use hyper::Request;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use meridian_front::memory::{Account, Held};
use meridian_service::RequestError;

type Polled<E> = Poll<Option<Result<Frame<Bytes>, E>>>;

/// A compression flag and a length precede each message of a gRPC body.
pub(crate) const PREFIX_BYTES: usize = 5;

/// The request whose body is a long series of messages, each of which counts alone.
const STREAM_OF_CALLS: &str = "/meridian.v1.Calls/Open";

/// A request's body. It counts until it is complete; admission control takes over from there.
pub(crate) struct Upload {
    body: Incoming,
    incomplete: Incomplete,
    held: Held,
}

impl Upload {
    pub(crate) fn wrap(request: Request<Incoming>, account: &Arc<Account>) -> Request<Self> {
        let has_messages = request.uri().path() == STREAM_OF_CALLS;
        let incomplete = Incomplete { has_messages, ..Incomplete::default() };
        request.map(|body| Self { body, incomplete, held: account.hold(0) })
    }
}

/// What has arrived of a body, or of its last gRPC message.
#[derive(Default)]
struct Incomplete {
    has_messages: bool,
    bytes: usize,
    /// The length in that message's prefix.
    length: usize,
}

impl Incomplete {
    fn add(&mut self, mut data: &[u8]) {
        if !self.has_messages {
            self.bytes += data.len();
            return;
        }
        while let Some(&byte) = data.first() {
            let mut taken = 1;
            match self.bytes {
                0 => self.length = 0,
                1..PREFIX_BYTES => self.length = (self.length << 8) | usize::from(byte),
                _ => taken = data.len().min(self.length - (self.bytes - PREFIX_BYTES)),
            }
            (self.bytes, data) = (self.bytes + taken, &data[taken..]);
            if self.bytes.checked_sub(PREFIX_BYTES) == Some(self.length) {
                self.bytes = 0;
            }
        }
    }
}

impl Body for Upload {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Polled<BoxError> {
        let Self { body, incomplete, held } = self.get_mut();
        ready!(held.poll_room(cx))?;
        let frame = ready!(Pin::new(&mut *body).poll_frame(cx)).transpose()?;
        if let Some(data) = frame.as_ref().and_then(Frame::data_ref) {
            incomplete.add(data);
        }
        held.resize(if frame.is_none() || body.is_end_stream() { 0 } else { incomplete.bytes });
        Poll::Ready(frame.map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Why an [`Upload`] failed, if the node itself gave it up. A client should retry such a request.
pub(crate) fn refusal_in(error: &(dyn Error + 'static)) -> Option<RequestError> {
    let mut causes = std::iter::successors(Some(error), |&error| error.source());
    causes.find_map(|it| it.downcast_ref::<std::io::Error>()?.get_ref()?.downcast_ref().cloned())
}

/// A response's body. Each frame counts until it has been sent.
pub(crate) struct Download(pub(crate) axum::body::Body, pub(crate) Arc<Account>);

struct Unsent {
    data: Bytes,
    _held: Held,
}

impl AsRef<[u8]> for Unsent {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

impl Body for Download {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Polled<axum::Error> {
        let Self(body, account) = self.get_mut();
        let count =
            |data: Bytes| Bytes::from_owner(Unsent { _held: account.hold(data.len()), data });
        Pin::new(body).poll_frame(cx).map_ok(|frame| frame.map_data(count))
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.0.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::Incomplete;

    #[test]
    fn only_the_last_message_of_a_stream_counts_while_it_is_incomplete() {
        let body = [&[0, 0, 0, 1, 2][..], &[9; 258], &[0; 5], &[0, 0, 0, 0, 4, 9]].concat();
        for piece in 1..=body.len() {
            let mut incomplete = Incomplete { has_messages: true, ..Incomplete::default() };
            body.chunks(piece).for_each(|it| incomplete.add(it));
            assert_eq!(incomplete.bytes, 6, "{piece}");
            incomplete.add(&[9; 3]);
            assert_eq!(incomplete.bytes, 0, "{piece}");
        }
    }
}
