//! Bounds the bytes that wait for clients: incomplete requests and unsent replies, on all listeners.
//!
//! The largest holder does not count, so one client can always use the documented sizes. Beyond the
//! limit the other holders stop reading, and those that make no progress are closed. The size of a
//! reply is known only once it exists, so far beyond the limit a connection is closed instead of waiting.
//!
//! A running write exists in several copies, so these get only a part of the limit. While they fill
//! it, all uploads pause: the data then waits in the clients, and no timeout runs yet. Copies
//! outlive their request in the queues to other replicas, so a process above its budget extends the pause.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures::task::AtomicWaker;
use meridian_service::RequestError;
use meridian_service::pool::{self, Permit, Pool};
use meridian_telemetry::DoorMetrics;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// The limit of an embedded node that sets none.
pub const DEFAULT_BYTES: usize = 1 << 30;
/// Smaller buffers are not counted, so that ordinary requests neither lock nor wait.
const FREE_BYTES: usize = 4 << 10;
/// At this multiple of the limit, a connection that holds more cannot wait for its client.
const HARD_FACTOR: usize = 2;
/// The limit of running requests is one part in so many of the limit.
const RUNNING_SHARE: usize = 8;
/// A write needs a turn for each part in so many of the limit that it weighs.
const TURN_SHARE: usize = 32;
/// The turns of a node, and the most that one write needs.
const TURNS: usize = 8;
const MAX_TURNS: usize = 6;
/// While the process is short of memory, large uploads get one part in so many of the limit.
const SCARCE_SHARE: usize = 4;
/// A holder makes progress whenever it has sent or received this much.
const PROGRESS_BYTES: usize = 64 << 10;
/// This many full HTTP/2 windows reach the limit.
const WINDOWS: usize = 256;
const TICK: Duration = Duration::from_millis(250);
/// The ticks without progress after which a holder may be closed.
const STALLED_TICKS: u32 = 8;
/// The same for a holder that the node itself has paused.
const PAUSED_TICKS: u32 = 40;

/// A pause is extended by as many reports as it has lasted, up to this number.
const MAX_EXTENSION: u32 = 20;

/// How close the process is to its memory budget.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Pressure {
    /// The caches can make room for a burst.
    #[default]
    Low,
    /// They have little left to give.
    Scarce,
    /// The process is above its budget nevertheless.
    Exceeded,
}

/// The memory that the connections of a node share.
pub struct ClientMemory {
    limit: usize,
    state: Mutex<Holders>,
    filled: Notify,
    turns: Pool,
}

#[derive(Default)]
struct Holders {
    /// By size and identity.
    all: BTreeMap<(usize, usize), Holder>,
    total: usize,
    pressure: Pressure,
    /// For how many reports of the pressure the pause may outlast the running requests.
    extension: u32,
    /// The bytes of running requests.
    running: usize,
    /// Whether they have reached their limit, and have not fallen to half of it since.
    is_busy: bool,
    /// Whether a large request has ended since the last tick.
    has_served: bool,
    last_ticket: u64,
    /// The ticket of the upload that had waited longest. It pauses last, or larger ones would starve it.
    favoured: Option<u64>,
}

struct Holder {
    account: Arc<Account>,
    /// The ticks since its last progress or the end of any large request.
    idle_ticks: u32,
    /// The ticks since its last progress at which it was not paused.
    stalled_ticks: u32,
    /// The tasks that wait for room: one for each request.
    paused: Vec<Waker>,
    /// Stays set until a woken task has run: on a busy node that takes ticks, and is not the client's fault.
    is_paused: bool,
    /// Its place in the line, from its first pause until a buffer shrinks.
    ticket: Option<u64>,
}

impl Holders {
    /// Wakes the largest holders.
    fn resume(&mut self, count: usize) {
        for holder in self.all.values_mut().rev().take(count) {
            holder.paused.drain(..).for_each(Waker::wake);
        }
    }

    /// The size at which an upload pauses. Small ones pause last, but before they would be closed.
    fn pause_bytes(&self, limit: usize) -> usize {
        match self.counted().saturating_sub(limit) {
            _ if !self.is_full(limit) => usize::MAX,
            excess if excess <= limit / 4 => PROGRESS_BYTES,
            _ => 0,
        }
    }

