//! Waiting for the sync policy's promise.
//!
//! INVARIANT: whoever sleeps has pushed its batch and then found the end of the log taken. Whoever
//! had it looks at the queue after letting go of it, and wakes the WAL thread if something is there;
//! that one does not sleep while something is queued. So somebody always writes the sleeper's group.

use std::sync::OnceLock;

use super::log::{Keeper, Log};
use super::queue::Group;
use crate::error::Error;
use crate::key::Seqno;
use crate::options::SyncPolicy;
use crate::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use crate::sync::{Mutex, atomic_wait};

/// Called with the outcome when a commit is settled.
pub(crate) type OnSettled = Box<dyn FnOnce(Result<(), Error>) + Send>;

/// Called with a seqno just before it counts as settled.
pub(crate) type BeforeSettled = Box<dyn Fn(Seqno) + Send + Sync>;

/// A caller of [`Log::expedite`] writes its own group, and one for the callers that came meanwhile.
const EXPEDITED_WRITES: usize = 2;

/// Those who wait.
pub(super) struct Waiters {
    /// The last seqno for which the sync policy's promise holds.
    settled: AtomicU64,
    before_settled: OnceLock<BeforeSettled>,
    calls: Mutex<Vec<(Seqno, OnSettled)>>,
    /// Where the waiters of a group sleep, by its number modulo two: one group gathers while the
    /// other is on its way. Counts the wake-ups.
    beds: [AtomicU32; 2],
    /// How many batches are expected to gather: as many as were in the last group or came while it
    /// was synced.
    expected: AtomicU32,
    /// See [`Log::take_expedited`].
    expedited: AtomicBool,
}

impl Waiters {
    pub(super) fn new(settled: Seqno) -> Self {
        Self {
            settled: AtomicU64::new(settled),
            before_settled: OnceLock::new(),
            calls: Mutex::new(Vec::new()),
            beds: Default::default(),
            expected: AtomicU32::new(0),
            expedited: AtomicBool::new(false),
        }
    }

    /// Marks `last` as settled. The caller holds the end of the log.
    pub(super) fn advance(&self, last: Seqno) {
        if last > self.settled.load(Ordering::Relaxed) {
            if let Some(observer) = self.before_settled.get() {
                observer(last);
            }
            self.settled.store(last, Ordering::Release);
        }
    }

    fn bed(&self, group: Group) -> &AtomicU32 {
        &self.beds[usize::from(group & 1 == 1)]
    }

    fn wake(&self, group: Group) {
        let bed = self.bed(group);
        bed.fetch_add(1, Ordering::Release);
        atomic_wait::wake_all(bed);
    }
}

impl Log {
    /// Whether the policy's promise holds for `seqno`.
    pub(crate) fn is_settled(&self, seqno: Seqno) -> bool {
        self.waiters.settled.load(Ordering::Acquire) >= seqno
    }

    /// Installs the observer of settled seqnos. Returns false if there already is one.
    pub(crate) fn before_settled(&self, observer: BeforeSettled) -> bool {
        self.waiters.before_settled.set(observer).is_ok()
    }

    /// Settles `seqno` on the caller's thread.
    fn settle_now(&self, seqno: Seqno) -> Result<(), Error> {
        match self.policy() {
            SyncPolicy::Always => self.sync_to(seqno),
            SyncPolicy::Every { .. } | SyncPolicy::Os => self.write_pending(),
        }
    }

    /// Waits until the policy's promise holds for `seqno`. Whoever finds the end of the log free
    /// sees to it alone, for everybody who has gathered.
    pub(crate) fn wait(&self, seqno: Seqno) -> Result<(), Error> {
        while !self.is_settled(seqno) {
            self.check()?;
            self.check_full()?;
            match self.keeper() {
                _ if self.policy() != SyncPolicy::Always => return self.settle_now(seqno),
                Keeper::Writers => return self.settle_now(seqno),
                Keeper::Driver => return Err(Error::WouldWait),
                Keeper::Thread => {}
            }
            if !self.try_lead(seqno)? {
                self.sleep(seqno);
            }
        }
        Ok(())
    }

