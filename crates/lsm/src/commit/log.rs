//! The end of the log: groups are written to it and made durable. Who waits for what is in
//! `settle`; the essay is in the parent.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

use super::queue::{CommitQueue, Group, Taken};
use super::settle::Waiters;
use super::sync_timer::SyncTimer;
use super::tail::{Length, SegmentEnds, Tail, WalStats};
use crate::error::Error;
use crate::key::Seqno;
use crate::options::{DbOptions, SyncPolicy, WAL_BUFFER_BYTES, WAL_SEGMENT_SEALED_BYTES};
use crate::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, Ordering, fence};
use crate::sync::{Condvar, Mutex, MutexGuard};
use crate::wal::format::CHUNK_HEADER;
use crate::wal::writer::{Refused, WalWriter};

/// The WAL thread is woken out of its nap when this much waits.
const NAP_BYTES: usize = 1 << 20;
/// How long a group waits for the batches that it expects: less than a sync takes.
const GATHER: Duration = Duration::from_micros(50);
/// A spare buffer larger than this is given back to the allocator.
const SPARE_BYTES: usize = 4 << 20;

/// How long the WAL thread leaves a full disk alone before it tries again.
const FULL_PAUSE: Duration = Duration::from_millis(100);

/// Who sees to it that what is queued reaches the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Keeper {
    /// Each writer, within its call.
    Writers = 0,
    /// The WAL thread.
    Thread = 1,
    /// Whoever holds the driver, when it is called. Nobody may wait for that.
    Driver = 2,
}

/// The end of the log and everybody who waits for it.
pub(crate) struct Log {
    pub(super) dir: PathBuf,
    policy: SyncPolicy,
    segment_bytes: u64,
    queue: Mutex<CommitQueue>,
    /// Batches in the queue, for those who do not want its lock.
    pub(super) pending: AtomicU32,
    pub(super) work: Condvar,
    space: Condvar,
    gathered: Condvar,
    tail: Mutex<Tail>,
    /// Held throughout [`Self::sync`], so that concurrent callers share one sync.
    syncing: Mutex<()>,
    pub(crate) sync_timer: SyncTimer,
    segment: AtomicU64,
    pub(crate) ends: SegmentEnds,
    length: Length,
    /// The segment ends as soon as it is large enough.
    ends_soon: AtomicBool,
    durable: AtomicU64,
    /// A [`Keeper`].
    keeper: AtomicU8,
    pub(super) waiters: Waiters,
    poison: OnceLock<Error>,
    /// Whether `CommitQueue::full` is set.
    is_full: AtomicBool,
}

impl Log {
    pub(crate) fn new(wal: WalWriter, options: &DbOptions) -> Self {
        let last = wal.synced();
        let length = Length::default();
        length.show(&wal);
        Self {
            dir: wal.path().parent().map(Path::to_path_buf).unwrap_or_default(),
            policy: options.sync,
            ends: SegmentEnds::new(&wal),
            length,
            segment_bytes: options.wal_segment_bytes,
            queue: Mutex::new(CommitQueue::new(last, options.wal_buffer_bytes())),
            pending: AtomicU32::new(0),
            work: Condvar::new(),
            space: Condvar::new(),
            gathered: Condvar::new(),
            segment: AtomicU64::new(wal.segment()),
            ends_soon: AtomicBool::new(false),
            tail: Mutex::new(Tail::new(wal)),
            syncing: Mutex::new(()),
            sync_timer: SyncTimer::new(),
            durable: AtomicU64::new(last),
            keeper: AtomicU8::new(Keeper::Writers as u8),
            waiters: Waiters::new(last),
            poison: OnceLock::new(),
            is_full: AtomicBool::new(false),
        }
    }

    pub(crate) const fn policy(&self) -> SyncPolicy {
        self.policy
    }

    /// A lower bound of the segment that the next batch goes to.
    pub(crate) fn segment(&self) -> u64 {
        self.segment.load(Ordering::Acquire)
    }

    pub(crate) fn durable(&self) -> Seqno {
        self.durable.load(Ordering::Acquire)
    }

    pub(crate) fn poisoned(&self) -> Option<Error> {
        self.poison.get().cloned()
    }

    pub(crate) fn check(&self) -> Result<(), Error> {
        self.poison.get().map_or(Ok(()), |cause| Err(cause.clone()))
    }

