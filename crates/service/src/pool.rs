//! Shares a limited resource of a node between users (`docs/adr/0112-fair-pools.md`).
//!
//! A pool has a limit, which one holder may use up, and a reserve beyond it. A claim is granted if
//! its holder then has at most `limit / reserve` times what remains free. Below the limit that always
//! holds. Beyond it, the largest holder is refused first, and every holder leaves room for a smaller one.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};

use crate::RequestError;

/// A quarter of a small limit would leave no room for a third holder.
const MIN_RESERVE: usize = 16;

/// Holders share this many locks.
const STRIPES: usize = 16;

/// Whose share a claim counts against: a user or, where that is unknown, the source of the claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Holder(pub u64);

impl Holder {
    /// Work of the cluster itself, and calls from a program that embeds the node.
    pub const NODE: Self = Self(0);

    /// The holder with this name or address.
    #[must_use]
    pub fn of(name: impl Hash) -> Self {
        let mut hasher = DefaultHasher::new();
        name.hash(&mut hasher);
        Self(hasher.finish())
    }
}

/// A handle to a pool.
#[derive(Clone, Debug)]
pub struct Pool(Arc<Shared>);

/// A claim that need not wait locks only its holder's stripe.
#[derive(Debug, Default)]
struct Shared {
    name: &'static str,
    limit: AtomicUsize,
    reserve: AtomicUsize,
    used: AtomicUsize,
    /// A holder without permits has no entry.
    held: [Mutex<BTreeMap<Holder, usize>>; STRIPES],
    line: Mutex<Line>,
    /// A claim sets this before it looks for room, and a permit reads it after it has made some.
    has_waiting: AtomicBool,
}

#[derive(Debug, Default)]
struct Line {
    /// The waiting claims of each holder, by ticket. No queue is empty.
    queues: BTreeMap<Holder, BTreeMap<u64, Waiting>>,
    last_ticket: u64,
}

#[derive(Debug)]
struct Waiting {
    units: usize,
    waker: Option<Waker>,
}

impl Line {
    fn dequeue(&mut self, holder: Holder, ticket: u64) -> Option<Waiting> {
        let queue = self.queues.get_mut(&holder)?;
        let waiting = queue.remove(&ticket);
        if queue.is_empty() {
            self.queues.remove(&holder);
        }
        waiting
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Shared {
    fn stripe(&self, holder: Holder) -> MutexGuard<'_, BTreeMap<Holder, usize>> {
        lock(&self.held[usize::from(holder.0.to_le_bytes()[0]) % STRIPES])
    }

    /// Gives units to a holder that has room for them. So many of them are `new` to the pool.
    fn add(&self, holder: Holder, units: usize, new: usize) -> Result<(), RequestError> {
        let (limit, reserve) = (self.limit.load(SeqCst), self.reserve.load(SeqCst));
        let mut held = self.stripe(holder);
        let total = held.get(&holder).unwrap_or(&0) + units;
        let fit = |used| {
            let free = (limit + reserve).checked_sub(used + new)?;
            // Adding one makes the last unit available, and is too little to take a holder past the limit.
            let has_room = total as u128 * reserve as u128 <= limit as u128 * (free as u128 + 1);
            has_room.then_some(used + new)
        };
        let refusal = RequestError::Overloaded { queue: self.name, limit };
        self.used.try_update(SeqCst, SeqCst, fit).or(Err(refusal))?;
        held.insert(holder, total);
        Ok(())
    }

    fn take_from(&self, holder: Holder, units: usize) {
        let mut held = self.stripe(holder);
        match held.get(&holder).unwrap_or(&0) - units {
            0 => held.remove(&holder),
            left => held.insert(holder, left),
        };
    }

    /// Grants waiting claims, the smallest holder's first. None overtakes a claim that does not fit
    /// yet, so a large one cannot starve.
    fn grant(&self) {
        if !self.has_waiting.load(SeqCst) {
            return;
        }
        let (mut line, mut granted) = (lock(&self.line), Vec::new());
        loop {
            let heads = line.queues.iter().filter_map(|(holder, queue)| {
                let (ticket, waiting) = queue.first_key_value()?;
                let held = self.stripe(*holder).get(holder).copied().unwrap_or(0);
                Some((held, *ticket, *holder, waiting.units))
            });
            match heads.min() {
                Some((_, ticket, holder, units)) if self.add(holder, units, units).is_ok() => {
                    granted.extend(line.dequeue(holder, ticket).and_then(|it| it.waker));
                }
                _ => break,
            }
        }
        self.has_waiting.store(!line.queues.is_empty(), SeqCst);
        drop(line);
        granted.into_iter().for_each(Waker::wake);
    }
}

impl Pool {
    /// A pool with the usual reserve. `name` is the unit of the limit, for error messages.
    #[must_use]
    pub fn new(name: &'static str, limit: usize) -> Self {
        // A configured limit may be any number.
        let limit = limit.min(usize::MAX / 4);
        Self::with_reserve(name, limit, (limit / 4).max(limit.min(MIN_RESERVE)))
    }

