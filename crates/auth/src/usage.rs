//! What each user asks of one node: their rate limits, and who is refused first under overload.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard};

use meridian_types::Millis;
use serde::{Deserialize, Serialize};

/// The bytes that weigh as much as one request.
const REQUEST_BYTES: u64 = 1 << 10;

/// A user with less recent weight than this cannot be the cause of an overload.
const LIGHT_BYTES: u64 = 64 * REQUEST_BYTES;

/// How long a user keeps a share of the node after a request.
const ACTIVE_MS: u64 = 60_000;

/// What a user may ask of each node. Zero sets no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct RateLimits {
    /// Requests per second.
    pub requests: u64,
    /// Bytes of requests and replies per second.
    pub bytes: u64,
}

/// Why a request is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Excess {
    /// The name of the limit, in the form of a unit.
    pub name: &'static str,
    /// Its value.
    pub limit: u64,
    /// The milliseconds until the user is within its limits; the maximum if that is unknown.
    pub wait_ms: u64,
}

/// One user's recent requests.
#[derive(Debug, Default)]
struct Meter {
    updated: Millis,
    limits: RateLimits,
    /// Leaky buckets, in thousandths. Each holds one second of its limit, and one request may overfill it.
    requests: u64,
    bytes: u64,
    /// The admitted weight, halved every second.
    weight: u64,
    /// Until then, a request waits with the promise to be admitted.
    reserved_until: Millis,
}

impl Meter {
    fn weight_at(&self, now: Millis) -> u64 {
        self.weight >> (now.0 / 1_000).saturating_sub(self.updated.0 / 1_000).min(63)
    }

    fn advance(&mut self, limits: RateLimits, now: Millis) {
        let passed = now.since(self.updated);
        let drained = |level: u64, old: u64, new: u64| match old == new && new > 0 {
            true => level.saturating_sub(new.saturating_mul(passed)),
            false => 0,
        };
        *self = Self {
            requests: drained(self.requests, self.limits.requests, limits.requests),
            bytes: drained(self.bytes, self.limits.bytes, limits.bytes),
            weight: self.weight_at(now),
            updated: now.max(self.updated),
            limits,
            reserved_until: self.reserved_until,
        };
    }

    fn excess(&self) -> Option<Excess> {
        let full = |name, level: u64, limit: u64| {
            let over = level.checked_sub(limit.checked_mul(1_000)?)?;
            Some(Excess { name, limit, wait_ms: over.checked_div(limit)?.saturating_add(1) })
        };
        let requests =
            full("requests per second for this user", self.requests, self.limits.requests);
        let bytes = full("bytes per second for this user", self.bytes, self.limits.bytes);
        requests.into_iter().chain(bytes).max_by_key(|it| it.wait_ms)
    }
}

/// The meters of the users that a node has served. A request locks only that of its user.
#[derive(Debug, Default)]
pub struct Usage(RwLock<BTreeMap<String, Mutex<Meter>>>);

