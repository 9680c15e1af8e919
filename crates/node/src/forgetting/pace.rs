//! The share of the node that collection takes. It grows with the time that one cycle over all
//! vnodes has spent removing rows. Waiting for a replica is not such time, and neither is a look
//! at rows that must wait for one.

use meridian_types::Millis;

use crate::limits::FORGETTING_WALKS;

/// The share grows each time that this part of the interval has been spent, or `MIN_STEP_MS`.
const STEPS_AN_INTERVAL: u64 = 4;
const MIN_STEP_MS: u64 = 500;

/// Writes can be slowed after this many steps, long after the share has reached its limit.
const LAST_STEP: u64 = 8;

/// A cycle that has removed fewer rows is slow for another reason than its backlog.
const MIN_ROWS: u64 = 100_000;

/// Writes owe at most this many rows, so that a burst does not hold up those after it for long.
const MAX_DEBT: u64 = 20_000;

/// What a part of a walk means for the backlog.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Work {
    /// The rows that it has taken off the backlog.
    pub settled: u64,
    /// The rows that it has looked at in vain.
    pub waiting: u64,
    /// The rows that writes have added since the part before.
    pub added: u64,
}

#[derive(Clone, Debug)]
pub(super) struct Pace {
    step_ms: u64,
    /// When the last part ended, or the walks of this round began.
    last: Millis,
    busy_ms: u64,
    settled: u64,
    /// The rows that writes have added, after the last step, beyond three quarters of those settled.
    debt: u64,
}

impl Pace {
    /// The pace at the start of a cycle.
    pub(super) fn new(interval_ms: u64) -> Self {
        let step_ms = (interval_ms / STEPS_AN_INTERVAL).max(MIN_STEP_MS);
        Self { step_ms, last: Millis(0), busy_ms: 0, settled: 0, debt: 0 }
    }

    pub(super) const fn resume(&mut self, now: Millis) {
        self.last = now;
    }

    pub(super) fn note(&mut self, work: Work, now: Millis) {
        let spent_ms = now.since(std::mem::replace(&mut self.last, now));
        let looked_at = (work.settled + work.waiting).max(1);
        self.busy_ms += spent_ms.saturating_mul(work.settled) / looked_at;
        self.settled += work.settled;
        self.debt = if work.waiting > work.settled {
            0
        } else if self.steps() >= LAST_STEP && self.settled >= MIN_ROWS {
            (self.debt + work.added).saturating_sub(work.settled * 3 / 4).min(MAX_DEBT)
        } else {
            self.debt
        };
    }

    const fn steps(&self) -> u64 {
        self.busy_ms / self.step_ms
    }

    pub(super) const fn is_urgent(&self) -> bool {
        self.steps() > 0
    }

    /// How many vnodes are walked through at once. It doubles with each step after the first.
    pub(super) fn walks(&self) -> usize {
        (1_usize << self.steps().clamp(1, LAST_STEP) >> 1).min(FORGETTING_WALKS)
    }

    /// Whether writes add rows faster than the whole share removes them.
    pub(super) const fn is_outrun(&self) -> bool {
        self.debt > 0
    }
}