    /// Sleeps until the group of `seqno` is settled, or anything else is to be looked at.
    fn sleep(&self, seqno: Seqno) {
        let bed = self.waiters.bed(self.group_of(seqno));
        let wakes = bed.load(Ordering::Acquire);
        let awake = self.is_settled(seqno) || self.poisoned().is_some() || self.is_full();
        if !awake && self.keeper() == Keeper::Thread {
            atomic_wait::wait(bed, wakes);
        }
    }

    pub(crate) fn on_settled(&self, seqno: Seqno, call: OnSettled) {
        if !self.is_settled(seqno) && self.keeper() == Keeper::Writers {
            return call(self.settle_now(seqno));
        }
        let mut calls = self.waiters.calls.lock();
        if self.is_settled(seqno) {
            drop(calls);
            call(Ok(()));
        } else if let Some(cause) = self.poisoned() {
            drop(calls);
            call(Err(cause));
        } else {
            calls.push((seqno, call));
            drop(calls);
            // Under the other policies the WAL thread never sleeps long on a queued write.
            if self.policy() == SyncPolicy::Always {
                self.wake_thread();
            }
        }
    }

    /// Writes the buffer on the caller's thread, or leaves it to a caller that is already writing.
    /// The WAL thread takes over whatever would wait for a sync, a rotation or an allocation.
    pub(crate) fn expedite(&self) {
        if self.keeper() != Keeper::Thread || self.policy() == SyncPolicy::Always {
            return;
        }
        self.waiters.expedited.store(true, Ordering::Relaxed);
        if !self.is_pending() {
            return;
        }
        let mut queue = self.hold_writers();
        // Taking the group clears this.
        queue.urgent = true;
        if std::mem::replace(&mut queue.expediting, true) {
            return;
        }
        for _ in 0..EXPEDITED_WRITES {
            let bytes = queue.bytes() as u64;
            drop(queue);
            let has_written = self.try_write(bytes);
            queue = self.hold_writers();
            if !has_written || !queue.urgent {
                break;
            }
        }
        queue.expediting = false;
        let is_unwritten = queue.urgent;
        drop(queue);
        if is_unwritten {
            self.work.notify_one();
        }
    }

    /// Whether [`Self::expedite`] was called since the last call of this.
    pub(crate) fn take_expedited(&self) -> bool {
        self.waiters.expedited.swap(false, Ordering::Relaxed)
    }

    /// As many batches as are likely to come before the next sync.
    pub(super) fn expected(&self) -> u32 {
        self.waiters.expected.load(Ordering::Relaxed)
    }

    pub(super) fn expect(&self, batches: u32) {
        let expected = batches.saturating_add(self.pending.load(Ordering::Acquire));
        self.waiters.expected.store(expected, Ordering::Relaxed);
    }

    /// Wakes those in the groups behind `before`, up to `now`.
    pub(super) fn settle(&self, before: Group, now: Group) {
        // A wake is a system call, and no waiter sleeps under the other policies.
        if self.policy() == SyncPolicy::Always {
            self.waiters.wake(now);
            if now.wrapping_sub(before) > 1 {
                self.waiters.wake(now.wrapping_sub(1));
            }
        }
        self.call();
    }

    /// Wakes everybody who waits.
    pub(super) fn settle_all(&self) {
        self.waiters.wake(0);
        self.waiters.wake(1);
        self.call();
    }

    /// Calls those whose commits are settled, without any lock held while they run.
    fn call(&self) {
        let failure = self.check().and_then(|()| self.check_full()).err();
        let ready: Vec<_> = {
            let is_over =
                |(seqno, _): &mut (Seqno, _)| failure.is_some() || self.is_settled(*seqno);
            self.waiters.calls.lock().extract_if(.., is_over).collect()
        };
        for (seqno, call) in ready {
            call(failure.as_ref().filter(|_| !self.is_settled(seqno)).cloned().map_or(Ok(()), Err));
        }
    }
}
