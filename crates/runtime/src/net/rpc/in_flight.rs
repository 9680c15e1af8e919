//! The requests that wait for other nodes: their state machines by call number, and their timers.
//!
//! A machine is stepped under its own lock by the task that has the event: the one that started it,
//! its shard with a reply, or the shard's timer. Most requests end long before that fires, so the timer
//! knows only the earliest wake-up, and searches for the due requests.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use meridian_service::pool::Permit;
use meridian_types::Millis;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::net::rounds::shard_of;

/// The maximum number of waiting requests. Each holds its values until the last replica has replied
/// or has a hint, so this bounds memory: 16,384 requests of 1 KiB take 16 MiB.
pub(crate) const MAX_IN_FLIGHT: usize = 16_384;

/// The default size of waiting keys and values above which new requests are refused. The count alone
/// would not bound 8 MiB requests.
const MAX_BYTES_IN_FLIGHT: usize = 256 << 20;

/// Identifies a waiting request in internode messages.
pub(crate) type Call = u64;

/// Set in a call for which no client waits on other datacenters. Their replies may wait for a fuller frame.
pub(crate) const UNHURRIED: Call = 1 << 8;

/// Waiting requests of type `X`.
pub(crate) struct InFlight<X: ?Sized> {
    shards: Vec<Table<X>>,
    waiting: AtomicUsize,
    /// Those of them that a pool of their own bounds.
    exempt: AtomicUsize,
    bytes: AtomicUsize,
    max_bytes: AtomicUsize,
    closed: AtomicBool,
}

/// Keeps one request out of [`InFlight::counted`], until it is dropped.
pub(crate) struct Exempt<'a> {
    count: &'a AtomicUsize,
    _permit: Permit,
}

