//! Admission control: decides whether a request starts at all.
//!
//! An overloaded node that starts every request finishes none in time: its queues grow, and each
//! reply comes after the client has gone. So a request that cannot meet its deadline is refused at
//! once, before any work is done.
//!
//! Two measurements predict the wait:
//!
//! - *The queue*: waiting bytes divided by the bytes answered per second. On an idle node that rate
//!   only reflects demand, so it is measured between two ticks at which more than [`FREE_BYTES`]
//!   waited, and is discarded when less does.
//! - *Timer lag*: a ready task waits behind others, as does every step of a request. One late timer
//!   means that the process paused; two in a row mean overload. As in `CoDel` (Nichols and Jacobson
//!   2012), the standing delay matters, not the peak.
//!
//! Timer lag shows an overload late, and ends whenever refusals have drained the queue. A node that
//! has refused for it is therefore *shedding*: it measures shorter queues too, and keeps the rate, so
//! that it does not admit another burst that it cannot finish.
//!
//! An idle node measures nothing and sleeps.
//!
//! The module is pure except for shared counters: time is an argument.

#[cfg(test)]
mod tests;

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use meridian_types::{Millis, Mutation, broken};
use parking_lot::Mutex;
use tokio::sync::Notify;

/// The default limit on the total size of admitted requests.
const MAX_BYTES: u64 = 256 << 20;

/// The overhead of a request beyond its keys and values: its state machine and its entries in
/// tables and queues.
pub(super) const WEIGHT: u64 = 1 << 10;

/// Up to this queue size, about 1,024 small requests, the wait is ignored: a node clears it in a
/// fraction of a second.
const FREE_BYTES: u64 = 1 << 20;

/// This many requests are no queue, whatever their size: they may only wait for a slow replica.
const FREE_REQUESTS: u64 = 64;

/// The interval at which timer lag and throughput are sampled.
const TICK_MS: u64 = 50;

/// How often a request queues behind other tasks: at the listener, at a replica, on the reply, and
/// once as a margin.
const STEPS: u64 = 4;

/// The expected wait may take at most this fraction of a request's time. The other half is for the
/// work and for estimation errors.
const PART_FOR_WAITING: u64 = 2;

/// The timer lag, in milliseconds, that counts as full load.
const FULL_LAG_MS: u64 = 250;

/// The expected wait above which the node is congested.
const CONGESTED_WAIT_MS: u64 = 500;

/// How long a node is shedding after its last refusal.
const SHEDDING_MS: u64 = 1_000;

/// Why a request was refused. No work was done for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Overloaded {
    /// More than [`Admission::max_bytes`] wait.
    Bytes,
    /// The expected wait exceeds the request's allowance.
    Wait {
        /// How long it may wait, in milliseconds.
        at_most_ms: u64,
    },
}

/// The admitted requests, and the measurements that predict their wait.
#[derive(Debug, Default)]
pub(crate) struct Admission {
    max_bytes: OnceLock<u64>,
    waiting: AtomicU64,
    requests: AtomicU64,
    /// Bytes of requests that were answered since the start.
    answered: AtomicU64,
    /// The bytes answered per second while the node is busy; 0 if unknown.
    per_second: AtomicU64,
    /// The smaller lag of the last two timers, in milliseconds.
    lag_ms: AtomicU64,
    /// Twice the lag of the last timer.
    lag_limit_ms: AtomicU64,
    /// Until when the node is shedding.
    sheds_until: AtomicU64,
    /// When the next tick is due.
    due: AtomicU64,
    last: Mutex<Tick>,
    /// Whether ticks are suspended until the next request.
    rests: AtomicBool,
    asked: Notify,
}

#[derive(Clone, Copy, Debug, Default)]
struct Tick {
    at: Millis,
    answered: u64,
    busy: bool,
    lag_ms: u64,
}

impl Admission {
    pub(crate) fn limit_to(&self, bytes: u64) {
        self.max_bytes.get_or_init(|| bytes.max(1));
    }

    pub(super) fn max_bytes(&self) -> u64 {
        self.max_bytes.get().copied().unwrap_or(MAX_BYTES)
    }

    /// Admits or refuses a request. An admitted request must call [`Self::ended`] once.
    pub(crate) fn admit(&self, bytes: u64, left_ms: u64, now: Millis) -> Result<(), Overloaded> {
        let before = self.waiting.fetch_add(bytes, Ordering::Relaxed);
        let refused = self.refusal(before, bytes, left_ms, now);
        match refused.filter(|_| !broken(Mutation::AdmitAll)) {
            Some(why) => {
                self.waiting.fetch_sub(bytes, Ordering::Relaxed);
                Err(why)
            }
            None => {
                self.requests.fetch_add(1, Ordering::Relaxed);
                Ok(())
            }
        }
    }

    fn refusal(&self, before: u64, bytes: u64, left_ms: u64, now: Millis) -> Option<Overloaded> {
        // The first request is admitted whatever its size.
        if before > 0 && before.saturating_add(bytes) > self.max_bytes() {
            return Some(Overloaded::Bytes);
        }
        let at_most_ms = left_ms / PART_FOR_WAITING;
        if self.wait_ms(before, now) <= at_most_ms {
            return None;
        }
        if self.is_shedding(now) || self.measured_lag_ms(now) >= TICK_MS {
            self.sheds_until.store(now.plus(SHEDDING_MS).0, Ordering::Relaxed);
        }
        Some(Overloaded::Wait { at_most_ms })
    }

