//! What each user asks of one node: their rate limits, and who is refused first under overload.

use std::collections::BTreeMap;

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
        };
    }

    fn excess(&self) -> Option<Excess> {
        let full = |name, level: u64, limit: u64| {
            (limit > 0 && level / 1_000 >= limit).then_some(Excess { name, limit })
        };
        full("requests per second for this user", self.requests, self.limits.requests)
            .or_else(|| full("bytes per second for this user", self.bytes, self.limits.bytes))
    }
}

/// The meters of the users that a node has served.
#[derive(Debug, Default)]
pub struct Usage(BTreeMap<String, Meter>);

impl Usage {
    /// Decides whether a user may start a request. A congested node refuses those above the average.
    ///
    /// # Errors
    /// The limit that the user has reached.
    pub fn admit(
        &mut self,
        user: &str,
        limits: RateLimits,
        is_congested: bool,
        now: Millis,
    ) -> Result<(), Excess> {
        let meter = match self.0.get_mut(user) {
            Some(meter) => meter,
            None => self.0.entry(user.to_owned()).or_default(),
        };
        meter.advance(limits, now);
        meter.excess().map_or(Ok(()), Err)?;
        let weight = meter.weight;
        if !is_congested || weight <= LIGHT_BYTES {
            return Ok(());
        }
        let active = self.0.values().filter(|it| now.since(it.updated) < ACTIVE_MS);
        let (users, total) =
            active.fold((0, 0), |(users, total), it| (users + 1, total + it.weight_at(now)));
        debug_assert!(users > 0, "this user is active");
        match weight > total / users {
            true => {
                Err(Excess { name: "percent of the node per user", limit: 100_u64.div_ceil(users) })
            }
            false => Ok(()),
        }
    }

    /// Counts admitted requests, or the bytes of their replies.
    pub fn charge(&mut self, user: &str, requests: u64, bytes: u64) {
        if let Some(meter) = self.0.get_mut(user) {
            meter.requests = meter.requests.saturating_add(requests * 1_000);
            meter.bytes = meter.bytes.saturating_add(bytes * 1_000);
            meter.weight += requests * REQUEST_BYTES + bytes;
        }
    }

    /// Forgets the users that no longer exist.
    pub fn retain(&mut self, exists: impl Fn(&str) -> bool) {
        self.0.retain(|user, _| exists(user));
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
        let (mut usage, mut served) = (Usage::default(), [0; N]);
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
        let (mut usage, limits) = (Usage::default(), RateLimits { requests: 0, bytes: 10 });
        usage.admit("ann", limits, false, Millis(0)).unwrap();
        usage.charge("ann", 1, 100);
        let excess = Excess { name: "bytes per second for this user", limit: 10 };
        assert_eq!(usage.admit("ann", limits, false, Millis(5_000)), Err(excess));
        assert_eq!(
            usage.admit("ann", RateLimits { bytes: 11, ..limits }, false, Millis(5_000)),
            Ok(())
        );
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
