//! The requests that wait for other nodes: their state machines by call number, and their timers.
//!
//! A machine is stepped under its own lock by the task that has the event: the one that started it,
//! a link task with a reply, or the timer task. There is no mailbox in between.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use meridian_types::Millis;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// The number of lock shards, so that workers rarely contend. A power of two.
const SHARDS: usize = 32;

/// The maximum number of waiting requests. Each holds its values until the last replica has replied
/// or has a hint, so this bounds memory: 16,384 requests of 1 KiB take 16 MiB.
pub(crate) const MAX_IN_FLIGHT: usize = 16_384;

/// The default size of waiting keys and values above which new requests are refused. The count alone
/// would not bound 8 MiB requests.
const MAX_BYTES_IN_FLIGHT: usize = 256 << 20;

/// Identifies a waiting request in internode messages.
pub(crate) type Call = u64;

/// Waiting requests of type `X`.
pub(crate) struct InFlight<X: ?Sized> {
    shards: [Mutex<BTreeMap<Call, Held<X>>>; SHARDS],
    next: AtomicU64,
    waiting: AtomicUsize,
    bytes: AtomicUsize,
    max_bytes: AtomicUsize,
    closed: AtomicBool,
    timers: Timers,
}

/// A request and its size.
struct Held<X: ?Sized> {
    exchange: Arc<Mutex<X>>,
    bytes: usize,
}

impl<X: ?Sized> InFlight<X> {
    /// Creates an empty table. `first` must differ between restarts, so that a late reply to the
    /// previous process matches no request.
    pub(super) fn new(first: Call) -> Self {
        Self {
            shards: std::array::from_fn(|_| Mutex::default()),
            next: AtomicU64::new(first),
            waiting: AtomicUsize::new(0),
            bytes: AtomicUsize::new(0),
            max_bytes: AtomicUsize::new(MAX_BYTES_IN_FLIGHT),
            closed: AtomicBool::new(false),
            timers: Timers::default(),
        }
    }

    pub(crate) fn limit_to(&self, bytes: usize) {
        self.max_bytes.store(bytes.max(1), Ordering::Relaxed);
    }

    pub(super) fn max_bytes(&self) -> usize {
        self.max_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn next_call(&self) -> Call {
        self.next.fetch_add(1, Ordering::Relaxed)
    }

    /// Whether there is room for another request.
    pub(super) fn has_room(&self) -> bool {
        self.waiting.load(Ordering::Relaxed) < MAX_IN_FLIGHT && self.bytes() < self.max_bytes()
    }

    pub(crate) fn len(&self) -> usize {
        self.waiting.load(Ordering::Relaxed)
    }

    /// How full it is, in thousandths, by number or by bytes.
    pub(crate) fn fill_permille(&self) -> u64 {
        let permille = |part: usize, whole: usize| (1_000 * part / whole) as u64;
        permille(self.len(), MAX_IN_FLIGHT).max(permille(self.bytes(), self.max_bytes()))
    }

    /// Bytes of the keys and values of those that wait.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Stores a request. If the table is closed, the request ends when the caller drops it.
    pub(super) fn insert(&self, call: Call, exchange: Arc<Mutex<X>>, bytes: usize) {
        let mut shard = self.shard(call).lock();
        // Set before a shard is emptied under its lock, so no request stays behind.
        if self.closed.load(Ordering::Relaxed) {
            return;
        }
        self.waiting.fetch_add(1, Ordering::Relaxed);
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        if let Some(before) = shard.insert(call, Held { exchange, bytes }) {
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
            let forgotten = std::mem::take(&mut *shard.lock());
            forgotten.values().for_each(|held| self.forget(held));
        }
    }

    pub(super) fn get(&self, call: Call) -> Option<Arc<Mutex<X>>> {
        self.shard(call).lock().get(&call).map(|held| Arc::clone(&held.exchange))
    }

    pub(super) fn remove(&self, call: Call) {
        let removed = self.shard(call).lock().remove(&call);
        if let Some(held) = &removed {
            self.forget(held);
        }
    }

    /// All waiting requests at this moment.
    pub(super) fn all(&self) -> Vec<(Call, Arc<Mutex<X>>)> {
        let mut all = Vec::with_capacity(self.len());
        for shard in &self.shards {
            all.extend(shard.lock().iter().map(|(call, x)| (*call, Arc::clone(&x.exchange))));
        }
        all
    }

    pub(super) fn timers(&self) -> &Timers {
        &self.timers
    }

    fn shard(&self, call: Call) -> &Mutex<BTreeMap<Call, Held<X>>> {
        let at = usize::try_from(call % SHARDS as u64).unwrap_or(0);
        &self.shards[at]
    }
}

/// The next wake-up time of each waiting request.
#[derive(Default)]
pub(crate) struct Timers {
    due: Mutex<Due>,
    earlier: Notify,
}

#[derive(Default)]
struct Due {
    calls: BTreeSet<(Millis, Call)>,
    /// When the timer task wakes next; `None` if it sleeps indefinitely.
    sleeps_until: Option<Millis>,
}

impl Timers {
    /// Moves a request's wake-up from one time to another.
    pub(super) fn reschedule(&self, call: Call, from: Option<Millis>, to: Option<Millis>) {
        if from == to {
            return;
        }
        let mut due = self.due.lock();
        if let Some(at) = from {
            due.calls.remove(&(at, call));
        }
        let Some(at) = to else { return };
        due.calls.insert((at, call));
        if due.sleeps_until.is_none_or(|until| at < until) {
            due.sleeps_until = Some(at);
            drop(due);
            self.earlier.notify_one();
        }
    }