impl Drop for Exempt<'_> {
    fn drop(&mut self) {
        self.count.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The requests of one shard.
struct Table<X: ?Sized> {
    calls: Mutex<BTreeMap<Call, Held<X>>>,
    next: AtomicU64,
    /// No request is due before this time. It changes only under the lock of `calls`.
    alarm: AtomicU64,
    earlier: Notify,
}

/// A request and its size.
struct Held<X: ?Sized> {
    exchange: Arc<Mutex<X>>,
    bytes: usize,
    wakeup: Option<Millis>,
}

impl<X: ?Sized> InFlight<X> {
    /// Creates an empty table. `first` must differ between restarts, so that a late reply to the
    /// previous process matches no request.
    pub(super) fn new(first: Call, shards: usize) -> Self {
        let table = |_| Table {
            calls: Mutex::default(),
            next: AtomicU64::new(first),
            alarm: AtomicU64::new(u64::MAX),
            earlier: Notify::new(),
        };
        Self {
            shards: (0..shards).map(table).collect(),
            waiting: AtomicUsize::new(0),
            exempt: AtomicUsize::new(0),
            bytes: AtomicUsize::new(0),
            max_bytes: AtomicUsize::new(MAX_BYTES_IN_FLIGHT),
            closed: AtomicBool::new(false),
        }
    }

    pub(crate) fn limit_to(&self, bytes: usize) {
        self.max_bytes.store(bytes.max(1), Ordering::Relaxed);
    }

    pub(super) fn max_bytes(&self) -> usize {
        self.max_bytes.load(Ordering::Relaxed)
    }

    /// A new number with this lowest byte, which selects its shard.
    pub(super) fn next_call(&self, low: u8) -> Call {
        self.shard(low.into()).next.fetch_add(1, Ordering::Relaxed) << 9 | Call::from(low)
    }

    /// Whether there is room for another request.
    pub(super) fn has_room(&self) -> bool {
        self.counted() < MAX_IN_FLIGHT && self.bytes() < self.max_bytes()
    }

    pub(crate) fn len(&self) -> usize {
        self.waiting.load(Ordering::Relaxed)
    }

    /// The requests that count towards [`MAX_IN_FLIGHT`].
    pub(crate) fn counted(&self) -> usize {
        self.len().saturating_sub(self.exempt.load(Ordering::Relaxed))
    }

    /// Lets the caller's next request, which may wait for seconds, hold `permit` instead of a slot
    /// that reads and writes need.
    pub(crate) fn exempt(&self, permit: Permit) -> Exempt<'_> {
        self.exempt.fetch_add(1, Ordering::Relaxed);
        Exempt { count: &self.exempt, _permit: permit }
    }

    /// How full it is, in thousandths, by number or by bytes.
    pub(crate) fn fill_permille(&self) -> u64 {
        let permille = |part: usize, whole: usize| (1_000 * part / whole) as u64;
        permille(self.counted(), MAX_IN_FLIGHT).max(permille(self.bytes(), self.max_bytes()))
    }

    /// Bytes of the keys and values of those that wait.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Stores a request. If the table is closed, the request ends when the caller drops it.
    pub(super) fn insert(&self, call: Call, exchange: Arc<Mutex<X>>, bytes: usize) {
        let mut shard = self.shard(call).calls.lock();
        // Set before a shard is emptied under its lock, so no request stays behind.
        if self.closed.load(Ordering::Relaxed) {
            return;
        }
        self.waiting.fetch_add(1, Ordering::Relaxed);
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        if let Some(before) = shard.insert(call, Held { exchange, bytes, wakeup: None }) {
            self.forget(&before);
        }
    }

    fn forget(&self, held: &Held<X>) {
        self.waiting.fetch_sub(1, Ordering::Relaxed);
        self.bytes.fetch_sub(held.bytes, Ordering::Relaxed);
    }

    /// Drops all requests and accepts no more.
    pub(crate) fn close(&self) {
        self.closed.store(true, Ordering::Relaxed);
        for shard in &self.shards {
            let forgotten = std::mem::take(&mut *shard.calls.lock());
            forgotten.values().for_each(|held| self.forget(held));
        }
    }

    pub(super) fn get(&self, call: Call) -> Option<Arc<Mutex<X>>> {
        self.shard(call).calls.lock().get(&call).map(|held| Arc::clone(&held.exchange))
    }

    pub(super) fn remove(&self, call: Call) {
        let removed = self.shard(call).calls.lock().remove(&call);
        if let Some(held) = &removed {
            self.forget(held);
        }
    }

    /// All waiting requests at this moment.
    pub(super) fn all(&self) -> Vec<(Call, Arc<Mutex<X>>)> {
        let mut all = Vec::with_capacity(self.len());
        for shard in &self.shards {
            all.extend(shard.calls.lock().iter().map(|(call, x)| (*call, Arc::clone(&x.exchange))));
        }
        all
    }

    /// Sets or clears a request's wake-up.
    pub(super) fn schedule(&self, call: Call, wakeup: Option<Millis>) {
        let shard = self.shard(call);
        let mut calls = shard.calls.lock();
        let Some(held) = calls.get_mut(&call) else { return };
        held.wakeup = wakeup;
        if let Some(Millis(at)) = wakeup.filter(|at| at.0 < shard.alarm.load(Ordering::Relaxed)) {
            shard.alarm.store(at, Ordering::Relaxed);
            drop(calls);
            shard.earlier.notify_one();
        }
    }

    /// Clears and returns the due wake-ups of a shard, with the time until which its timer can sleep.
    pub(super) fn take_due(&self, shard: usize, now: Millis) -> (Vec<Call>, Option<Millis>) {
        let Table { calls, alarm, .. } = &self.shards[shard];
        let (mut calls, mut due, mut next) = (calls.lock(), Vec::new(), u64::MAX);
        match alarm.load(Ordering::Relaxed) {
            later if later > now.0 => next = later,
            _ => {
                for (call, Held { wakeup, .. }) in &mut *calls {
                    due.extend(wakeup.take_if(|at| *at <= now).map(|_| *call));
                    next = wakeup.map_or(next, |at| next.min(at.0));
                }
            }
        }
        alarm.store(next, Ordering::Relaxed);
        (due, (next < u64::MAX).then_some(Millis(next)))
    }

    /// Waits until a wake-up is set before the shard's timer.
    pub(super) async fn earlier(&self, shard: usize) {
        self.shards[shard].earlier.notified().await;
    }

    fn shard(&self, call: Call) -> &Table<X> {
        &self.shards[shard_of(call, self.shards.len())]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timer_finds_the_due_calls_of_its_shard_and_moves_only_for_an_earlier_one() {
        let table = InFlight::new(7, 2);
        for (call, at) in [(0, 20), (2, 40), (4, 50), (1, 10)] {
            table.insert(call, Arc::new(Mutex::new(())), 0);
            table.schedule(call, Some(Millis(at)));
        }
        table.remove(0);
        assert_eq!(table.take_due(0, Millis(15)), (vec![], Some(Millis(20))));
        assert_eq!(table.take_due(0, Millis(20)), (vec![], Some(Millis(40))));
        table.schedule(4, Some(Millis(30)));
        assert_eq!(table.take_due(0, Millis(21)), (vec![], Some(Millis(30))));
        assert_eq!(table.take_due(0, Millis(30)), (vec![4], Some(Millis(40))));
        table.schedule(2, None);
        assert_eq!(table.take_due(0, Millis(99)), (vec![], None));
        assert_eq!(table.take_due(1, Millis(99)), (vec![1], None));
    }

    #[test]
    fn a_closed_table_forgets_all_and_keeps_nothing() {
        let table = InFlight::new(7, 2);
        let waiting = Arc::new(Mutex::new(()));
        table.insert(1, Arc::clone(&waiting), 10);
        table.close();
        table.insert(2, Arc::clone(&waiting), 10);
        assert_eq!((table.len(), table.all().len(), Arc::strong_count(&waiting)), (0, 0, 1));
        assert_eq!(table.bytes(), 0);
    }

    #[test]
    fn counts_what_waits_once() {
        let table = InFlight::new(7, 2);
        let call = table.next_call(1);
        table.insert(call, Arc::new(Mutex::new(())), 7);
        table.insert(call, Arc::new(Mutex::new(())), 9);
        assert_eq!((table.len(), table.all().len(), table.bytes()), (1, 1, 9));
        table.remove(call);
        table.remove(call);
        assert_eq!((table.len(), table.bytes()), (0, 0));
        assert!(table.get(call).is_none() && table.has_room());
    }

    #[test]
    fn large_requests_fill_it_as_well_as_many() {
        let table = InFlight::new(7, 2);
        table.insert(1, Arc::new(Mutex::new(())), MAX_BYTES_IN_FLIGHT - 1);
        assert!(table.has_room());
        table.insert(2, Arc::new(Mutex::new(())), 1);
        assert!(!table.has_room());
        table.remove(1);
        assert!(table.has_room());
    }
}
