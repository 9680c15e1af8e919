//! The node's hybrid logical clock, and the mark that keeps its stamps rising over restarts.
//!
//! The wall clock may step back while the node is down. So a *mark* above all stamps stored is kept
//! in the storage engine, moved on ahead of the stamps by the batch of whichever write comes near
//! it; a node that starts begins above the mark. In a tidy stop the mark is the last stamp itself,
//! so that restarts do not drive the stamps ahead of the wall clock.
//!
//! INVARIANT: a batch that stores a stamp carries a mark above it, unless one was stored before. So
//! whatever prefix of the log a power cut leaves, its mark is above its stamps: on LWW tables a
//! stamp above the mark is the highest, and its row need not be looked at. The stored mark is the
//! highest of those carried, whatever order batches of several threads end up in.

use std::sync::OnceLock;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};

use meridian_lsm::{Commit, Seqno, Tree, WriteBatch};
use meridian_types::{Hlc, HlcClock, Millis, Mutation, StampTooFarAhead, broken};
use parking_lot::Mutex;

use crate::format::records::{self, AHEAD_KEY, MARK_KEY};

/// How far the mark is set ahead of the stamp that moves it, in milliseconds: at most that much is
/// a node's clock ahead of its wall clock after a crash.
pub(crate) const MARK_AHEAD_MS: u64 = 1_000;

/// The mark is moved when a stamp comes this near to it, in milliseconds: a tiny record twice a
/// second. Longer than the interval between two syncs of the log, so that also stamps that only
/// other replicas still have, after a power cut, are below the mark.
pub(crate) const MARK_NEAR_MS: u64 = 500;

const TICKS_PER_MICROSECOND: u16 = 64;

/// Tells how many microseconds of wall-clock time have passed since the start of a millisecond.
pub(crate) type FineClock = Box<dyn Fn(Millis) -> u64 + Send + Sync>;

pub(crate) struct NodeClock {
    /// The highest timestamp given or followed.
    last: AtomicU64,
    /// The highest mark that is stored.
    stored: AtomicU64,
    /// The wall clock as last told.
    now: AtomicU64,
    max_ahead_ms: u64,
    fine: OnceLock<FineClock>,
    /// Requests never take this lock.
    promises: Mutex<Promises>,
}

#[derive(Debug, Default)]
struct Promises {
    /// Above all stamps that were promised: the highest that is stored, and that is durable.
    promised: Hlc,
    promised_durably: Hlc,
    /// Those between, a second apart each, and their writes.
    unsynced: Vec<(Hlc, Seqno)>,
}

/// What a batch must store beside its rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct HlcBounds {
    /// The mark, if the stored one is too near.
    pub(crate) mark: Option<Hlc>,
    /// The batch's highest stamp that is too far ahead to be followed.
    pub(crate) ahead: Option<Hlc>,
}

impl HlcBounds {
    /// Whether a timestamp was too far in the future to follow.
    pub(crate) const fn is_ahead(&self) -> bool {
        self.ahead.is_some()
    }

    pub(crate) fn add_to(self, batch: &mut WriteBatch, tree: &Tree) {
        for (key, stamp) in [(MARK_KEY, self.mark), (AHEAD_KEY, self.ahead)] {
            if let Some(stamp) = stamp {
                batch.merge(tree, key, records::stamp_to_bytes(stamp));
            }
        }
    }

    /// What a batch must store that holds the stamps of both.
    pub(crate) fn max(self, other: Self) -> Self {
        Self { mark: self.mark.max(other.mark), ahead: self.ahead.max(other.ahead) }
    }
}

/// What a batch with `stamp` must carry, given the stored mark.
fn bounds_of(stamp: Hlc, stored: Hlc) -> HlcBounds {
    let is_near = stamp.millis().plus(MARK_NEAR_MS) >= stored.millis();
    let mark = is_near.then(|| Hlc::new(stamp.millis().plus(MARK_AHEAD_MS), 0));
    HlcBounds { mark, ahead: None }
}

