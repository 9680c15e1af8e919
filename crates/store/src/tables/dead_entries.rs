//! The ranges of a secondary index whose entries are all deleted, stale or expired.
//!
//! Queries take no vnode lock, so ranges are found in a recording:
//!
//! 1. It starts to list the entries that writes announce. A write does so under its vnode lock.
//! 2. It waits for each vnode lock once. Every write that it has not listed is then stored.
//! 3. It scans a new snapshot, adds the ranges, and cuts the listed entries out of them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use meridian_lsm::Snapshot;
use meridian_types::Millis;
use parking_lot::Mutex;

use super::dead_ranges::{DeadRanges, is_still_expired};
use crate::engine::Engine;
use crate::error::StoreError;
use crate::vnode::locks::Vnodes;

/// A recording is abandoned after this many writes to its range.
const MAX_WRITTEN: usize = 1_024;

/// Consecutive dead entries that a scan has passed.
#[derive(Default)]
pub(crate) struct DeadRun {
    pub(crate) start: Bytes,
    pub(crate) end: Bytes,
    /// The number of those outside known ranges.
    pub(crate) entries: u64,
    pub(crate) known_ranges: u64,
    /// Their latest deadline, if any has expired.
    pub(crate) expired: Option<Millis>,
}

#[derive(Default)]
pub(crate) struct DeadEntries {
    /// All that a write reads until the first recording.
    is_used: AtomicBool,
    recorder: Mutex<()>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    ranges: Arc<DeadRanges>,
    /// The latest deadline of the expired entries in them.
    expired: Option<Millis>,
    recording: Option<Recording>,
}

struct Recording {
    range: std::ops::Range<Bytes>,
    written: Vec<Bytes>,
}

impl State {
    fn holds_at(&self, now: Option<Millis>) -> bool {
        self.expired.is_none_or(|then| now.is_some_and(|now| is_still_expired(then, now)))
    }
}

impl DeadEntries {
    pub(crate) fn is_used(&self) -> bool {
        self.is_used.load(Ordering::SeqCst)
    }

    /// A snapshot, and the ranges that are dead in it. Without `now`, no expired entry is dead.
    pub(crate) fn snapshot(
        &self,
        engine: &Engine,
        now: Option<Millis>,
    ) -> (Snapshot, Arc<DeadRanges>) {
        let state = self.state.lock();
        let ranges = if state.holds_at(now) { Arc::clone(&state.ranges) } else { Arc::default() };
        (engine.snapshot(), ranges)
    }

    /// Announces a write that may make an entry live. The caller holds the vnode lock until it is stored.
    pub(crate) fn revive(&self, entry: &[u8]) {
        if !self.is_used() {
            return;
        }
        let state = &mut *self.state.lock();
        if let Some(Recording { range, written }) = &mut state.recording
            && (&range.start[..]..&range.end[..]).contains(&entry)
        {
            written.push(Bytes::copy_from_slice(entry));
            state.recording.take_if(|it| it.written.len() > MAX_WRITTEN);
        }
        if state.ranges.containing(entry).is_some() {
            Arc::make_mut(&mut state.ranges).cut(entry);
            if !state.ranges.is_worth_keeping() {
                *state = State::default();
            }
        }
    }

    /// As [`Self::revive`] for all entries.
    pub(crate) fn clear(&self) {
        *self.state.lock() = State::default();
    }

    /// Adds the runs that `find` returns from a new snapshot of a range, unless another recording runs.
    pub(crate) fn record(
        &self,
        vnodes: &Vnodes,
        (range, now): (std::ops::Range<Bytes>, Millis),
        find: impl FnOnce() -> Result<Vec<DeadRun>, StoreError>,
    ) -> Result<(), StoreError> {
        let Some(_recorder) = self.recorder.try_lock() else { return Ok(()) };
        self.is_used.store(true, Ordering::SeqCst);
        {
            let state = &mut *self.state.lock();
            if !state.holds_at(Some(now)) || !state.ranges.has_room() {
                *state = State::default();
            }
            state.recording = Some(Recording { range, written: Vec::new() });
        }
        vnodes.drain();
        let (runs, state) = (find(), &mut *self.state.lock());
        if let (Some(Recording { written, .. }), runs) = (state.recording.take(), runs?) {
            let ranges = Arc::make_mut(&mut state.ranges);
            for run in runs {
                ranges.add((run.start, run.end), run.entries);
                state.expired = state.expired.max(run.expired);
            }
            written.iter().for_each(|entry| ranges.cut(entry));
        }
        Ok(())
    }
}
