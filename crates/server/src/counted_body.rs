//! HTTP bodies that count towards the memory for slow clients.

use std::error::Error;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use axum::BoxError;
use bytes::Bytes;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use meridian_front::memory::{Account, Held};
use meridian_service::RequestError;

type Polled<E> = Poll<Option<Result<Frame<Bytes>, E>>>;

/// A request's body. It counts until it is complete; admission control takes over from there.
pub(crate) struct Upload {
    body: Incoming,
    received: usize,
    held: Held,
}

impl Upload {
    pub(crate) fn new(body: Incoming, account: &Arc<Account>) -> Self {
        Self { body, received: 0, held: account.hold(0) }
    }
}

impl Body for Upload {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Polled<BoxError> {
        let Self { body, received, held } = self.get_mut();
        ready!(held.poll_room(cx))?;
        let frame = ready!(Pin::new(&mut *body).poll_frame(cx)).transpose()?;
        *received += frame.as_ref().and_then(Frame::data_ref).map_or(0, Bytes::len);
        held.resize(if frame.is_none() || body.is_end_stream() { 0 } else { *received });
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