    /// Refuses every write from now on; the first cause stays.
    pub(crate) fn poison(&self, cause: Error) -> Error {
        let cause = self.poison.get_or_init(|| cause).clone();
        self.settle_all();
        self.wake_writers();
        cause
    }

    /// The lock ensures that a writer which has just decided to wait for room is woken too.
    fn wake_writers(&self) {
        drop(self.queue.lock());
        self.space.notify_all();
    }

    /// The error of writers and waiters while the disk is full.
    pub(super) fn check_full(&self) -> Result<(), Error> {
        if !self.is_full() {
            return Ok(());
        }
        self.queue.lock().full.clone().map_or(Ok(()), Err)
    }

    pub(crate) fn is_full(&self) -> bool {
        self.is_full.load(Ordering::Acquire)
    }

    /// Takes the commit lock, once there is room in the buffer.
    pub(crate) fn queue(&self) -> Result<MutexGuard<'_, CommitQueue>, Error> {
        self.queue_with(|wait| wait())
    }

    /// As [`Self::queue`]. A wait for room runs inside `around`.
    pub(crate) fn queue_with(
        &self,
        around: impl Fn(&mut dyn FnMut()),
    ) -> Result<MutexGuard<'_, CommitQueue>, Error> {
        if self.is_full() {
            if self.keeper() == Keeper::Writers {
                self.write_pending()?;
            }
            self.check_full()?;
        }
        let mut queue = self.queue.lock();
        self.check()?;
        while queue.bytes() > queue.limit {
            queue.full.clone().map_or(Ok(()), Err)?;
            match self.keeper() {
                Keeper::Writers => break,
                Keeper::Thread => around(&mut || self.space.wait(&mut queue)),
                Keeper::Driver if queue.bytes() <= WAL_BUFFER_BYTES => break,
                Keeper::Driver => return Err(Error::WouldWait),
            }
            self.check()?;
        }
        Ok(queue)
    }

    /// Takes the commit lock in order to write nothing, whatever the state of the log.
    pub(crate) fn hold_writers(&self) -> MutexGuard<'_, CommitQueue> {
        self.queue.lock()
    }

    /// Releases the commit lock after a push and sees to it that the batch reaches the file.
    pub(crate) fn unlock(&self, mut queue: MutexGuard<'_, CommitQueue>) -> Result<(), Error> {
        self.pending.store(queue.batches(), Ordering::Release);
        // With `Always` somebody is about to wait, and may write it on this very thread: who does
        // that need not wait for another one to be woken, twice.
        let waits = self.policy == SyncPolicy::Always;
        let wake = (queue.idle && !waits) || queue.bytes() > NAP_BYTES;
        queue.idle &= !wake;
        let gathered = queue.wanted > 0 && queue.batches() >= queue.wanted;
        if gathered {
            queue.wanted = 0;
        }
        drop(queue);
        if gathered {
            self.gathered.notify_one();
        }
        match self.keeper() {
            Keeper::Writers => {}
            Keeper::Thread => {
                if wake {
                    self.work.notify_one();
                }
                return Ok(());
            }
            Keeper::Driver => return Ok(()),
        }
        match self.write_inline() {
            // It is numbered and stays in the buffer; the next one is refused.
            Err(Error::Full { .. }) => Ok(()),
            written => written,
        }
    }

    fn write_inline(&self) -> Result<(), Error> {
        self.at_the_tail(|tail| {
            self.write_locked(tail)?;
            match self.policy {
                SyncPolicy::Every { writes, .. } if tail.batches_unsynced >= writes => {
                    self.sync_locked(tail)
                }
                _ => Ok(()),
            }
        })
    }

    /// Does something at the end of the log, then, without any lock held, wakes those whose
    /// commits it settled.
    fn at_the_tail<T>(&self, act: impl FnOnce(&mut Tail) -> Result<T, Error>) -> Result<T, Error> {
        self.with_tail(self.tail.lock(), act)
    }

    fn with_tail<T>(
        &self,
        mut tail: MutexGuard<'_, Tail>,
        act: impl FnOnce(&mut Tail) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let (before, _) = tail.settled(self.policy);
        let done = self.guarded(|| act(&mut tail));
        let (now, last) = tail.settled(self.policy);
        self.waiters.advance(last);
        self.length.show(&tail.wal);
        drop(tail);
        if matches!(done, Err(Error::Full { .. })) {
            self.settle_all();
        } else if before != now {
            self.settle(before, now);
        }
        if self.policy == SyncPolicy::Always {
            // Pairs with the fence in `try_lead`: either that one finds the end of the log free, or
            // this one sees its batch.
            fence(Ordering::SeqCst);
            if self.pending.load(Ordering::Acquire) > 0 {
                // Those in it came while the end of the log was taken, and sleep.
                self.wake_thread();
            }
        }
        done
    }

    /// Writes and syncs what gathers, if nobody is at the end of the log now and `seqno` is not
    /// durable yet. Says whether it was free.
    pub(super) fn try_lead(&self, seqno: Seqno) -> Result<bool, Error> {
        fence(Ordering::SeqCst);
        let Some(tail) = self.tail.try_lock() else { return Ok(false) };
        let lead = |tail: &mut Tail| match self.durable() < seqno {
            true => self.lead_locked(tail),
            false => Ok(()),
        };
        self.with_tail(tail, lead)?;
        Ok(true)
    }

    /// Writes and syncs what gathers, if anything does.
    pub(crate) fn lead(&self) -> Result<(), Error> {
        self.at_the_tail(|tail| self.lead_locked(tail))
    }

    /// Waits for a moment for those who shared the last sync: they have just been woken, and one
    /// sync more each time would go to whoever is first.
    fn gather(&self) {
        let expected = self.expected();
        let gathering = 1..expected;
        let mut queue = self.queue.lock();
        if gathering.contains(&queue.batches()) {
            queue.wanted = expected;
            self.gathered.wait_for(&mut queue, GATHER);
            queue.wanted = 0;
        }
    }

    fn lead_locked(&self, tail: &mut Tail) -> Result<(), Error> {
        self.gather();
        self.write_locked(tail)?;
        self.sync_locked(tail)
    }

    pub(super) fn wake_thread(&self) {
        let mut queue = self.queue.lock();
        if queue.idle && !queue.is_empty() {
            queue.idle = false;
            drop(queue);
            self.work.notify_one();
        }
    }

    pub(super) fn group_of(&self, seqno: Seqno) -> Group {
        self.queue.lock().group_of(seqno)
    }

    pub(super) fn keeper(&self) -> Keeper {
        match self.keeper.load(Ordering::SeqCst) {
            1 => Keeper::Thread,
            2 => Keeper::Driver,
            _ => Keeper::Writers,
        }
    }

    /// Writes what is in the buffer to the file.
    pub(crate) fn write_pending(&self) -> Result<(), Error> {
        self.at_the_tail(|tail| self.write_locked(tail))
    }

    /// Writes the buffer, of about `bytes`, if that needs no wait, rotation or allocation.
    pub(super) fn try_write(&self, bytes: u64) -> bool {
        let is_quick = |tail: &MutexGuard<'_, Tail>| {
            tail.wal.has_room(bytes) && !tail.wal.is_spoilt() && !self.is_due(tail)
        };
        let Some(tail) = self.tail.try_lock().filter(is_quick) else { return false };
        let _told_to_waiters = self.with_tail(tail, |tail| self.write_locked(tail));
        true
    }

    fn write_locked(&self, tail: &mut Tail) -> Result<(), Error> {
        self.check()?;
        let Some(mut taken) = self.take(tail) else { return Ok(()) };
        self.space.notify_all();
        let due = self.is_due(tail) || tail.wal.is_spoilt();
        let begun = if due { self.rotate_locked(tail) } else { Ok(()) };
        let written = begun.and_then(|()| {
            let appended = tail.wal.append(&mut taken.chunk, taken.last);
            appended.map_err(|cause| self.refused(tail, cause))
        });
        if let Err(cause) = written {
            self.hand_back(tail, taken, &cause);
            return Err(cause);
        }
        self.has_room();
        // After the rotation, whose sync covers what was written before and not this chunk.
        tail.batches_unsynced = tail.batches_unsynced.saturating_add(taken.batches);
        if matches!(self.policy, SyncPolicy::Every { writes, .. } if tail.batches_unsynced >= writes)
        {
            self.sync_timer.request();
        }
        tail.written = taken.group;
        taken.chunk.truncate(CHUNK_HEADER);
        taken.chunk.shrink_to(SPARE_BYTES);
        tail.spare = taken.chunk;
        Ok(())
    }

    /// Whether the next chunk goes into a new segment.
    fn is_due(&self, tail: &Tail) -> bool {
        let bytes = tail.wal.bytes();
        tail.wal.has_chunks()
            && (bytes >= self.segment_bytes
                || (bytes >= WAL_SEGMENT_SEALED_BYTES && self.ends_soon.load(Ordering::Acquire)))
    }

    /// A memtable was sealed.
    pub(crate) fn end_segment_soon(&self) {
        self.ends_soon.store(true, Ordering::Release);
    }

    fn take(&self, tail: &mut Tail) -> Option<Taken> {
        let mut queue = self.queue.lock();
        queue.urgent = false;
        let taken = queue.take(&mut tail.spare);
        self.pending.store(0, Ordering::Release);
        taken
    }

    /// Puts what a full disk did not take before what came since.
    fn hand_back(&self, tail: &mut Tail, taken: Taken, cause: &Error) {
        let mut queue = self.queue.lock();
        tail.spare = queue.hand_back(taken, tail.wal.written());
        self.pending.store(queue.batches(), Ordering::Release);
        if matches!(cause, Error::Full { .. }) {
            queue.full = Some(cause.clone());
            self.is_full.store(true, Ordering::Release);
        }
    }

    fn has_room(&self) {
        if self.is_full() {
            self.queue.lock().full = None;
            self.is_full.store(false, Ordering::Release);
        }
    }

    fn rotate_locked(&self, tail: &mut Tail) -> Result<(), Error> {
        tail.wal.rotate().map_err(|cause| self.refused(tail, cause))?;
        // In this order: whoever reads the new segment reads a durable seqno that covers all
        // segments before it.
        self.synced_up_to(tail);
        self.ends.begun(&tail.wal);
        self.ends_soon.store(false, Ordering::Release);
        self.segment.store(tail.wal.segment(), Ordering::Release);
        Ok(())
    }

    /// A full disk passes; everything else stops the database.
    fn refused(&self, tail: &Tail, refused: Refused) -> Error {
        match refused {
            Refused::Full(cause) => {
                let file = tail.wal.path().to_path_buf();
                Error::Full { file, cause: cause.to_string() }
            }
            Refused::Broken(cause) => self.poison_by(tail, &cause),
        }
    }

    fn poison_by(&self, tail: &Tail, cause: &meridian_vfs::IoError) -> Error {
        let file = tail.wal.path().to_path_buf();
        self.poison(Error::Poisoned { file, cause: cause.to_string() })
    }

    /// Makes everything pushed so far durable. The end of the log stays free while the disk syncs.
    pub(crate) fn sync(&self) -> Result<(), Error> {
        let last = self.queue.lock().last();
        let _syncing = self.syncing.lock();
        if self.durable() >= last {
            return self.check();
        }
        let (sync, group) = self.at_the_tail(|tail| {
            self.write_locked(tail)?;
            tail.batches_unsynced = 0;
            let sync = tail.wal.begin_sync();
            if sync.is_none() {
                self.synced_up_to(tail);
            }
            Ok((sync, tail.written))
        })?;
        let Some(sync) = sync else { return Ok(()) };
        let synced = sync.run();
        self.at_the_tail(|tail| {
            synced.map_err(|cause| self.poison_by(tail, &cause))?;
            if tail.wal.finish_sync(&sync) {
                tail.synced = group;
            }
            self.durable.store(tail.wal.synced(), Ordering::Release);
            Ok(())
        })
    }

    /// Makes everything up to `seqno`, which was pushed before, durable.
    pub(crate) fn sync_to(&self, seqno: Seqno) -> Result<(), Error> {
        if self.durable() >= seqno { self.check() } else { self.sync() }
    }

    fn sync_locked(&self, tail: &mut Tail) -> Result<(), Error> {
        self.check()?;
        tail.wal.sync().map_err(|cause| self.poison_by(tail, &cause))?;
        self.expect(tail.batches_unsynced);
        self.synced_up_to(tail);
        Ok(())
    }

    fn synced_up_to(&self, tail: &mut Tail) {
        tail.batches_unsynced = 0;
        tail.synced = tail.written;
        self.durable.store(tail.wal.synced(), Ordering::Release);
    }

    /// Ends the segment if anything was written to it, or was about to be.
    pub(crate) fn rotate(&self) -> Result<(), Error> {
        self.at_the_tail(|tail| {
            self.write_locked(tail)?;
            if tail.wal.has_chunks() { self.rotate_locked(tail) } else { Ok(()) }
        })
    }

    /// Writes the close chunk; nothing can be written afterwards.
    /// Returns the last segment and its length.
    pub(crate) fn close(&self, closed: Error) -> Result<(u64, u64), Error> {
        let end = self.at_the_tail(|tail| {
            self.write_locked(tail)?;
            tail.wal.close().map_err(|cause| self.refused(tail, cause))?;
            self.synced_up_to(tail);
            Ok((tail.wal.segment(), tail.wal.bytes()))
        })?;
        self.poison(closed);
        Ok(end)
    }

    pub(crate) fn stats(&self) -> WalStats {
        let buffered = self.queue.lock().bytes() - CHUNK_HEADER;
        WalStats {
            segment: self.segment(),
            segment_bytes: self.length.bytes.load(Ordering::Relaxed),
            unsynced_bytes: self.length.unsynced.load(Ordering::Relaxed),
            buffered_bytes: buffered as u64,
        }
    }
}

