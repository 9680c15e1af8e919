//! The report that accompanies a write whose context covered only part of a final fold.
//!
//! The released outcomes have no field for it, so it goes to whoever polls the request.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::Pin;

use bytes::Bytes;

use crate::MergeFailure;

thread_local! {
    /// What was reported during the running poll.
    static REPORTED: Cell<Option<Box<PartialContext>>> = const { Cell::new(None) };
}

/// A write was applied, but its context covered only part of a final fold. The fold stays whole, so
/// readers still get data that the write was to remove.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PartialContext {
    /// The table of [`Self::key`], as `keyspace.table`.
    pub table: String,
    /// The number of keys and items of the request that are affected.
    pub keys: u64,
    /// The first of those keys, or the partition key of an item, cut to 400 bytes.
    pub key: Bytes,
}

impl PartialContext {
    /// The report on one key.
    #[must_use]
    pub fn new(table: &str, key: &[u8]) -> Self {
        let key = Bytes::copy_from_slice(&key[..key.len().min(MergeFailure::MAX_BYTES)]);
        Self { table: table.to_owned(), keys: 1, key }
    }

    /// Adds this to the result of the [`Self::observe`] that polls the caller, if there is one.
    #[doc(hidden)]
    pub fn report(self) {
        REPORTED.set(Some(self.after(REPORTED.take())));
    }

    /// Runs a request, and returns what it has reported in this task.
    #[doc(hidden)]
    pub fn observe<F: Future>(
        mut request: Pin<&mut F>,
    ) -> impl Future<Output = (F::Output, Option<Self>)> {
        let mut report = None;
        poll_fn(move |context| {
            let outer = REPORTED.replace(report.take());
            let polled = request.as_mut().poll(context);
            report = REPORTED.replace(outer);
            polled.map(|output| (output, report.take().map(|it| *it)))
        })
    }

    fn after(self, earlier: Option<Box<Self>>) -> Box<Self> {
        let Some(mut first) = earlier else { return Box::new(self) };
        first.keys = first.keys.saturating_add(self.keys);
        first
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use super::*;

    /// Reports a key at each poll, and ends with the last.
    fn reporting(mut keys: &[&str]) -> impl Future<Output = ()> {
        poll_fn(move |_| {
            if let Some(key) = keys.split_off_first() {
                PartialContext::new("app.t", key.as_bytes()).report();
            }
            if keys.is_empty() { Poll::Ready(()) } else { Poll::Pending }
        })
    }

    #[test]
    fn requests_on_one_thread_get_only_their_own_reports() {
        let context = &mut Context::from_waker(Waker::noop());
        let (two, none) = (pin!(reporting(&["a", "b"])), pin!(reporting(&[])));
        let mut two = pin!(PartialContext::observe(two));
        PartialContext::new("app.t", b"unobserved").report();
        assert!(two.as_mut().poll(context).is_pending());
        assert_eq!(pin!(PartialContext::observe(none)).poll(context), Poll::Ready(((), None)));
        let both = PartialContext { keys: 2, ..PartialContext::new("app.t", b"a") };
        assert_eq!(two.poll(context), Poll::Ready(((), Some(both))));
    }
}
