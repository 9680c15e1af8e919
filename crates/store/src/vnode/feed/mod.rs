//! The vnodes of a keyspace that changed lately, for clock reports, watches and blocking pops.
//!
//! A write sets its vnode's bit, and readers move the bits into a log. Only while somebody
//! subscribes does a write also take the feed's lock, to wake the subscribers of its keys.
//!
//! INVARIANT: a change is noted under the vnode's lock. A reader that gets a position and then
//! reads a vnode therefore sees a write either in that read or after that position.

mod log;
#[cfg(test)]
mod tests;
mod topics;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::task::{Poll, Waker};

use bytes::Bytes;
use meridian_topology::VnodeCount;
use meridian_types::VnodeId;
use parking_lot::Mutex;

use self::log::ChangeLog;
pub use self::topics::Interest;
use self::topics::{SubscriberId, Topics, clock_subject, row_subject};

/// The vnodes that changed after a position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangedVnodes {
    /// Where to continue. It is valid until the store closes.
    pub position: u64,
    /// In ascending order; `None` if any vnode may have changed.
    pub vnodes: Option<Vec<VnodeId>>,
}

#[derive(Debug)]
pub(crate) struct Feed {
    /// A bit for each vnode that has a change which [`State::all`] lacks.
    dirty: Box<[AtomicU64]>,
    /// A writer sets its bit before it reads this, and a subscriber sets this before it reads the
    /// bits. So a change that a new topic misses is in [`State::all`].
    has_topics: AtomicBool,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    position: u64,
    all: ChangeLog,
    /// The changes that may concern any key of their vnode, since there have been topics.
    unkeyed: ChangeLog,
    topics: Topics,
    wakers: BTreeMap<SubscriberId, Waker>,
}

impl Feed {
    pub(crate) fn new(count: VnodeCount) -> Self {
        let dirty = (0..count.get().div_ceil(u64::BITS)).map(|_| AtomicU64::new(0)).collect();
        Self { dirty, has_topics: AtomicBool::new(false), state: Mutex::default() }
    }

    /// Notes a change of a vnode's clock. It wakes nobody who waits for keys.
    pub(crate) fn clock_changed(&self, vnode: VnodeId) {
        self.note(vnode, |state| state.publish(vnode, &clock_subject(vnode)));
    }

    /// Notes the written rows of a vnode, each by its table's name and its stored key.
    pub(crate) fn rows_changed<'a>(
        &self,
        vnode: VnodeId,
        rows: impl Iterator<Item = (&'a str, &'a [u8])>,
    ) {
        self.note(vnode, |state| {
            rows.for_each(|(table, stored)| state.publish(vnode, &row_subject(table, stored)));
        });
    }

    /// Notes a change that may concern any key: dots without rows, a replica state or a fence.
    pub(crate) fn vnode_changed(&self, vnode: VnodeId) {
        // Replica states and fences are read without the vnode's lock, so this must order them.
        let (word, bit) = self.bit(vnode);
        word.fetch_or(bit, SeqCst);
        self.note(vnode, |state| {
            state.position += 1;
            state.unkeyed.note(vnode, state.position);
            for only in [None, Some(vnode)] {
                let woken = state.wakers.extract_if((only, 0)..=(only, u64::MAX), |_, _| true);
                woken.for_each(|(_, waker)| waker.wake());
            }
        });
    }

    /// The vnodes that had any change after a position, or the `only` one if it had.
    pub(crate) fn changes(&self, since: Option<u64>, only: Option<VnodeId>) -> ChangedVnodes {
        let state = &mut *self.state.lock();
        self.log_dirty(state);
        let since = since.filter(|since| *since <= state.position);
        state.answer(since.map(|since| state.all.since(since, only)))
    }

    fn note(&self, vnode: VnodeId, publish: impl FnOnce(&mut State)) {
        let (word, bit) = self.bit(vnode);
        // Reading first keeps the cache line shared between the writers of a busy keyspace.
        let set_bit = || {
            if word.load(SeqCst) & bit == 0 {
                word.fetch_or(bit, SeqCst);
            }
        };
        set_bit();
        self.if_subscribed(|state| {
            // A reader may have taken the bit, and with it a position that precedes this change.
            set_bit();
            publish(state);
        });
    }

    fn bit(&self, vnode: VnodeId) -> (&AtomicU64, u64) {
        (&self.dirty[(vnode.0 / u64::BITS) as usize], 1 << (vnode.0 % u64::BITS))
    }

    fn log_dirty(&self, state: &mut State) {
        for (word, first) in self.dirty.iter().zip((0u32..).step_by(u64::BITS as usize)) {
            let mut bits = if word.load(SeqCst) == 0 { 0 } else { word.swap(0, SeqCst) };
            while bits != 0 {
                state.position += 1;
                state.all.note(VnodeId(first + bits.trailing_zeros()), state.position);
                bits &= bits - 1;
            }
        }
    }

    fn if_subscribed(&self, change: impl FnOnce(&mut State)) {
        if !self.has_topics.load(SeqCst) {
            return;
        }
        let state = &mut *self.state.lock();
        change(state);
        state.topics.evict_unused(state.position);
        if state.topics.is_empty() {
            self.has_topics.store(false, SeqCst);
            state.unkeyed = ChangeLog::default();
        }
    }
}