/// What the WAL thread does; the thread itself and its clock are in `workers`.
impl Log {
    pub(crate) fn thread_starts(&self) -> bool {
        self.queue.lock().stopping = false;
        self.begins(Keeper::Thread)
    }

    /// Whether nobody kept it.
    fn begins(&self, keeper: Keeper) -> bool {
        let (from, to) = (Keeper::Writers as u8, keeper as u8);
        self.keeper.compare_exchange(from, to, Ordering::SeqCst, Ordering::SeqCst).is_ok()
    }

    /// From here writers write themselves. A writer that saw the thread pushed its batch before
    /// this takes the commit lock, so the last write below finds it.
    pub(crate) fn thread_ends(&self) -> Result<(), Error> {
        self.keeper.store(Keeper::Writers as u8, Ordering::SeqCst);
        self.wake_writers();
        let ended = self.sync();
        self.settle_all();
        ended
    }

    pub(crate) fn ask_thread_to_stop(&self) {
        self.queue.lock().stopping = true;
        self.work.notify_all();
        self.sync_timer.request();
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.queue.lock().stopping
    }

    /// Sleeps until there is something to write, it is time to stop, or `most` has passed.
    pub(crate) fn sleep_until_work(&self, most: Duration) {
        let mut queue = self.queue.lock();
        if queue.full.is_some() && !queue.stopping {
            self.work.wait_for(&mut queue, most.min(FULL_PAUSE));
        } else if queue.is_empty() && !queue.stopping {
            queue.idle = true;
            self.work.wait_for(&mut queue, most);
            queue.idle = false;
        }
    }

    /// Lets a group gather: sleeps `nap`, or until much waits.
    pub(crate) fn nap(&self, nap: Duration) {
        let mut queue = self.queue.lock();
        if queue.bytes() <= NAP_BYTES && !queue.stopping && !queue.urgent {
            self.work.wait_for(&mut queue, nap);
        }
    }

    /// What was written since the last sync: batches and bytes; `None` if nothing was.
    pub(crate) fn unsynced(&self) -> Option<(u32, u64)> {
        let tail = self.tail.lock();
        let bytes = tail.wal.unsynced_bytes();
        (bytes > 0).then_some((tail.batches_unsynced, bytes))
    }
}

/// What the driver does.
impl Log {
    /// Whether there is one from now on: nobody else may keep the log.
    pub(crate) fn driver_begins(&self) -> bool {
        self.begins(Keeper::Driver)
    }

    /// From here writers write themselves. Nothing is written now: a process that dies writes
    /// nothing either.
    pub(crate) fn driver_ends(&self) {
        self.keeper.store(Keeper::Writers as u8, Ordering::SeqCst);
    }

    /// Whether something is queued.
    pub(crate) fn is_pending(&self) -> bool {
        self.pending.load(Ordering::Acquire) > 0
    }
}