impl NodeClock {
    /// Begins above `mark`.
    pub(crate) fn new(mark: Hlc, max_ahead_ms: u64, now: Millis) -> Self {
        let [last, stored, now] = [mark.0, mark.0, now.0].map(AtomicU64::new);
        Self { last, stored, now, max_ahead_ms, fine: OnceLock::new(), promises: Mutex::default() }
    }

    /// Records the time, and returns the HLC if it is more than `margin_ms` beyond the limit.
    pub(crate) fn beyond_limit(&self, now: Millis, margin_ms: u64) -> Option<Hlc> {
        self.now.store(now.0, Relaxed);
        let latest = now.plus(self.max_ahead_ms).plus(margin_ms);
        Some(self.last()).filter(|last| last.millis() > latest)
    }

    /// Restarts the HLC at `now`.
    pub(crate) fn rewind(&self, now: Millis) {
        let mut promises = self.promises.lock();
        *promises = Promises::default();
        self.now.store(now.0, Relaxed);
        // Writers read these in the opposite order, so none pairs a timestamp from before the rewind
        // with the lowered mark, which would raise the mark again.
        self.last.store(Hlc::new(now, 0).0, SeqCst);
        self.stored.store(Hlc::new(now, 0).0, SeqCst);
    }

    pub(crate) fn set_fine_clock(&self, fine: FineClock) {
        self.fine.get_or_init(|| fine);
    }

    /// The time as a stamp. A client can make several writes within a millisecond, on replicas that
    /// have not yet heard of the earlier ones, so the counting part starts at the microsecond.
    fn time(&self, now: Millis) -> Hlc {
        let micros = self.fine.get().map_or(0, |micros_since| micros_since(now));
        Hlc::new(now, micros.min(999) as u16 * TICKS_PER_MICROSECOND)
    }

    /// The next stamp.
    pub(crate) fn tick(&self, now: Millis) -> (Hlc, HlcBounds) {
        self.now.store(now.0, Relaxed);
        let (stored, time) = (Hlc(self.stored.load(SeqCst)), self.time(now));
        loop {
            let last = self.last();
            let stamp = time.max(last.later());
            if self.last.compare_exchange_weak(last.0, stamp.0, SeqCst, Relaxed).is_ok() {
                return (stamp, bounds_of(stamp, stored));
            }
        }
    }

    /// Follows a stamp from elsewhere.
    pub(crate) fn observe(&self, stamp: Hlc, now: Millis) -> Result<HlcBounds, StampTooFarAhead> {
        self.now.store(now.0, Relaxed);
        self.advance_to(stamp, now)
    }

    fn advance_to(&self, stamp: Hlc, now: Millis) -> Result<HlcBounds, StampTooFarAhead> {
        let (stored, last) = (Hlc(self.stored.load(SeqCst)), self.last());
        if stamp > last {
            HlcClock::new(last, self.max_ahead_ms).observe(stamp, now)?;
            self.last.fetch_max(stamp.0, SeqCst);
        }
        Ok(bounds_of(stamp, stored))
    }

    /// Follows a stamp that other replicas have taken already. One that is too far ahead of the last
    /// wall clock told is not followed, and its row is taken all the same: it is in the cluster, and
    /// to leave it out here alone would only make replicas differ.
    pub(crate) fn follow(&self, stamp: Hlc) -> HlcBounds {
        let followed = self.advance_to(stamp, Millis(self.now.load(Relaxed)));
        followed.unwrap_or(HlcBounds { mark: None, ahead: Some(stamp) })
    }

    /// A batch that carried a mark is stored.
    pub(crate) fn stored(&self, bounds: HlcBounds) {
        if let Some(mark) = bounds.mark {
            self.stored.fetch_max(mark.0, SeqCst);
        }
    }

    /// A stamp below all that follow, and what must be stored first where the record of promises is
    /// not above it.
    pub(crate) fn promise(&self, now: Millis) -> (Hlc, Option<Hlc>) {
        let state = self.promises.lock();
        let (stamp, _) = self.tick(now);
        let is_due = state.promised < stamp && !broken(Mutation::PromiseNotDurable);
        (stamp, is_due.then(|| Hlc::new(stamp.millis().plus(MARK_AHEAD_MS), 0)))
    }

