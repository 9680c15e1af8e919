//! Limits failed logins, so that passwords cannot be guessed quickly.
//!
//! A client over its limit is refused even with the right password; otherwise the refusal would
//! tell it which guesses are wrong. Limits are per source address, so that nobody can lock a user
//! out from elsewhere. Repeating one wrong password is no new guess and has a limit of its own: a
//! client with an outdated password does not block its neighbours.

use std::collections::BTreeMap;
use std::net::IpAddr;

use meridian_types::Millis;

/// A token bucket.
struct Rate {
    burst: u64,
    refill_ms: u64,
}

/// Failures of one user name from one address.
const PER_USER: Rate = Rate { burst: 10, refill_ms: 1_000 };
/// Failures from one address, beyond which it may cause no more hashing.
const PER_ADDRESS: Rate = Rate { burst: 50, refill_ms: 200 };

const MAX_BUCKETS: usize = 1 << 16;

/// One login attempt, as keyed hashes that reveal nothing about it.
#[derive(Clone, Copy, Debug)]
pub struct Attempt {
    address: u128,
    user: u128,
    guess: u128,
}

impl Attempt {
    /// `key` is a secret of this process. `generation` changes with the directory, because a wrong
    /// password may then have become right.
    #[must_use]
    pub fn new(key: &[u8; 32], peer: IpAddr, user: &[u8], secret: &[u8], generation: u64) -> Self {
        let source = match peer.to_canonical() {
            IpAddr::V4(address) => u128::from(address.to_bits()),
            // One host usually controls a whole /64.
            IpAddr::V6(address) => address.to_bits() | u128::from(u64::MAX),
        };
        let mut hasher = blake3::Hasher::new_keyed(key);
        let mut extend = |number: u64, bytes: &[u8]| {
            let mut hash = [0; 16];
            hasher.update(&number.to_be_bytes()).update(bytes).finalize_xof().fill(&mut hash);
            u128::from_be_bytes(hash)
        };
        let address = extend(0, &source.to_be_bytes());
        let user = extend(user.len() as u64, user);
        Self { address, user, guess: extend(generation, secret) }
    }
}

/// What to do with an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Check the secret, and report a failure with [`LoginLimiter::failed`].
    Check,
    /// The same secret has failed before.
    Wrong,
    /// Refuse the attempt without checking it.
    Throttled,
}

/// The recent failures on one node.
#[derive(Debug, Default)]
pub struct LoginLimiter {
    /// When each bucket will be full again.
    buckets: BTreeMap<u128, Millis>,
}

impl LoginLimiter {
    /// Decides whether an attempt may be checked.
    pub fn admit(&mut self, attempt: &Attempt, now: Millis) -> Verdict {
        let is_repeated = self.buckets.contains_key(&attempt.guess);
        if self.is_empty(attempt.user, &PER_USER, now)
            || self.is_empty(attempt.guess, &PER_USER, now)
        {
            Verdict::Throttled
        } else if is_repeated {
            self.take(attempt.guess, &PER_USER, now);
            Verdict::Wrong
        } else {
            Verdict::Check
        }
    }

    /// Whether the attempt's address may make this node compute a password hash.
    #[must_use]
    pub fn may_hash(&self, attempt: &Attempt, now: Millis) -> bool {
        !self.is_empty(attempt.address, &PER_ADDRESS, now)
    }

    /// Counts an attempt that was checked and failed.
    pub fn failed(&mut self, attempt: &Attempt, now: Millis) {
        self.take(attempt.address, &PER_ADDRESS, now);
        self.take(attempt.user, &PER_USER, now);
        self.take(attempt.guess, &PER_USER, now);
    }

    fn is_empty(&self, bucket: u128, rate: &Rate, now: Millis) -> bool {
        let limit = now.plus((rate.burst - 1) * rate.refill_ms);
        self.buckets.get(&bucket).is_some_and(|full| *full > limit)
    }

    fn take(&mut self, bucket: u128, rate: &Rate, now: Millis) {
        if self.buckets.len() >= MAX_BUCKETS && !self.buckets.contains_key(&bucket) {
            // The keys are secret hashes, so the next one is a victim that no client can choose.
            let next = self.buckets.range(bucket..).chain(&self.buckets).next();
            if let Some(victim) = next.map(|(key, _)| *key) {
                self.buckets.remove(&victim);
            }
        }
        let full = self.buckets.entry(bucket).or_insert(now);
        *full = now.max(*full).plus(rate.refill_ms);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn attempt(peer: &str, user: &str, secret: u64) -> Attempt {
        Attempt::new(&[1; 32], peer.parse().unwrap(), user.as_bytes(), &secret.to_be_bytes(), 0)
    }

    #[test]
    fn guesses_are_limited_per_address_and_user() {
        let (mut limiter, now) = (LoginLimiter::default(), Millis(5_000));
        for secret in 0..10 {
            let guess = attempt("2001:db8::1", "ann", secret);
            assert_eq!(limiter.admit(&guess, now), Verdict::Check);
            limiter.failed(&guess, now);
        }
        let next = attempt("2001:db8::2", "ann", 10);
        assert_eq!(limiter.admit(&next, now.plus(999)), Verdict::Throttled);
        assert_eq!(limiter.admit(&next, now.plus(1_000)), Verdict::Check);
        assert_eq!(limiter.admit(&attempt("2001:db8::1", "bob", 0), now), Verdict::Check);
        assert_eq!(limiter.admit(&attempt("2001:db8:1::1", "ann", 0), now), Verdict::Check);
    }

    #[test]
    fn an_outdated_password_throttles_only_itself() {
        let (mut limiter, now) = (LoginLimiter::default(), Millis(0));
        let outdated = attempt("10.0.0.1", "ann", 1);
        limiter.failed(&outdated, now);
        let verdicts: Vec<_> = (0..100).map(|_| limiter.admit(&outdated, now)).collect();
        assert_eq!(verdicts[..9], [Verdict::Wrong; 9]);
        assert_eq!(verdicts[9..], [Verdict::Throttled; 91]);
        assert_eq!(limiter.admit(&attempt("10.0.0.1", "ann", 2), now), Verdict::Check);
    }

    #[test]
    fn changing_names_exhaust_the_address_but_not_the_memory() {
        let (mut limiter, now) = (LoginLimiter::default(), Millis(0));
        for number in 0..50 {
            let guess = attempt("10.0.0.1", &number.to_string(), 0);
            assert!(limiter.may_hash(&guess, now));
            limiter.failed(&guess, now);
        }
        assert!(!limiter.may_hash(&attempt("10.0.0.1", "ann", 0), now));
        assert!(limiter.may_hash(&attempt("10.0.0.2", "ann", 0), now));
        (0..70_000).for_each(|bucket| limiter.take(bucket, &PER_USER, now));
        assert_eq!(limiter.buckets.len(), MAX_BUCKETS);
    }
}
