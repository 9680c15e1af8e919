//! Notices bytes as they arrive, before they add up to a complete item.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use hyper::body::{Body, Frame, Incoming};
use tonic::codegen::http;

/// Whether bytes have arrived on a stream since the last check.
#[derive(Clone, Debug, Default)]
pub(crate) struct Activity(Arc<AtomicBool>);

impl Activity {
    /// Watches the body of a request, and stores the `Activity` in the request's extensions.
    pub(crate) fn watch(mut request: http::Request<Incoming>) -> http::Request<WatchedBody> {
        let activity = Self::default();
        request.extensions_mut().insert(activity.clone());
        request.map(|body| WatchedBody { body, activity })
    }

    /// Reads and clears the flag.
    pub(crate) fn take(&self) -> bool {
        self.0.swap(false, Ordering::Relaxed)
    }
}

/// A request body that reports each HTTP/2 data frame (at most 16 KiB) to its [`Activity`].
pub(crate) struct WatchedBody {
    body: Incoming,
    activity: Activity,
}

impl Body for WatchedBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        self.activity.0.store(true, Ordering::Relaxed);
        Poll::Ready(frame)
    }
}