    /// A record of promises is stored.
    pub(crate) fn promise_stored(&self, mark: Hlc, commit: Commit) {
        let mut state = self.promises.lock();
        state.promised = state.promised.max(mark);
        state.unsynced.push((mark, commit.seqno()));
    }

    /// Whether another life is sure to begin above a promised stamp, where all up to `durable` is.
    pub(crate) fn is_promise_durable(&self, stamp: Hlc, durable: Seqno) -> bool {
        let mut state = self.promises.lock();
        let Promises { promised_durably, unsynced, .. } = &mut *state;
        unsynced.retain(|(mark, seqno)| {
            let is_durable = *seqno <= durable;
            if is_durable {
                *promised_durably = (*promised_durably).max(*mark);
            }
            !is_durable
        });
        stamp <= *promised_durably || broken(Mutation::PromiseNotDurable)
    }

    /// The highest stamp given or followed.
    pub(crate) fn last(&self) -> Hlc {
        Hlc(self.last.load(SeqCst))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stamps() -> NodeClock {
        NodeClock::new(Hlc::ZERO, 60_000, Millis(0))
    }

    #[test]
    fn stamps_stay_below_the_mark_and_the_mark_moves_seldom() {
        let stamps = stamps();
        let (mut stored, mut moves) = (Hlc::ZERO, 0);
        for now in 10_000..20_000 {
            let (stamp, bounds) = stamps.tick(Millis(now));
            moves += u32::from(bounds.mark.is_some());
            stored = stored.max(bounds.mark.unwrap_or_default());
            stamps.stored(bounds);
            assert!(stamp < stored);
        }
        assert!((10..30).contains(&moves), "{moves}");
    }

    #[test]
    fn a_mark_is_carried_until_one_is_stored() {
        let stamps = stamps();
        let (_, lost) = stamps.tick(Millis(10_000));
        let (_, bounds) = stamps.tick(Millis(10_000));
        assert!(lost.mark.is_some() && bounds.mark.is_some());
        stamps.stored(bounds);
        assert_eq!(stamps.tick(Millis(10_000)).1, HlcBounds::default());
        // An older one that is stored late changes nothing.
        let newer = stamps.tick(Millis(12_000)).1;
        stamps.stored(newer);
        stamps.stored(lost);
        assert_eq!(stamps.tick(Millis(12_000)).1, HlcBounds::default());
    }

    #[test]
    fn a_clock_that_stepped_back_over_a_restart_gives_stamps_above_the_mark() {
        let stamps = stamps();
        let (before, _) = stamps.tick(Millis(50_000));
        let followed = Hlc::new(Millis(70_000), 3);
        let mark = stamps.observe(followed, Millis(50_000)).unwrap().mark.unwrap();
        let restarted = NodeClock::new(mark, 60_000, Millis(1_000));
        let (after, _) = restarted.tick(Millis(1_000));
        assert!(after > before && after > followed);
    }

    #[test]
    fn a_stamp_that_is_too_far_ahead_is_not_followed() {
        let stamps = NodeClock::new(Hlc::ZERO, 1_000, Millis(1_000));
        let far = Hlc::new(Millis(5_000), 0);
        assert!(stamps.observe(far, Millis(1_000)).is_err());
        assert_eq!(stamps.follow(far), HlcBounds { mark: None, ahead: Some(far) });
        assert!(stamps.tick(Millis(1_000)).0 < far);
        let near = Hlc::new(Millis(1_500), 0);
        assert!(stamps.follow(near).mark.unwrap() > near);
        assert!(stamps.tick(Millis(1_000)).0 > near);
    }

    #[test]
    fn concurrent_ticks_are_distinct() {
        let clock = stamps();
        let tick = || Vec::from_iter((0..2_000).map(|_| clock.tick(Millis(1)).0));
        let all = std::thread::scope(|scope| {
            [(); 4].map(|()| scope.spawn(tick)).map(|it| it.join().unwrap())
        });
        assert_eq!(std::collections::BTreeSet::from_iter(all.concat()).len(), 8_000);
    }
}