    /// Without a reserve, a pool only orders the claims that wait.
    #[must_use]
    pub fn with_reserve(name: &'static str, limit: usize, reserve: usize) -> Self {
        let (limit, reserve) = (limit.into(), reserve.into());
        Self(Arc::new(Shared { name, limit, reserve, ..Shared::default() }))
    }

    /// Changes the size. Existing permits stay valid.
    pub fn resize(&self, limit: usize, reserve: usize) {
        self.0.limit.store(limit, SeqCst);
        self.0.reserve.store(reserve, SeqCst);
        self.0.grant();
    }

    /// The units that are held.
    #[must_use]
    pub fn used(&self) -> usize {
        self.0.used.load(SeqCst)
    }

    /// Claims units without waiting, regardless of the claims that wait.
    ///
    /// # Errors
    /// The holder has used up its share.
    pub fn try_claim(&self, holder: Holder, units: usize) -> Result<Permit, RequestError> {
        self.0.add(holder, units, units)?;
        Ok(Permit { pool: self.clone(), holder, units, ticket: None })
    }

    /// Waits for units, at most those of the limit. The callers must be bounded by another limit.
    pub async fn claim(&self, holder: Holder, units: usize) -> Permit {
        let units = units.min(self.0.limit.load(SeqCst));
        if !self.0.has_waiting.load(SeqCst)
            && let Ok(permit) = self.try_claim(holder, units)
        {
            return permit;
        }
        let ticket = {
            let Line { queues, last_ticket } = &mut *lock(&self.0.line);
            *last_ticket += 1;
            queues.entry(holder).or_default().insert(*last_ticket, Waiting { units, waker: None });
            self.0.has_waiting.store(true, SeqCst);
            *last_ticket
        };
        let mut permit = Permit { pool: self.clone(), holder, units, ticket: Some(ticket) };
        self.0.grant();
        poll_fn(|cx| {
            let mut line = lock(&self.0.line);
            let Some(waiting) = line.queues.get_mut(&holder).and_then(|it| it.get_mut(&ticket))
            else {
                return Poll::Ready(());
            };
            waiting.waker = Some(cx.waker().clone());
            Poll::Pending
        })
        .await;
        permit.ticket = None;
        permit
    }
}

/// Units of a pool, until it is dropped.
#[derive(Debug)]
pub struct Permit {
    pool: Pool,
    holder: Holder,
    units: usize,
    /// The claim still waits while the holder's queue has this ticket.
    ticket: Option<u64>,
}

impl Permit {
    /// Passes the units to another holder.
    ///
    /// # Errors
    /// That holder has used up its share. The permit stays as it was.
    pub fn transfer(&mut self, to: Holder) -> Result<(), RequestError> {
        if to != self.holder {
            self.pool.0.add(to, self.units, 0)?;
            self.pool.0.take_from(std::mem::replace(&mut self.holder, to), self.units);
        }
        Ok(())
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let pool = &self.pool.0;
        if self.ticket.and_then(|it| lock(&pool.line).dequeue(self.holder, it)).is_none() {
            pool.take_from(self.holder, self.units);
            pool.used.fetch_sub(self.units, SeqCst);
        }
        pool.grant();
    }
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;
    use std::sync::atomic::Ordering;
    use std::task::{Context, Wake};

    use super::*;

