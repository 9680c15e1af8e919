//! Decides when a merge may run on a blocking thread, so that no function can stop another.
//!
//! Each function has one slot of its own in every class, and competes for the others. Memory is too
//! scarce to give each function some. A part of it is therefore an *express lane*, which a long merge
//! must leave when another function waits.
//!
//! Only admitted requests and background tasks wait here, which bounds the queues.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use futures::future::{Either, select};
use meridian_service::pool::{Holder, Permit, Pool};
use meridian_types::Millis;
use parking_lot::Mutex;
use tokio::sync::{Mutex as AsyncMutex, OwnedMutexGuard};

use super::Merged;
use super::cache::Key;
use crate::env::account;

/// The slots that one function can hold in each [`Class`], including its own.
const SLOTS: [usize; 4] = [16, 4, 2, 32];

/// The registrations that are checked at once.
const CHECKS: usize = 4;

/// A merge of JSON needs about so many times its input.
const MEMORY_PER_BYTE: u64 = 16;

/// The node's memory budget is divided into so many parts. No merge counts as more than the express
/// lane, and a compaction takes all the rest.
const PARTS: usize = 256;
const EXPRESS_PARTS: usize = PARTS / 4;
const MAIN_PARTS: usize = PARTS - EXPRESS_PARTS;
const MAX_FUNCTION_PARTS: usize = PARTS / 2;

/// How long a merge may stay in the express lane while another function waits.
const EXPRESS_MS: u64 = 100;

/// The budget of a node that was given none.
const DEFAULT_BUDGET_BYTES: u64 = 4 << 30;

/// A merge's time grows with its input, so the classes keep small keys from waiting for large ones.
#[derive(Clone, Copy, Debug)]
pub(super) enum Class {
    Small,
    Medium,
    Large,
    /// A step of an index's upkeep or of a query, which merges several rows.
    Index,
}

impl Class {
    pub(super) const fn of(bytes: usize) -> Self {
        match bytes {
            _ if bytes <= 64 << 10 => Self::Small,
            _ if bytes <= 2 << 20 => Self::Medium,
            _ => Self::Large,
        }
    }
}

/// The lanes whose memory a merge may take.
#[derive(Clone, Copy)]
pub(super) enum Lanes {
    Both,
    /// It has had to leave the express lane. It is never interrupted again, so it will finish.
    Main,
}

/// What belongs to one version of a function.
pub(super) struct Share {
    function: Holder,
    slots: [Pool; SLOTS.len()],
    /// Limits what it takes of both lanes.
    memory: Pool,
    /// Has a reference for each of its merges that waits for the express lane.
    waiting: Arc<()>,
}

impl Share {
    pub(super) fn new(function: &str) -> Self {
        Self {
            function: Holder::of(function),
            slots: SLOTS.map(|_| pool(1)),
            memory: pool(MAX_FUNCTION_PARTS),
            waiting: Arc::default(),
        }
    }

    /// The users of a function take turns, as the functions do.
    fn holder(&self) -> Holder {
        account::holder().map_or(self.function, |user| Holder::of((self.function.0, user.0)))
    }
}

/// The memory of a running merge. The default is none.
#[derive(Default)]
pub(super) struct Memory {
    _permits: Option<[Permit; 2]>,
    is_express: bool,
    /// When the merge first asked whether it must yield.
    since: Cell<Option<Millis>>,
    has_yielded: Cell<bool>,
}

impl Memory {
    /// Whether a merge failed because it had to yield. That says nothing about its siblings.
    pub(super) fn has_interrupted(&self, merged: &Merged) -> bool {
        self.has_yielded.get() && merged.is_err()
    }
}

fn pool(units: usize) -> Pool {
    Pool::with_reserve("merges", units, 0)
}

pub(crate) struct MergeQueue {
    slots: [Pool; SLOTS.len()],
    checks: Pool,
    main: Pool,
    express: Pool,
    /// Has a reference for each merge that waits for the express lane.
    waiting: Arc<()>,
    part_bytes: AtomicU64,
    pending: Mutex<BTreeMap<Key, Weak<AsyncMutex<Option<Merged>>>>>,
}

impl MergeQueue {
    pub(super) fn new() -> Self {
        Self {
            slots: SLOTS.map(|slots| pool(slots - 1)),
            checks: pool(CHECKS),
            main: pool(MAIN_PARTS),
            express: pool(EXPRESS_PARTS),
            waiting: Arc::default(),
            part_bytes: AtomicU64::new(DEFAULT_BUDGET_BYTES / PARTS as u64),
            pending: Mutex::default(),
        }
    }

