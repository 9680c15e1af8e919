//! The vnodes of a keyspace whose clocks changed lately.
//!
//! INVARIANT: a change is noted under the vnode's lock. A watcher that gets a position and then
//! reads a vnode therefore sees a write either in that read or after that position.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker};

use meridian_types::VnodeId;
use parking_lot::Mutex;

/// The number of changes without any watcher after which writers stop noting them.
const IDLE_CHANGES: u64 = 65_536;

/// Lists each changed vnode once, so its size does not depend on how far a watcher lags.
#[derive(Debug, Default)]
pub(crate) struct Feed {
    /// All that a write reads while nobody watches.
    is_active: AtomicBool,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The number of the last change.
    sequence: u64,
    /// Changes after this position are all listed.
    first: u64,
    /// The position when a watcher last asked.
    asked: u64,
    latest: BTreeMap<VnodeId, u64>,
    order: BTreeMap<u64, VnodeId>,
    /// By the only vnode of interest, if any, and a unique number.
    waiters: BTreeMap<(Option<VnodeId>, u64), Waker>,
    waits: u64,
}

impl Feed {
    /// Notes a change of a vnode's clock.
    pub(crate) fn changed(&self, vnode: VnodeId) {
        if !self.is_active.load(Ordering::Acquire) {
            return;
        }
        let state = &mut *self.state.lock();
        state.sequence += 1;
        if let Some(earlier) = state.latest.insert(vnode, state.sequence) {
            state.order.remove(&earlier);
        }
        state.order.insert(state.sequence, vnode);
        if state.waiters.is_empty() && state.sequence - state.asked > IDLE_CHANGES {
            self.is_active.store(false, Ordering::Release);
            (state.latest, state.order) = Default::default();
            state.first = state.sequence;
        }
        for only in [None, Some(vnode)] {
            let woken = state.waiters.extract_if((only, 0)..=(only, u64::MAX), |_, _| true);
            woken.for_each(|(_, waker)| waker.wake());
        }
    }
}

/// The answer of [`crate::Store::next_changes`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangedVnodes {
    /// Where to continue. It is valid until the store closes.
    pub position: u64,
    /// `None` if any vnode may have changed.
    pub vnodes: Option<Vec<VnodeId>>,
}

/// A wait for changed vnodes. Dropping it cancels the wait.
#[derive(Debug)]
pub struct NextChanges {
    feed: Arc<Feed>,
    since: Option<u64>,
    key: (Option<VnodeId>, u64),
}

impl NextChanges {
    pub(crate) fn new(feed: Arc<Feed>, since: Option<u64>, only: Option<VnodeId>) -> Self {
        let mut state = feed.state.lock();
        state.waits += 1;
        let key = (only, state.waits);
        drop(state);
        Self { feed, since, key }
    }
}

impl Future for NextChanges {
    type Output = ChangedVnodes;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<ChangedVnodes> {
        let state = &mut *self.feed.state.lock();
        self.feed.is_active.store(true, Ordering::Release);
        let position = state.sequence;
        state.asked = position;
        let Some(since) = self.since.filter(|since| (state.first..=position).contains(since))
        else {
            return Poll::Ready(ChangedVnodes { position, vnodes: None });
        };
        let is_newer = |vnode: &VnodeId| state.latest.get(vnode).is_some_and(|at| *at > since);
        let vnodes: Vec<VnodeId> = match self.key.0 {
            Some(only) => Vec::from_iter(Some(only).filter(is_newer)),
            None => state.order.range(since + 1..).map(|(_, vnode)| *vnode).collect(),
        };
        if vnodes.is_empty() {
            state.waiters.insert(self.key, context.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(ChangedVnodes { position, vnodes: Some(vnodes) })
    }
}

impl Drop for NextChanges {
    fn drop(&mut self) {
        let mut state = self.feed.state.lock();
        state.waiters.remove(&self.key);
        state.asked = state.sequence;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ask(feed: &Arc<Feed>, since: Option<u64>, only: Option<u32>) -> Option<ChangedVnodes> {
        let mut next = NextChanges::new(Arc::clone(feed), since, only.map(VnodeId));
        match Pin::new(&mut next).poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(changed) => Some(changed),
            Poll::Pending => None,
        }
    }

    #[test]
    fn lists_each_changed_vnode_once() {
        let feed = Arc::<Feed>::default();
        feed.changed(VnodeId(9));
        assert!(feed.state.lock().latest.is_empty(), "nobody watches yet");
        let start = Some(ask(&feed, None, None).unwrap().position);
        assert_eq!(ask(&feed, start, None), None);
        [1, 2, 1].into_iter().for_each(|vnode| feed.changed(VnodeId(vnode)));
        let changed = ask(&feed, start, None).unwrap();
        assert_eq!(changed.vnodes, Some(vec![VnodeId(2), VnodeId(1)]));
        assert_eq!(ask(&feed, start, Some(2)).unwrap().vnodes, Some(vec![VnodeId(2)]));
        assert_eq!(ask(&feed, start, Some(3)), None);
        assert_eq!(ask(&feed, Some(changed.position), None), None);
        assert!(feed.state.lock().waiters.is_empty());
    }

    #[test]
    fn a_watcher_that_returns_after_the_feed_stopped_rereads_everything() {
        let feed = Arc::<Feed>::default();
        let start = Some(ask(&feed, None, None).unwrap().position);
        (0..=IDLE_CHANGES).for_each(|_| feed.changed(VnodeId(1)));
        assert!(!feed.is_active.load(Ordering::Acquire));
        feed.changed(VnodeId(2));
        assert_eq!(ask(&feed, start, Some(2)).unwrap().vnodes, None);
    }
}