    /// Removes a request that is due, or returns the time until which the timer task can sleep.
    pub(super) fn pop_due(&self, now: Millis) -> Result<Call, Option<Millis>> {
        let mut due = self.due.lock();
        let first = due.calls.first().copied();
        match first {
            Some((at, call)) if at <= now => {
                due.calls.pop_first();
                Ok(call)
            }
            first => {
                // The sleep is extended only after it ends. Most requests finish long before their
                // deadline, and this avoids moving the sleep for each.
                let next = first.map(|(at, _)| at);
                let asleep = due.sleeps_until.filter(|until| *until > now);
                due.sleeps_until = match (next, asleep) {
                    (Some(next), Some(asleep)) => Some(next.min(asleep)),
                    (next, asleep) => asleep.or(next),
                };
                Err(due.sleeps_until)
            }
        }
    }

    /// Waits until a timer is set earlier than the current sleep.
    pub(crate) async fn earlier(&self) {
        self.earlier.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wake_ups_come_in_order_and_move() {
        let timers = Timers::default();
        timers.reschedule(1, None, Some(Millis(30)));
        timers.reschedule(2, None, Some(Millis(20)));
        timers.reschedule(1, Some(Millis(30)), Some(Millis(10)));
        assert_eq!(timers.pop_due(Millis(5)), Err(Some(Millis(10))));
        assert_eq!(timers.pop_due(Millis(25)), Ok(1));
        assert_eq!(timers.pop_due(Millis(25)), Ok(2));
        assert_eq!(timers.pop_due(Millis(99)), Err(None));
    }

    #[test]
    fn a_sleep_moves_for_an_earlier_time_only() {
        let timers = Timers::default();
        timers.reschedule(1, None, Some(Millis(20)));
        assert_eq!(timers.pop_due(Millis(5)), Err(Some(Millis(20))));
        timers.reschedule(1, Some(Millis(20)), None);
        timers.reschedule(2, None, Some(Millis(40)));
        assert_eq!(timers.pop_due(Millis(6)), Err(Some(Millis(20))), "it sleeps already");
        assert_eq!(timers.pop_due(Millis(20)), Err(Some(Millis(40))));
        timers.reschedule(3, None, Some(Millis(30)));
        assert_eq!(timers.pop_due(Millis(21)), Err(Some(Millis(30))));
        assert_eq!(timers.pop_due(Millis(30)), Ok(3));
        timers.reschedule(2, Some(Millis(40)), None);
        assert_eq!(timers.pop_due(Millis(31)), Err(None));
    }

    #[test]
    fn a_closed_table_forgets_all_and_keeps_nothing() {
        let table = InFlight::new(7);
        let waiting = Arc::new(Mutex::new(()));
        table.insert(1, Arc::clone(&waiting), 10);
        table.close();
        table.insert(2, Arc::clone(&waiting), 10);
        assert_eq!((table.len(), table.all().len(), Arc::strong_count(&waiting)), (0, 0, 1));
        assert_eq!(table.bytes(), 0);
    }

    #[test]
    fn counts_what_waits_once() {
        let table = InFlight::new(7);
        let call = table.next_call();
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
        let table = InFlight::new(7);
        table.insert(1, Arc::new(Mutex::new(())), MAX_BYTES_IN_FLIGHT - 1);
        assert!(table.has_room());
        table.insert(2, Arc::new(Mutex::new(())), 1);
        assert!(!table.has_room());
        table.remove(1);
        assert!(table.has_room());
    }
}