    pub(super) fn set_budget(&self, bytes: u64) {
        self.part_bytes.store((bytes / PARTS as u64).max(1), Ordering::Relaxed);
    }

    /// Locks the result that concurrent callers with this key share. A caller that finds it empty
    /// runs the merge and fills it.
    pub(super) async fn lock(&self, key: Key) -> OwnedMutexGuard<Option<Merged>> {
        let shared = {
            let mut pending = self.pending.lock();
            pending.retain(|_, shared| shared.strong_count() > 0);
            let shared = pending.get(&key).and_then(Weak::upgrade).unwrap_or_default();
            pending.insert(key, Arc::downgrade(&shared));
            shared
        };
        shared.lock_owned().await
    }

    /// Waits for the function's own slot or a shared one. The holder that has the fewest goes first.
    pub(super) async fn slot(&self, share: &Share, class: Class) -> Permit {
        let [own, shared] =
            [&share.slots, &self.slots].map(|it| it[class as usize].claim(share.holder(), 1));
        select(pin!(own), pin!(shared)).await.factor_first().0
    }

    /// Waits for the memory to merge so many bytes.
    pub(super) async fn memory(&self, share: &Share, bytes: usize, lanes: Lanes) -> Memory {
        let parts = bytes as u64 * MEMORY_PER_BYTE / self.part_bytes.load(Ordering::Relaxed);
        let parts = usize::try_from(parts).unwrap_or(usize::MAX).min(EXPRESS_PARTS);
        if parts == 0 {
            return Memory::default();
        }
        let own = share.memory.claim(share.holder(), parts).await;
        let main = pin!(self.main.claim(share.function, parts));
        let express = pin!(async {
            let _waiting = [&self.waiting, &share.waiting].map(Arc::clone);
            self.express.claim(share.function, parts).await
        });
        let (lane, is_express) = match lanes {
            Lanes::Main => (main.await, false),
            Lanes::Both => match select(main, express).await {
                Either::Left((main, _)) => (main, false),
                Either::Right((express, _)) => (express, true),
            },
        };
        Memory { _permits: Some([own, lane]), is_express, ..Memory::default() }
    }

    /// Whether a running merge must end now, and start again in the main lane.
    pub(super) fn must_yield(&self, share: &Share, memory: &Memory, now: Millis) -> bool {
        let since = memory.since.get().unwrap_or(now);
        memory.since.set(Some(since));
        let others_wait = Arc::strong_count(&self.waiting) > Arc::strong_count(&share.waiting);
        if memory.is_express && others_wait && now.since(since) >= EXPRESS_MS {
            memory.has_yielded.set(true);
        }
        memory.has_yielded.get()
    }

    /// Waits for the turn to check a new version of a function.
    pub(super) async fn check(&self, function: &str) -> Permit {
        self.checks.claim(Holder::of(function), 1).await
    }

