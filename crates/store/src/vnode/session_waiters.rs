//! Readers of sessions that wait for a vnode's clock to have what their session has seen.
//!
//! Whoever waits is woken under the vnode's lock, when the storage engine shows the change that
//! brought the last dot. Nobody waits for a vnode that lacks nothing, so a write compares one
//! length more than without sessions.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use meridian_crdt::{Context, VnodeClock};

/// Readers that wait at once, of all vnodes together. Each holds a context of some hundred bytes at
/// most; more are told at once that they would wait.
pub const MAX_WAITING: usize = 1_280;

/// What becomes of a reader that wants a vnode to have what it has seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Awaited {
    /// The vnode has it. It is not told again.
    IsThere,
    /// The reader will be told. This is its number, for [`crate::Store::stop_waiting`].
    Waits(u64),
    /// As many wait as may.
    Full,
}

/// One reader.
struct Waiter {
    number: u64,
    seen: Context,
    tell: Box<dyn FnOnce() + Send>,
    _room: Room,
}

impl fmt::Debug for Waiter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Waiter").field("seen", &self.seen).finish_non_exhaustive()
    }
}

/// The readers of one vnode.
#[derive(Debug, Default)]
pub(crate) struct Waiters(Vec<Waiter>);

impl Waiters {
    /// To be called whenever the clock has become more.
    pub(crate) fn wake(&mut self, clock: &VnodeClock) {
        if self.0.is_empty() {
            return;
        }
        for waiter in self.0.extract_if(.., |waiter| clock.has_all(&waiter.seen)) {
            (waiter.tell)();
        }
    }

    pub(crate) fn remove(&mut self, number: u64) {
        self.0.retain(|waiter| waiter.number != number);
    }
}

/// Counts those that wait.
#[derive(Debug, Default)]
pub(crate) struct WaitingRoom {
    taken: Arc<AtomicUsize>,
    numbers: AtomicU64,
}

/// A place in it, until it is dropped.
struct Room(Arc<AtomicUsize>);

impl Drop for Room {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl WaitingRoom {
    pub(crate) fn count(&self) -> usize {
        self.taken.load(Ordering::Relaxed)
    }

    /// Adds a reader to a vnode's waiters, unless too many wait.
    pub(crate) fn wait(
        &self,
        waiters: &mut Waiters,
        seen: &Context,
        tell: Box<dyn FnOnce() + Send>,
    ) -> Awaited {
        let Some(place) = self.enter() else { return Awaited::Full };
        let number = self.numbers.fetch_add(1, Ordering::Relaxed);
        waiters.0.push(Waiter { number, seen: seen.clone(), tell, _room: place });
        Awaited::Waits(number)
    }

    fn enter(&self) -> Option<Room> {
        let more = |taken| (taken < MAX_WAITING).then_some(taken + 1);
        let entered = self.taken.try_update(Ordering::Relaxed, Ordering::Relaxed, more);
        entered.is_ok().then(|| Room(Arc::clone(&self.taken)))
    }
}