impl State {
    fn publish(&mut self, vnode: VnodeId, subject: &[u8]) {
        self.position += 1;
        let Self { position, topics, wakers, .. } = self;
        topics.each_matching(subject, |topic| {
            topic.log.note(vnode, *position);
            let waiting = std::mem::take(&mut topic.waiting);
            waiting.iter().filter_map(|id| wakers.remove(id)).for_each(Waker::wake);
        });
    }

    fn answer(&self, mut vnodes: Option<Vec<VnodeId>>) -> ChangedVnodes {
        if let Some(vnodes) = &mut vnodes {
            vnodes.sort_unstable();
            vnodes.dedup();
        }
        ChangedVnodes { position: self.position, vnodes }
    }
}

/// Follows the changes that match an [`Interest`], until it is dropped.
#[derive(Debug)]
pub struct Subscription {
    feed: Arc<Feed>,
    topic: Bytes,
    id: SubscriberId,
}

impl Subscription {
    /// `only` is the vnode that has all keys of the interest, if one does.
    pub(crate) fn new(feed: Arc<Feed>, interest: &Interest<'_>, only: Option<VnodeId>) -> Self {
        let (topic, mut state) = (interest.topic(), feed.state.lock());
        feed.has_topics.store(true, SeqCst);
        // The topic must begin after every position that has been given out.
        state.position += 1;
        let position = state.position;
        state.topics.subscribe(topic.clone(), position);
        drop(state);
        Self { feed, topic, id: (only, position) }
    }

    /// The vnodes that may have had a matching change after a position, which can come from another
    /// subscription.
    #[must_use]
    pub fn changes(&self, since: Option<u64>) -> ChangedVnodes {
        self.matching(&mut self.feed.state.lock(), since)
    }

    /// As [`Self::changes`], with the changes of other keys and tables in the same vnodes.
    #[must_use]
    pub fn all_changes(&self, since: u64) -> ChangedVnodes {
        self.feed.changes(Some(since), self.id.0)
    }

    /// Waits until [`Self::changes`] names a vnode.
    pub async fn changed(&mut self, since: Option<u64>) {
        let poll = |context: &mut std::task::Context<'_>| {
            let state = &mut *self.feed.state.lock();
            if self.matching(state, since).vnodes.is_none_or(|vnodes| !vnodes.is_empty()) {
                return Poll::Ready(());
            }
            state.wakers.insert(self.id, context.waker().clone());
            if let Some(topic) = state.topics.get_mut(&self.topic) {
                topic.waiting.insert(self.id);
            }
            Poll::Pending
        };
        std::future::poll_fn(poll).await;
    }

    fn matching(&self, state: &mut State, since: Option<u64>) -> ChangedVnodes {
        let (only, position) = (self.id.0, state.position);
        let Some(since) = since.filter(|since| *since <= position) else {
            return state.answer(None);
        };
        let vnodes = match state.topics.get_mut(&self.topic).filter(|topic| topic.first <= since) {
            Some(topic) => {
                [topic.log.since(since, only), state.unkeyed.since(since, only)].concat()
            }
            // The keys of earlier changes are not known.
            None => {
                self.feed.log_dirty(state);
                state.all.since(since, only)
            }
        };
        state.answer(Some(vnodes))
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.feed.if_subscribed(|state| {
            state.position += 1;
            state.wakers.remove(&self.id);
            state.topics.unsubscribe(&self.topic, self.id, state.position);
        });
    }
}
