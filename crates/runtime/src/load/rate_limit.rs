//! The byte rates of pulls and verification, which an operator can change at run time.

use meridian_types::{Millis, NodeId};
use parking_lot::Mutex;

use super::Load;

/// The most bytes that are owed. A sender cannot hold a page back for long, so it may exceed its rate.
const MAX_DEBT: u64 = 64 << 20;

/// A waiting task notices a new rate within this time.
const LONGEST_PAUSE_MS: u64 = 500;

/// Whether this node pulls rows or serves them.
#[derive(Clone, Copy)]
pub(crate) enum Direction {
    In,
    Out,
}

/// A leaky bucket. Work is charged when its size is known, and delays the work that follows.
#[derive(Debug, Default)]
pub(crate) struct RateLimit(Mutex<Bucket>);

#[derive(Debug, Default)]
struct Bucket {
    /// 0 is no limit.
    bytes_per_second: u64,
    debt: u64,
    at: Millis,
}

/// The limits for all peers together. Those of pulls are indexed by [`Direction`].
#[derive(Debug, Default)]
pub(crate) struct RateLimits {
    pub(crate) local: [RateLimit; 2],
    pub(crate) remote: [RateLimit; 2],
    pub(crate) verification: RateLimit,
}

impl RateLimit {
    pub(crate) fn set(&self, bytes_per_second: u64) {
        self.0.lock().bytes_per_second = bytes_per_second;
    }

    /// The bytes per second, if they are limited.
    pub(crate) fn get(&self) -> Option<u64> {
        Some(self.0.lock().bytes_per_second).filter(|rate| *rate > 0)
    }

    /// Adds bytes, and returns the milliseconds until all are paid for.
    fn charge(&self, bytes: u64, now: Millis) -> u64 {
        let Bucket { bytes_per_second: rate, debt, at } = &mut *self.0.lock();
        let paid = rate.saturating_mul(now.since(*at)) / 1_000;
        let most = if *rate == 0 { 0 } else { MAX_DEBT };
        (*debt, *at) = (debt.saturating_sub(paid).saturating_add(bytes).min(most), now.max(*at));
        (*debt * 1_000).checked_div(*rate).unwrap_or(0)
    }
}

impl Load {
    /// Charges pulled rows, and returns the milliseconds until more may follow.
    pub(crate) fn charge(&self, direction: Direction, peer: NodeId, bytes: u64) -> u64 {
        self.limit_of(direction, peer).charge(bytes, self.env.now())
    }

    /// Waits until another page may be pulled from a peer.
    pub(crate) async fn await_turn(&self, peer: NodeId) {
        self.pay(self.limit_of(Direction::In, peer), 0).await;
    }

    /// Charges the bytes that all replicas have read, and waits until verification may continue.
    pub(crate) async fn throttle_verification(&self, bytes: u64) {
        self.pay(&self.rate_limits.verification, bytes).await;
        self.throttle_repair(bytes).await;
    }

    fn limit_of(&self, direction: Direction, peer: NodeId) -> &RateLimit {
        let RateLimits { local, remote, .. } = &self.rate_limits;
        &(if self.cluster.is_near(peer) { local } else { remote })[direction as usize]
    }

    /// Waits for the present debt only, so that later work cannot starve this task.
    async fn pay(&self, limit: &RateLimit, bytes: u64) {
        let mut left = limit.charge(bytes, self.env.now());
        while left > 0 {
            let pause = left.min(LONGEST_PAUSE_MS);
            self.env.pause(pause).await;
            left = (left - pause).min(limit.charge(0, self.env.now()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_debt_is_paid_at_the_current_rate_and_idle_time_earns_nothing() {
        let limit = RateLimit::default();
        assert_eq!(limit.charge(1 << 30, Millis(0)), 0);
        limit.set(1_000);
        assert_eq!(limit.charge(5_000, Millis(60_000)), 5_000);
        assert_eq!(limit.charge(1_000, Millis(62_000)), 4_000);
        limit.set(8_000);
        assert_eq!(limit.charge(0, Millis(62_000)), 500);
    }
}