    const fn has_drained(&self, limit: usize) -> bool {
        self.running <= limit / RUNNING_SHARE / 2
    }

    fn is_extended(&self) -> bool {
        self.pressure == Pressure::Exceeded && self.extension > 0
    }

    /// Lets the uploads go on if they no longer have to wait for running requests.
    fn end_pause(&mut self, limit: usize) {
        if self.is_busy && self.has_drained(limit) && !self.is_extended() {
            (self.is_busy, self.extension) = (false, 0);
            let waiting = self.all.values().filter(|it| !it.paused.is_empty());
            self.favoured = waiting.filter_map(|it| it.ticket).min();
            self.resume(usize::MAX);
        }
    }

    fn is_full(&self, limit: usize) -> bool {
        self.counted()
            > if self.pressure >= Pressure::Scarce { limit / SCARCE_SHARE } else { limit }
    }

    fn counted(&self) -> usize {
        self.total - self.all.last_key_value().map_or(0, |((bytes, _), _)| *bytes)
    }
}

/// A request that counts as running until this is dropped.
pub(crate) struct Running<'a> {
    pool: &'a ClientMemory,
    weight: usize,
    turn: Option<Permit>,
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        let (limit, mut holders) = (self.pool.limit, self.pool.state.lock());
        holders.running -= self.weight;
        holders.has_served |= self.weight >= PROGRESS_BYTES;
        holders.end_pause(limit);
    }
}

impl ClientMemory {
    /// Counts a request of this [weight](crate::weight), unless it is small.
    ///
    /// Several uploads can end before the first has paused the others, so a heavy write continues its
    /// pause here. It is never refused, because it may undo an earlier one.
    #[inline]
    pub(crate) async fn run(
        &self,
        user: impl FnOnce() -> pool::Holder,
        weight: usize,
        writes: bool,
    ) -> Option<Running<'_>> {
        let mut running = (weight > FREE_BYTES).then(|| self.count(weight))?;
        let turns = weight / (self.limit / TURN_SHARE).max(1);
        if writes && turns > 0 {
            running.turn = Some(Box::pin(self.turns.claim(user(), turns.min(MAX_TURNS))).await);
        }
        Some(running)
    }

    fn count(&self, weight: usize) -> Running<'_> {
        let mut holders = self.state.lock();
        holders.running += weight;
        holders.is_busy |= holders.running >= self.limit / RUNNING_SHARE;
        Running { pool: self, weight, turn: None }
    }

    /// `limit` is in bytes. [`Self::close_stalled`] must run too.
    #[must_use]
    pub fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self {
            limit,
            state: Mutex::default(),
            filled: Notify::new(),
            turns: Pool::with_reserve("turns of heavy writes", TURNS, 0),
        })
    }

    /// The limit in bytes.
    #[must_use]
    pub const fn limit(&self) -> usize {
        self.limit
    }

    /// Takes a report of the pressure. Unless that is low, the next one must follow within moments.
    pub fn report(&self, pressure: Pressure) {
        let mut holders = self.state.lock();
        let was_full = holders.is_full(self.limit);
        holders.pressure = pressure;
        holders.extension = match holders.is_busy && !holders.has_drained(self.limit) {
            true => MAX_EXTENSION.min(holders.extension + 1),
            false => holders.extension.saturating_sub(1),
        };
        holders.end_pause(self.limit);
        if holders.is_full(self.limit) != was_full {
            holders.resume(usize::MAX);
            self.filled.notify_one();
        }
    }

    /// How much an HTTP/2 client may send before the node reads it.
    #[must_use]
    pub fn window_bytes(&self) -> u32 {
        u32::try_from(self.limit / WINDOWS).unwrap_or(u32::MAX).clamp(64 << 10, 16 << 20)
    }

    /// The account of a new connection.
    #[must_use]
    pub fn open(self: &Arc<Self>, metrics: &DoorMetrics) -> Arc<Account> {
        let (bytes, moved, is_in_excess, is_closed, task) = Default::default();
        let (pool, metrics) = (Arc::clone(self), metrics.clone());
        Arc::new(Account { pool, metrics, bytes, moved, is_in_excess, is_closed, task })
    }

    /// Closes stalled connections whenever the limit is exceeded. It never returns.
    pub async fn close_stalled(self: Arc<Self>) {
        loop {
            self.filled.notified().await;
            tokio::time::sleep(TICK).await;
            self.tick();
        }
    }

    fn tick(&self) {
        let mut holders = self.state.lock();
        if !holders.is_full(self.limit) {
            return;
        }
        self.filled.notify_one();
        // While uploads complete, a paused one only waits for its turn.
        let (has_served, is_idle) = (std::mem::take(&mut holders.has_served), !holders.is_busy);
        // All stalled holders go: paused ones would fill a smaller gap at once.
        for holder in holders.all.values_mut() {
            let Holder { account, idle_ticks, stalled_ticks, paused, is_paused, .. } = holder;
            *idle_ticks = if has_served { 0 } else { idle_ticks.saturating_add(is_idle.into()) };
            *stalled_ticks =
                stalled_ticks.saturating_add((paused.is_empty() && !*is_paused).into());
            if account.moved.load(Relaxed) >= PROGRESS_BYTES {
                account.moved.store(0, Relaxed);
                (*idle_ticks, *stalled_ticks) = (0, 0);
            }
            if *stalled_ticks >= STALLED_TICKS || *idle_ticks >= PAUSED_TICKS {
                account.close();
                paused.drain(..).for_each(Waker::wake);
            }
        }
    }

    fn resize(&self, account: &Arc<Account>, from: usize, to: usize) {
        let mut holders = self.state.lock();
        let (paused_at, (before, id)) = (holders.pause_bytes(self.limit), account.key());
        let (after, holder) = (before - from + to, holders.all.remove(&(before, id)));
        account.bytes.store(after, Relaxed);
        holders.total = holders.total - from + to;
        if after > 0 {
            let new = || Holder {
                account: Arc::clone(account),
                idle_ticks: 0,
                stalled_ticks: 0,
                paused: Vec::new(),
                is_paused: false,
                ticket: None,
            };
            let mut holder = holder.unwrap_or_else(new);
            holder.ticket.take_if(|_| to < from);
            holder.is_paused &= to > from;
            holders.all.insert((after, id), holder);
        }
        let counted = holders.counted();
        // Sending a part of a reply does not excuse the rest.
        let has_grown = to > from || after > 0 && account.is_in_excess.load(Relaxed);
        account.is_in_excess.store(has_grown && counted / HARD_FACTOR > self.limit, Relaxed);
        if holders.pause_bytes(self.limit) > paused_at {
            holders.resume(usize::MAX);
        } else if paused_at < usize::MAX {
            holders.resume(1);
        } else if holders.is_full(self.limit) {
            self.filled.notify_one();
        }
    }
}