    /// Waits for the turn of a compaction, and returns the bytes that it may use.
    pub(crate) async fn compaction(&self) -> (Permit, u64) {
        let bytes = MAIN_PARTS as u64 * self.part_bytes.load(Ordering::Relaxed);
        (self.main.claim(Holder::NODE, MAIN_PARTS).await, bytes)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use meridian_merge::MergeFault;

    use super::*;

    /// It counts as a quarter of [`small_node`]'s memory.
    const LARGE: usize = 8 << 20;

    fn small_node() -> MergeQueue {
        let queue = MergeQueue::new();
        queue.set_budget(256 << 20);
        queue
    }

    fn fill(queue: &MergeQueue, share: &Share, class: Class) -> Vec<Permit> {
        std::iter::from_fn(|| queue.slot(share, class).now_or_never()).collect()
    }

    fn memory(queue: &MergeQueue, share: &Share, bytes: usize) -> Option<Memory> {
        queue.memory(share, bytes, Lanes::Both).now_or_never()
    }

    #[test]
    fn every_function_has_a_slot_in_every_class_whatever_the_others_hold() {
        let (queue, mut held) = (MergeQueue::new(), Vec::new());
        for (number, share) in ["a", "b", "c"].map(Share::new).iter().enumerate() {
            for class in [Class::Large, Class::Medium, Class::Small, Class::Index] {
                let slots = fill(&queue, share, class);
                assert_eq!(slots.len(), if number == 0 { SLOTS[class as usize] } else { 1 });
                held.push(slots);
            }
        }
    }

    #[test]
    fn a_free_slot_goes_to_the_function_that_has_the_fewest() {
        let (queue, [slow, other]) = (MergeQueue::new(), ["slow", "other"].map(Share::new));
        let [mut held, _own] = [&slow, &other].map(|it| fill(&queue, it, Class::Medium));
        let [mut backlog, mut next] =
            [&slow, &other].map(|it| Box::pin(queue.slot(it, Class::Medium)));
        assert!(backlog.as_mut().now_or_never().is_none());
        assert!(next.as_mut().now_or_never().is_none());
        held.pop();
        assert!(backlog.as_mut().now_or_never().is_none());
        assert!(next.now_or_never().is_some());
    }

    #[test]
    fn one_function_takes_at_most_half_of_the_memory() {
        let (queue, [slow, other]) = (small_node(), ["slow", "other"].map(Share::new));
        let held = Vec::from_iter(std::iter::from_fn(|| memory(&queue, &slow, LARGE)));
        assert_eq!(held.len(), 2);
        assert!(memory(&queue, &other, LARGE).is_some_and(|it| !it.is_express));
    }

    #[test]
    fn a_long_merge_leaves_the_express_lane_once_for_another_function() {
        let (queue, [a, b, quick]) = (small_node(), ["a", "b", "quick"].map(Share::new));
        let [main, _second, _third, express] =
            [&a, &a, &b, &b].map(|it| memory(&queue, it, LARGE).unwrap());
        let late = Millis(EXPRESS_MS);
        assert!(
            !queue.must_yield(&b, &express, Millis(0)) && !queue.must_yield(&b, &express, late)
        );

        let mut waiter = Box::pin(queue.memory(&quick, LARGE, Lanes::Both));
        assert!(waiter.as_mut().now_or_never().is_none());
        assert!(!queue.must_yield(&a, &main, Millis(0)) && !queue.must_yield(&a, &main, late));
        assert!(!queue.must_yield(&b, &express, Millis(EXPRESS_MS - 1)));
        assert!(queue.must_yield(&b, &express, late));
        assert!(express.has_interrupted(&Err(MergeFault::Crashed(String::new()))));
        drop(express);
        assert!(waiter.now_or_never().is_some());

        let mut again = Box::pin(queue.memory(&b, LARGE, Lanes::Main));
        assert!(again.as_mut().now_or_never().is_none());
        drop(main);
        assert!(again.now_or_never().is_some_and(|it| !it.is_express));
    }

    #[test]
    fn merges_and_a_compaction_share_the_budget() {
        let (queue, share) = (small_node(), Share::new("f"));
        let (compaction, bytes) = queue.compaction().now_or_never().unwrap();
        assert_eq!(bytes, 192 << 20);
        let running = memory(&queue, &share, LARGE).unwrap();
        assert!(memory(&queue, &share, 5_000).is_some());
        let mut next = Box::pin(queue.memory(&share, 1 << 20, Lanes::Both));
        assert!(next.as_mut().now_or_never().is_none());
        assert!([0, EXPRESS_MS].iter().all(|now| !queue.must_yield(
            &share,
            &running,
            Millis(*now)
        )));
        drop(compaction);
        assert!(next.now_or_never().is_some());
    }

    #[test]
    fn a_compaction_that_waits_for_a_slow_merge_stops_no_other() {
        let (queue, [slow, other]) = (small_node(), ["slow", "other"].map(Share::new));
        let _running = [(); 2].map(|()| memory(&queue, &slow, LARGE).unwrap());
        let mut compaction = Box::pin(queue.compaction());
        assert!(compaction.as_mut().now_or_never().is_none());
        assert!(memory(&queue, &other, LARGE).is_some());
    }

    #[test]
    fn a_waiter_gets_the_result_or_takes_over_an_abandoned_merge() {
        let queue = MergeQueue::new();
        for result in [Some(Ok("merged".into())), None] {
            let mut first = queue.lock([1; 32]).now_or_never().unwrap();
            let mut second = Box::pin(queue.lock([1; 32]));
            assert!(first.is_none() && second.as_mut().now_or_never().is_none());
            assert!(queue.lock([2; 32]).now_or_never().is_some());
            first.clone_from(&result);
            drop(first);
            assert_eq!(*second.now_or_never().unwrap(), result);
        }
    }
}