fn lock(meter: &Mutex<Meter>) -> MutexGuard<'_, Meter> {
    meter.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Usage {
    fn meters(&self) -> RwLockReadGuard<'_, BTreeMap<String, Mutex<Meter>>> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Decides whether a user may start a request. A congested node refuses those above the average.
    ///
    /// # Errors
    /// The limit that the user has reached.
    pub fn admit(
        &self,
        user: &str,
        limits: RateLimits,
        is_congested: bool,
        now: Millis,
    ) -> Result<(), Excess> {
        if !self.meters().contains_key(user) {
            let mut meters = self.0.write().unwrap_or_else(PoisonError::into_inner);
            meters.entry(user.to_owned()).or_default();
        }
        let meters = self.meters();
        // The user may have been dropped meanwhile.
        let Some(mut meter) = meters.get(user).map(lock) else { return Ok(()) };
        meter.advance(limits, now);
        meter.excess().map_or(Ok(()), Err)?;
        let weight = meter.weight;
        drop(meter);
        if !is_congested || weight <= LIGHT_BYTES {
            return Ok(());
        }
        let others = meters.iter().filter(|(name, _)| *name != user).map(|(_, it)| lock(it));
        let active = others.filter(|it| now.since(it.updated) < ACTIVE_MS);
        let (users, total) =
            active.fold((1, weight), |(users, total), it| (users + 1, total + it.weight_at(now)));
        match weight > total / users {
            true => Err(Excess {
                name: "percent of the node per user",
                limit: 100_u64.div_ceil(users),
                wait_ms: u64::MAX,
            }),
            false => Ok(()),
        }
    }

    /// Promises a refused request its admission after `wait_ms`, so that the user's other requests
    /// cannot starve it. Only one at a time gets the promise, because its cost is still unknown.
    pub fn reserve(&self, user: &str, wait_ms: u64, now: Millis) -> bool {
        let meters = self.meters();
        let free = meters.get(user).map(lock).filter(|meter| meter.reserved_until < now);
        free.map(|mut meter| meter.reserved_until = now.plus(wait_ms)).is_some()
    }

    /// Counts the work of admitted requests.
    pub fn charge(&self, user: &str, requests: u64, bytes: u64) {
        if let Some(mut meter) = self.meters().get(user).map(lock) {
            meter.requests = meter.requests.saturating_add(requests * 1_000);
            meter.bytes = meter.bytes.saturating_add(bytes * 1_000);
            meter.weight += requests * REQUEST_BYTES + bytes;
        }
    }

    /// Forgets the users that no longer exist.
    pub fn retain(&self, exists: impl Fn(&str) -> bool) {
        self.0.write().unwrap_or_else(PoisonError::into_inner).retain(|user, _| exists(user));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many requests of 100 bytes each user gets in ten seconds, asking once in so many milliseconds.
    fn served<const N: usize>(
        pauses: [u64; N],
        limits: RateLimits,
        is_congested: impl Fn(u64) -> bool,
    ) -> [u64; N] {
        let (usage, mut served) = (Usage::default(), [0; N]);
        for now in 0..10_000 {
            for user in (0..N).filter(|user| now % pauses[*user] == 0) {
                if usage.admit(&user.to_string(), limits, is_congested(now), Millis(now)).is_ok() {
                    usage.charge(&user.to_string(), 1, 100);
                    served[user] += 1;
                }
            }
        }
        served
    }

    #[test]
    fn a_limit_allows_its_rate_and_a_burst_of_one_second() {
        for limits in
            [RateLimits { requests: 50, bytes: 0 }, RateLimits { requests: 80, bytes: 5_000 }]
        {
            assert_eq!(served([1, 20, 100], limits, |_| false), [550, 500, 100]);
        }
        assert_eq!(
            served([1], RateLimits { requests: u64::MAX, bytes: u64::MAX }, |_| false),
            [10_000]
        );
    }

    #[test]
    fn a_large_reply_is_paid_off_unless_the_limit_changes() {
        let (usage, limits) = (Usage::default(), RateLimits { requests: 0, bytes: 10 });
        usage.admit("ann", limits, false, Millis(0)).unwrap();
        usage.charge("ann", 1, 100);
        let excess = Excess { name: "bytes per second for this user", limit: 10, wait_ms: 4_001 };
        assert_eq!(usage.admit("ann", limits, false, Millis(5_000)), Err(excess));
        assert_eq!(
            usage.admit("ann", RateLimits { bytes: 11, ..limits }, false, Millis(5_000)),
            Ok(())
        );
    }

    #[test]
    fn a_refusal_tells_when_both_limits_admit_and_one_request_can_reserve_that_time() {
        let (usage, limits) = (Usage::default(), RateLimits { requests: 10, bytes: 100 });
        usage.admit("ann", limits, false, Millis(1)).unwrap();
        usage.charge("ann", 20, 400);
        assert_eq!(usage.admit("ann", limits, false, Millis(1)).unwrap_err().wait_ms, 3_001);
        assert!(usage.reserve("ann", 3_001, Millis(1)));
        assert!(usage.admit("ann", limits, false, Millis(3_001)).is_err());
        assert!(!usage.reserve("ann", 1, Millis(3_001)));
        assert_eq!(usage.admit("ann", limits, false, Millis(3_002)), Ok(()));
        assert!(usage.reserve("ann", 1, Millis(3_003)));
    }

    #[test]
    fn congestion_costs_only_the_heaviest_of_several_users() {
        let (unlimited, half_the_time) = (RateLimits::default(), |now| now % 500 >= 250);
        assert_eq!(served([1, 10, 1_000], unlimited, half_the_time), [5_000, 1_000, 10]);
        assert_eq!(served([1], unlimited, half_the_time), [10_000]);
        let [heavy, light] = served([1, 10], unlimited, |_| true);
        assert!(heavy >= light && light > 900, "{heavy} {light}");
    }
}