/// One connection's part of the [`ClientMemory`].
pub struct Account {
    pool: Arc<ClientMemory>,
    metrics: DoorMetrics,
    /// Changes under the pool's lock.
    bytes: AtomicUsize,
    moved: AtomicUsize,
    is_in_excess: AtomicBool,
    is_closed: AtomicBool,
    task: AtomicWaker,
}

impl Account {
    fn key(&self) -> (usize, usize) {
        (self.bytes.load(Relaxed), std::ptr::from_ref(self).addr())
    }

    /// Whether an upload waits for room.
    pub fn is_paused(&self) -> bool {
        self.bytes.load(Relaxed) > 0
            && self.pool.state.lock().all.get(&self.key()).is_some_and(|it| !it.paused.is_empty())
    }

    fn close(&self) {
        if !self.is_closed.swap(true, Relaxed) {
            self.metrics.slow.inc();
            self.task.wake();
        }
    }

    /// Counts a buffer until the result is dropped.
    #[must_use]
    pub fn hold(self: &Arc<Self>, bytes: usize) -> Held {
        let mut held = Held { account: Arc::clone(self), bytes: 0 };
        held.resize(bytes);
        held
    }

    /// Passes on the result of a socket's read or write, or fails it if the connection may not wait.
    pub fn track(
        &self,
        cx: &Context<'_>,
        moved: Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        match moved {
            Poll::Ready(Ok(bytes)) => _ = self.moved.fetch_add(bytes, Relaxed),
            Poll::Pending => {
                self.task.register(cx.waker());
                self.check()?;
            }
            Poll::Ready(Err(_)) => {}
        }
        moved
    }