    const ANN: Holder = Holder(1);
    const BOB: Holder = Holder(2);

    fn fill(pool: &Pool, holder: Holder) -> Vec<Permit> {
        std::iter::from_fn(|| pool.try_claim(holder, 1).ok()).collect()
    }

    fn held_in(pool: &Pool) -> BTreeMap<Holder, usize> {
        pool.0.held.iter().flat_map(|stripe| lock(stripe).clone()).collect()
    }

    /// A claim that is polled again only after it was woken.
    struct Claim<'a>(Pin<Box<dyn Future<Output = Permit> + 'a>>, Arc<Woken>);

    struct Woken(AtomicBool);

    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    impl<'a> Claim<'a> {
        fn waiting(pool: &'a Pool, holder: Holder, units: usize) -> Self {
            let mut claim = Self(Box::pin(pool.claim(holder, units)), Arc::new(Woken(true.into())));
            assert!(claim.granted().is_none());
            claim
        }

        fn granted(&mut self) -> Option<Permit> {
            let waker = self.1.0.swap(false, Ordering::Relaxed).then(|| self.1.clone().into())?;
            match self.0.as_mut().poll(&mut Context::from_waker(&waker)) {
                Poll::Ready(permit) => Some(permit),
                Poll::Pending => None,
            }
        }
    }

    #[test]
    fn one_holder_gets_exactly_the_limit_and_leaves_room_for_others() {
        for limit in (1..200).chain([1_024, 10_000]) {
            let pool = Pool::new("things", limit);
            let all = [1, 2, 3].map(|holder| fill(&pool, Holder(holder)));
            assert_eq!(all[0].len(), limit);
            assert!(!all[1].is_empty() && (limit == 1 || !all[2].is_empty()), "{limit}");
            assert!(pool.used() <= limit + pool.0.reserve.load(SeqCst));
            let refusal = RequestError::Overloaded { queue: "things", limit };
            assert_eq!(pool.try_claim(ANN, 1).unwrap_err(), refusal);
            drop(all);
            assert!(pool.used() == 0 && held_in(&pool).is_empty());
        }
    }

    #[test]
    fn a_holder_is_refused_only_beyond_the_limit_and_after_larger_ones() {
        for (ann, bob) in (0..=100).flat_map(|ann| (0..=ann).map(move |bob| (ann, bob))) {
            let pool = Pool::new("things", 100);
            let held = (pool.try_claim(ANN, ann), pool.try_claim(BOB, bob));
            assert!(held.0.is_ok() && (held.1.is_ok() || ann + bob > 100));
            assert!(pool.try_claim(BOB, 1).is_ok() || pool.try_claim(ANN, 1).is_err());
        }
    }

    #[test]
    fn a_permit_passes_only_to_a_holder_with_room() {
        let pool = Pool::new("things", 4);
        let mut held = fill(&pool, ANN);
        let mut permit = pool.try_claim(Holder::NODE, 1).unwrap();
        assert!(permit.transfer(ANN).is_err());
        held.pop();
        permit.transfer(ANN).unwrap();
        assert_eq!(held_in(&pool), BTreeMap::from([(ANN, 4)]));
    }

    #[test]
    fn the_smallest_holder_waits_least_even_for_a_large_claim() {
        let pool = Pool::with_reserve("things", 3, 0);
        let mut held = fill(&pool, ANN);
        let (mut ann, mut bob) = (Claim::waiting(&pool, ANN, 1), Claim::waiting(&pool, BOB, 2));
        held.pop();
        assert!(ann.granted().is_none() && bob.granted().is_none());
        held.pop();
        let permit = bob.granted().unwrap();
        assert!(ann.granted().is_none());
        drop(permit);
        assert!(ann.granted().is_some());
    }

    #[test]
    fn a_cancelled_claim_holds_nothing_whether_or_not_it_was_granted() {
        let pool = Pool::with_reserve("things", 1, 0);
        let held = fill(&pool, ANN);
        let [first, second, mut third] = [1, 1, 9].map(|units| Claim::waiting(&pool, BOB, units));
        drop((first, held));
        drop(second);
        assert!(third.granted().is_some());
        assert!(pool.used() == 0 && lock(&pool.0.line).queues.is_empty());
    }
}