    fn is_shedding(&self, now: Millis) -> bool {
        now.0 < self.sheds_until.load(Ordering::Relaxed)
    }

    fn has_queue(&self) -> bool {
        self.requests.load(Ordering::Relaxed) > FREE_REQUESTS
    }

    /// The expected wait behind `before` queued bytes.
    fn wait_ms(&self, before: u64, now: Millis) -> u64 {
        let queued = match self.per_second.load(Ordering::Relaxed) {
            0 => 0,
            // Only a queue renews the rate, so a low one must not prevent a queue.
            _ if !self.has_queue() => 0,
            per_second => before.saturating_mul(1_000) / per_second,
        };
        queued.saturating_add(STEPS * self.lag_ms(now))
    }

    /// Whether the heaviest users should be refused, so that nobody else has to be.
    pub(crate) fn is_congested(&self, now: Millis) -> bool {
        let waiting = self.waiting();
        waiting > self.max_bytes() / 2 || self.wait_ms(waiting, now) > CONGESTED_WAIT_MS
    }

    /// Whether the queue is well below the size from which requests may be refused. The margin is
    /// for the one request that each connection may add regardless.
    pub(crate) fn has_short_queue(&self) -> bool {
        self.waiting.load(Ordering::Relaxed) < FREE_BYTES / 4
    }

    /// Records that an admitted request was answered or abandoned.
    pub(crate) fn ended(&self, bytes: u64) {
        self.waiting.fetch_sub(bytes, Ordering::Relaxed);
        self.requests.fetch_sub(1, Ordering::Relaxed);
        self.answered.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Records that the timer fired, and returns the time of the next tick. `None` suspends ticks
    /// until the next request; see [`Self::asked`].
    pub(crate) fn tick(&self, now: Millis) -> Option<Millis> {
        let due = Millis(self.due.load(Ordering::Relaxed));
        let lag_ms = if due == Millis(0) { 0 } else { now.since(due) };
        let rests = self.measure(lag_ms, now);
        let next = (!rests).then(|| now.plus(TICK_MS));
        self.due.store(next.map_or(0, |next| next.0), Ordering::Relaxed);
        self.rests.store(rests, Ordering::Relaxed);
        next
    }

    /// Waits for the first request after ticks were suspended.
    pub(crate) async fn asked(&self) {
        self.asked.notified().await;
    }

    /// Takes a sample. Returns whether the node was idle since the last tick, with no timer lag.
    fn measure(&self, lag_ms: u64, now: Millis) -> bool {
        let answered = self.answered();
        let is_shedding = self.is_shedding(now);
        let busy = self.has_queue() && (is_shedding || self.waiting() > FREE_BYTES);
        let mut last = self.last.lock();
        let before = std::mem::replace(&mut *last, Tick { at: now, answered, busy, lag_ms });
        drop(last);
        self.lag_ms.store(lag_ms.min(before.lag_ms), Ordering::Relaxed);
        self.lag_limit_ms.store(2 * lag_ms, Ordering::Relaxed);
        let idle = answered == before.answered && self.waiting() == 0;
        let took = now.since(before.at);
        let per_second = match (busy && before.busy, took) {
            (false, _) if is_shedding => self.per_second.load(Ordering::Relaxed),
            (false, _) => 0,
            (true, 0) => return false,
            (true, took) => {
                let now = (answered - before.answered).saturating_mul(1_000) / took;
                match self.per_second.load(Ordering::Relaxed) {
                    0 => now.max(1),
                    known => (known / 2 + now / 2).max(1),
                }
            }
        };
        self.per_second.store(per_second, Ordering::Relaxed);
        idle && lag_ms == 0 && !is_shedding
    }

    /// The total size of admitted requests.
    pub(crate) fn waiting(&self) -> u64 {
        self.waiting.load(Ordering::Relaxed)
    }

    /// Bytes of requests that were answered since the start.
    pub(crate) fn answered(&self) -> u64 {
        self.answered.load(Ordering::Relaxed)
    }

    /// The standing scheduling delay in milliseconds. An overdue timer counts before it fires if
    /// the previous one was late too. A caller implies load, so this resumes the ticks.
    pub(crate) fn lag_ms(&self, now: Millis) -> u64 {
        if self.rests.load(Ordering::Relaxed) && self.rests.swap(false, Ordering::Relaxed) {
            self.asked.notify_one();
        }
        self.measured_lag_ms(now)
    }

    /// As [`Self::lag_ms`], without resuming the ticks.
    pub(crate) fn measured_lag_ms(&self, now: Millis) -> u64 {
        let overdue = now.since(Millis(self.due.load(Ordering::Relaxed)));
        let grown = overdue.min(self.lag_limit_ms.load(Ordering::Relaxed));
        self.lag_ms.load(Ordering::Relaxed).max(grown)
    }

    /// How loaded the node is, in thousandths.
    pub(crate) fn load_permille(&self, now: Millis) -> u64 {
        let bytes = 1_000 * self.waiting() / self.max_bytes();
        let lag = 1_000 * self.measured_lag_ms(now) / FULL_LAG_MS;
        bytes.max(lag).min(1_000)
    }
}