    fn check(&self) -> io::Result<()> {
        if self.is_in_excess.load(Relaxed) {
            self.close();
        }
        match self.is_closed.load(Relaxed) {
            true => Err(io::Error::other(RequestError::Overloaded {
                queue: "bytes of slow clients",
                limit: self.pool.limit,
            })),
            false => Ok(()),
        }
    }
}

/// A counted buffer.
pub struct Held {
    account: Arc<Account>,
    bytes: usize,
}

impl Held {
    /// Sets the buffer's size.
    #[inline]
    pub fn resize(&mut self, bytes: usize) {
        let bytes = if bytes > FREE_BYTES { bytes } else { 0 };
        if bytes != self.bytes {
            self.account.pool.resize(&self.account, self.bytes, bytes);
            self.bytes = bytes;
        }
    }

    /// Is ready when the connection may read more into the buffer.
    pub fn poll_room(&self, cx: &Context<'_>) -> Poll<io::Result<()>> {
        if self.bytes == 0 {
            return Poll::Ready(Ok(()));
        }
        let Account { pool, .. } = &*self.account;
        let mut holders = pool.state.lock();
        let own = self.account.key();
        let must_wait = holders.is_busy
            || self.bytes >= holders.pause_bytes(pool.limit)
                && holders.all.keys().next_back() != Some(&own);
        let favoured = holders.favoured.filter(|_| {
            !holders.is_extended() && holders.running / HARD_FACTOR < pool.limit / RUNNING_SHARE
        });
        let Holders { all, last_ticket, .. } = &mut *holders;
        let Some(Holder { paused, is_paused, ticket, .. }) = all.get_mut(&own) else {
            return Poll::Ready(Ok(()));
        };
        *last_ticket += 1;
        *is_paused = must_wait && Some(*ticket.get_or_insert(*last_ticket)) != favoured;
        if !*is_paused {
            return Poll::Ready(Ok(()));
        }
        self.account.check()?;
        if !paused.iter().any(|task| task.will_wake(cx.waker())) {
            paused.push(cx.waker().clone());
        }
        Poll::Pending
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.resize(0);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use meridian_telemetry::{Door, Metrics};

    use super::*;

    const MIB: usize = 1 << 20;

    fn holders<const N: usize>(sizes: [usize; N]) -> (Arc<ClientMemory>, [Held; N]) {
        let (pool, metrics) = (ClientMemory::new(4 * MIB), Metrics::new().door(Door::Resp));
        (pool.clone(), sizes.map(|bytes| pool.open(&metrics).hold(bytes)))
    }

    fn may_read(held: &Held) -> bool {
        matches!(held.poll_room(&Context::from_waker(Waker::noop())), Poll::Ready(Ok(())))
    }

    fn may_wait(held: &Held) -> bool {
        held.account.track(&Context::from_waker(Waker::noop()), Poll::Pending).is_pending()
    }

    #[test]
    fn beyond_the_limit_only_the_largest_and_small_requests_are_read() {
        let (pool, mut held) = holders([100 * MIB, 3 * MIB, 2 * MIB, 100]);
        assert_eq!(held.each_ref().map(may_read), [true, false, false, true]);
        held[0].resize(0);
        assert!(held.iter().all(may_read));
        drop(held);
        assert!(pool.state.lock().all.is_empty());
    }

    #[test]
    fn uploads_wait_for_running_requests_without_being_closed() {
        let (pool, held) = holders([MIB, 6 * MIB, 3 * MIB, 2 * FREE_BYTES, 100]);
        let running = pool.count(MIB);
        assert_eq!(held.each_ref().map(may_read), [false, false, false, false, true]);
        (0..2 * PAUSED_TICKS).for_each(|_| pool.tick());
        assert!(held.iter().all(may_wait));
        drop(running);
        // The pool is still full, so of the large uploads only the oldest and the largest go on.
        assert_eq!(held.each_ref().map(may_read), [true, true, false, true, true]);
    }

    #[test]
    fn the_oldest_upload_waits_only_for_a_large_request_and_keeps_its_turn() {
        let (pool, held) = holders([MIB, 6 * MIB, 4 * MIB]);
        let first = pool.count(MIB);
        assert!(!held.iter().any(may_read));
        drop(first);
        let small = pool.count(MIB / 2);
        assert_eq!(held.each_ref().map(may_read), [true, false, false]);
        let large = pool.count(MIB);
        assert!(!held.iter().any(may_read));
        drop((small, large));
        assert_eq!(held.each_ref().map(may_read), [true, true, false]);
    }

    #[test]
    fn an_upload_is_not_stalled_while_it_waits_for_the_scheduler() {
        let (pool, held) = holders([7 * MIB, 3 * MIB, 2 * MIB]);
        let running = pool.count(MIB);
        assert!(!held.iter().any(may_read));
        drop(running);
        (0..STALLED_TICKS).for_each(|_| pool.tick());
        assert!(held.iter().all(may_wait));
    }

    #[test]
    fn a_paused_upload_waits_as_long_as_others_complete_however_slowly() {
        let (pool, held) = holders([7 * MIB, 3 * MIB, 2 * MIB]);
        assert!(!may_read(&held[2]));
        for _ in 0..3 {
            drop(pool.count(PROGRESS_BYTES));
            (0..PAUSED_TICKS).for_each(|_| pool.tick());
            assert!(may_wait(&held[2]));
        }
        pool.tick();
        assert!(!may_wait(&held[2]));
    }

    #[test]
    fn small_uploads_pause_before_they_would_be_closed() {
        let (_pool, held) = holders([7 * MIB, 6 * MIB, 2 * FREE_BYTES, 100]);
        assert_eq!(held.each_ref().map(may_read), [true, false, false, true]);
        assert!(held.iter().all(may_wait));
    }

    #[test]
    fn large_uploads_pause_earlier_while_memory_is_scarce() {
        let (pool, held) = holders([3 * MIB, 2 * MIB, 2 * FREE_BYTES]);
        for (pressure, goes_on) in [(Pressure::Scarce, false), (Pressure::Low, true)] {
            pool.report(pressure);
            assert_eq!(held.each_ref().map(may_read), [true, goes_on, true]);
        }
    }

    #[test]
    fn above_the_budget_a_pause_lasts_at_most_twice_as_long() {
        let (pool, [held]) = holders([MIB]);
        for later in [&[Pressure::Exceeded; 3][..], &[Pressure::Scarce]] {
            let running = pool.count(MIB);
            (0..3).for_each(|_| pool.report(Pressure::Exceeded));
            drop(running);
            for pressure in later {
                assert!(!may_read(&held));
                pool.report(*pressure);
            }
            assert!(may_read(&held));
        }
    }

    #[test]
    fn heavy_writes_take_turns_while_light_ones_and_reads_go_on() {
        let pool = ClientMemory::new(32 * MIB);
        let user = || pool::Holder::NODE;
        let starts = |weight, writes| pool.run(user, weight, writes).now_or_never().is_some();
        let first = pool.run(user, 100 * MIB, true).now_or_never().unwrap();
        assert!(starts(2 * MIB, true));
        let mut second = Box::pin(pool.run(user, 4 * MIB, true));
        assert!(second.as_mut().now_or_never().is_none());
        assert!(starts(MIB / 2, true) && starts(100 * MIB, false));
        drop(first);
        assert!(second.now_or_never().is_some());
        assert_eq!(pool.state.lock().running, 0);
    }

    #[test]
    fn only_stalled_holders_are_closed() {
        let (pool, held) = holders([5 * MIB, 3 * MIB, 2 * MIB]);
        for _ in 0..STALLED_TICKS {
            assert!(held.iter().all(may_wait));
            held[0].account.moved.store(PROGRESS_BYTES, Relaxed);
            pool.tick();
        }
        assert_eq!(held.each_ref().map(may_wait), [true, false, false]);
    }

    #[test]
    fn far_beyond_the_limit_a_reply_cannot_wait() {
        let (_pool, mut held) = holders([8 * MIB, 8 * MIB, 8 * MIB, 100]);
        held[2].resize(7 * MIB);
        assert_eq!(held.each_ref().map(may_wait), [true, true, false, true]);
    }
}
