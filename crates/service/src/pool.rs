//! Shares a limited resource of a node between users (`docs/adr/0112-fair-pools.md`).
//!
//! A pool has a limit, which one holder may use up, and a reserve beyond it. A claim is granted if
//! its holder then has at most `limit / reserve` times what remains free. Below the limit that always
//! holds. Beyond it, the largest holder is refused first, and every holder leaves room for a smaller one.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};

use crate::RequestError;

/// A quarter of a small limit would leave no room for a third holder.
const MIN_RESERVE: usize = 16;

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
pub struct Pool(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    name: &'static str,
    limit: usize,
    reserve: usize,
    used: usize,
    /// No entry is zero.
    held: BTreeMap<Holder, usize>,
    /// The waiting claims of each holder, by ticket. No queue is empty.
    queues: BTreeMap<Holder, BTreeMap<u64, Waiting>>,
    last_ticket: u64,
}

#[derive(Debug)]
struct Waiting {
    units: usize,
    waker: Option<Waker>,
}

impl State {
    fn held_by(&self, holder: Holder) -> usize {
        self.held.get(&holder).copied().unwrap_or(0)
    }

    fn has_room(&self, holder: Holder, units: usize) -> bool {
        let Some(free) = (self.limit + self.reserve).checked_sub(self.used + units) else {
            return false;
        };
        // Adding one makes the last unit available, and is too little to take a holder past the limit.
        (self.held_by(holder) + units) as u128 * self.reserve as u128
            <= self.limit as u128 * (free as u128 + 1)
    }

    fn add(&mut self, holder: Holder, units: usize) {
        self.used += units;
        *self.held.entry(holder).or_default() += units;
    }

    fn remove(&mut self, holder: Holder, units: usize) {
        self.used -= units;
        match self.held_by(holder) - units {
            0 => self.held.remove(&holder),
            left => self.held.insert(holder, left),
        };
    }

    fn dequeue(&mut self, holder: Holder, ticket: u64) -> Option<Waiting> {
        let queue = self.queues.get_mut(&holder)?;
        let waiting = queue.remove(&ticket);
        if queue.is_empty() {
            self.queues.remove(&holder);
        }
        waiting
    }

    /// Grants waiting claims, the smallest holder's first. None overtakes a claim that does not fit
    /// yet, so a large one cannot starve.
    fn grant(&mut self) -> Vec<Waker> {
        let mut granted = Vec::new();
        loop {
            let heads = self.queues.iter().filter_map(|(holder, queue)| {
                let (ticket, waiting) = queue.first_key_value()?;
                Some((self.held_by(*holder), *ticket, *holder, waiting.units))
            });
            match heads.min() {
                Some((_, ticket, holder, units)) if self.has_room(holder, units) => {
                    self.add(holder, units);
                    granted.extend(self.dequeue(holder, ticket).and_then(|it| it.waker));
                }
                _ => return granted,
            }
        }
    }

    const fn refusal(&self) -> RequestError {
        RequestError::Overloaded { queue: self.name, limit: self.limit }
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
        Self(Arc::new(Mutex::new(State { name, limit, reserve, ..State::default() })))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Applies a change that may make room, and wakes the claims that get it.
    fn update(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.lock();
        change(&mut state);
        let granted = state.grant();
        drop(state);
        granted.into_iter().for_each(Waker::wake);
    }

    /// Changes the size. Existing permits stay valid.
    pub fn resize(&self, limit: usize, reserve: usize) {
        self.update(|state| (state.limit, state.reserve) = (limit, reserve));
    }

    /// The units that are held.
    #[must_use]
    pub fn used(&self) -> usize {
        self.lock().used
    }

    /// Claims units without waiting, regardless of the claims that wait.
    ///
    /// # Errors
    /// The holder has used up its share.
    pub fn try_claim(&self, holder: Holder, units: usize) -> Result<Permit, RequestError> {
        let mut state = self.lock();
        if !state.has_room(holder, units) {
            return Err(state.refusal());
        }
        state.add(holder, units);
        Ok(Permit { pool: self.clone(), holder, units, ticket: None })
    }

    /// Waits for units, at most those of the limit. The callers must be bounded by another limit.
    pub async fn claim(&self, holder: Holder, units: usize) -> Permit {
        let mut permit = Permit { pool: self.clone(), holder, units, ticket: None };
        self.update(|state| {
            state.last_ticket += 1;
            (permit.units, permit.ticket) = (units.min(state.limit), Some(state.last_ticket));
            let waiting = Waiting { units: permit.units, waker: None };
            state.queues.entry(holder).or_default().insert(state.last_ticket, waiting);
        });
        poll_fn(|cx| {
            let mut state = self.lock();
            let queued = state.queues.get_mut(&holder).zip(permit.ticket);
            let Some(waiting) = queued.and_then(|(queue, ticket)| queue.get_mut(&ticket)) else {
                return Poll::Ready(());
            };
            waiting.waker = Some(cx.waker().clone());
            Poll::Pending
        })
        .await;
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
        let mut state = self.pool.lock();
        state.remove(self.holder, self.units);
        if state.has_room(to, self.units) {
            self.holder = to;
        }
        state.add(self.holder, self.units);
        if self.holder == to { Ok(()) } else { Err(state.refusal()) }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.pool.update(|state| {
            if self.ticket.and_then(|ticket| state.dequeue(self.holder, ticket)).is_none() {
                state.remove(self.holder, self.units);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::task::{Context, Wake};

    use super::*;

    const ANN: Holder = Holder(1);
    const BOB: Holder = Holder(2);

    fn fill(pool: &Pool, holder: Holder) -> Vec<Permit> {
        std::iter::from_fn(|| pool.try_claim(holder, 1).ok()).collect()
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
            assert!(pool.used() <= limit + pool.lock().reserve);
            let refusal = RequestError::Overloaded { queue: "things", limit };
            assert_eq!(pool.try_claim(ANN, 1).unwrap_err(), refusal);
            drop(all);
            assert!(pool.used() == 0 && pool.lock().held.is_empty());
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
        assert_eq!(pool.lock().held, BTreeMap::from([(ANN, 4)]));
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
        assert!(pool.used() == 0 && pool.lock().queues.is_empty());
    }
}
