//! Futures that are polled only after they were woken.
//!
//! `FuturesUnordered` allocates for each future, and polls it again when it is added. Here the caller
//! polls first, because most commands finish at once.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, Wake, Waker};

/// Positions that are this far apart share a waker.
const WAKERS: usize = u64::BITS as usize;

#[derive(Default)]
struct Woken {
    bits: AtomicU64,
    task: Mutex<Option<Waker>>,
}

struct Bit(Arc<Woken>, u64);

impl Wake for Bit {
    fn wake(self: Arc<Self>) {
        if self.0.bits.fetch_or(self.1, Ordering::AcqRel) == 0 {
            self.0
                .task
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .iter()
                .for_each(Waker::wake_by_ref);
        }
    }
}

/// A set of pending futures.
pub struct PollSet<F> {
    futures: Vec<Option<F>>,
    free: Vec<usize>,
    wakers: Vec<Waker>,
    woken: Arc<Woken>,
    /// A copy of the waker in `woken`, which saves its lock.
    task: Option<Waker>,
}

impl<F> Default for PollSet<F> {
    fn default() -> Self {
        let (futures, free, wakers, woken) = Default::default();
        Self { futures, free, wakers, woken, task: None }
    }
}

impl<F> std::fmt::Debug for PollSet<F> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PollSet").finish_non_exhaustive()
    }
}

impl<F: Future + Unpin> PollSet<F> {
    /// The number of futures.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.futures.len() - self.free.len()
    }

    /// Whether all futures have ended.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The waker with which the next future must be polled before it is pushed.
    pub fn next_waker(&mut self) -> &Waker {
        let at = self.free.last().copied().unwrap_or(self.futures.len()) % WAKERS;
        if at == self.wakers.len() {
            self.wakers.push(Arc::new(Bit(Arc::clone(&self.woken), 1 << at)).into());
        }
        &self.wakers[at]
    }

    /// Adds a future that was pending with [`Self::next_waker`].
    pub fn push(&mut self, future: F) {
        match self.free.pop() {
            Some(at) => self.futures[at] = Some(future),
            None => self.futures.push(Some(future)),
        }
    }

    /// Drops the futures for which `keep` returns false.
    pub fn retain(&mut self, mut keep: impl FnMut(&mut F) -> bool) {
        for (at, future) in self.futures.iter_mut().enumerate() {
            if future.take_if(|it| !keep(it)).is_some() {
                self.free.push(at);
            }
        }
    }

    /// Polls the woken futures, and is ready if any of them has ended.
    pub fn poll(&mut self, cx: &Context<'_>, mut ended: impl FnMut(F::Output)) -> Poll<()> {
        if !self.task.as_ref().is_some_and(|task| task.will_wake(cx.waker())) {
            self.task = Some(cx.waker().clone());
            self.woken.task.lock().unwrap_or_else(PoisonError::into_inner).clone_from(&self.task);
        }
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

/// Waits for a rare event, such as a cancellation, without polling it whenever the task runs.
pub fn when_woken(event: impl Future<Output = ()>) -> impl Future<Output = ()> + Unpin {
    let mut set = PollSet::default();
    set.next_waker().wake_by_ref();
    set.push(Box::pin(event));
    poll_fn(move |cx| if set.is_empty() { Poll::Ready(()) } else { set.poll(cx, drop) })
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn futures_that_share_a_waker_end_separately() {
        let (due, mut set) = (&Cell::new(usize::MAX), PollSet::default());
        for _ in 0..2 {
            let wakers = Vec::from_iter((0..3 * WAKERS).map(|at| {
                let waker = set.next_waker().clone();
                set.push(poll_fn(
                    move |_| if due.get() == at { Poll::Ready(at) } else { Poll::Pending },
                ));
                waker
            }));
            for (left, waker) in wakers.into_iter().enumerate().rev() {
                let cx = Context::from_waker(Waker::noop());
                due.set(left);
                assert!(set.poll(&cx, drop).is_pending());
                waker.wake();
                assert!(set.poll(&cx, |got| assert_eq!(got, left)).is_ready());
                assert_eq!(set.len(), left);
            }
        }
    }
}
