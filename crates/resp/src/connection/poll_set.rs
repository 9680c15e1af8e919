//! Futures that are polled only after they were woken.
//!
//! `FuturesUnordered` allocates for each future, and polls it again when it is added. A connection has
//! polled a command already by then, because most commands finish at once.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use futures::task::AtomicWaker;

/// Positions that are this far apart share a waker.
const WAKERS: usize = u64::BITS as usize;

#[derive(Default)]
struct Woken {
    bits: AtomicU64,
    task: AtomicWaker,
}

struct Bit(Arc<Woken>, u64);

impl Wake for Bit {
    fn wake(self: Arc<Self>) {
        if self.0.bits.fetch_or(self.1, Ordering::AcqRel) == 0 {
            self.0.task.wake();
        }
    }
}

pub(crate) struct PollSet<F> {
    futures: Vec<Option<F>>,
    free: Vec<usize>,
    wakers: Vec<Waker>,
    woken: Arc<Woken>,
}

impl<F: Future + Unpin> PollSet<F> {
    pub(crate) fn new() -> Self {
        Self { futures: Vec::new(), free: Vec::new(), wakers: Vec::new(), woken: Arc::default() }
    }

    pub(crate) const fn len(&self) -> usize {
        self.futures.len() - self.free.len()
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The waker with which the next future must be polled before it is pushed.
    pub(crate) fn next_waker(&mut self) -> &Waker {
        let at = self.free.last().copied().unwrap_or(self.futures.len()) % WAKERS;
        if at == self.wakers.len() {
            self.wakers.push(Arc::new(Bit(Arc::clone(&self.woken), 1 << at)).into());
        }
        &self.wakers[at]
    }

    pub(crate) fn push(&mut self, future: F) {
        match self.free.pop() {
            Some(at) => self.futures[at] = Some(future),
            None => self.futures.push(Some(future)),
        }
    }

    /// Polls the woken futures, and is ready if any of them has ended.
    pub(crate) fn poll(&mut self, cx: &Context<'_>, mut ended: impl FnMut(F::Output)) -> Poll<()> {
        self.woken.task.register(cx.waker());
        let (mut bits, mut result) = (self.woken.bits.swap(0, Ordering::AcqRel), Poll::Pending);
        while bits != 0 {
            let first = bits.trailing_zeros() as usize;
            bits &= bits - 1;
            let cx = &mut Context::from_waker(&self.wakers[first]);
            for at in (first..self.futures.len()).step_by(WAKERS) {
                if let Some(future) = &mut self.futures[at]
                    && let Poll::Ready(output) = Pin::new(future).poll(cx)
                {
                    (self.futures[at], result) = (None, Poll::Ready(()));
                    self.free.push(at);
                    ended(output);
                }
            }
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[test]
    fn futures_that_share_a_waker_end_separately() {
        let mut set = PollSet::new();
        for _ in 0..2 {
            let senders = Vec::from_iter((0..3 * WAKERS).map(|_| {
                let (sender, mut receiver) = oneshot::channel();
                let cx = &mut Context::from_waker(set.next_waker());
                assert!(Pin::new(&mut receiver).poll(cx).is_pending());
                set.push(receiver);
                sender
            }));
            for (left, sender) in senders.into_iter().enumerate().rev() {
                sender.send(left).unwrap();
                let cx = Context::from_waker(Waker::noop());
                assert!(set.poll(&cx, |got| assert_eq!(got, Ok(left))).is_ready());
                assert_eq!(set.len(), left);
            }
        }
    }
}
