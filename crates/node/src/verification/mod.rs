//! Paces verification: one vnode after the other, of those that this node leads, in parts, with
//! short pauses; then a rest until the next round is due.
//!
//! ```text
//! Resting ──time──▶ Finding ──Found──▶ Comparing ⇄ Pausing ──no vnode left──▶ Finding …, Resting
//! ```

use std::collections::VecDeque;

use meridian_types::Millis;

use crate::forgetting::VnodeName;
use crate::jitter::Jitter;
use crate::limits::{
    VERIFICATION_FIRST_MS, VERIFICATION_PAUSE_MS, VERIFICATION_RESUME_MS, VERIFICATION_ROUND,
};

/// How fast.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VerificationOptions {
    /// From the beginning of a round to that of the next, in milliseconds. A round that takes
    /// longer is followed by the next at once.
    pub interval_ms: u64,
    /// Spreads the rounds of nodes that start together.
    pub seed: u64,
}

/// What happened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VerificationEvent {
    /// [`VerificationAction::Find`]: the vnodes that this node leads.
    Found {
        /// The vnodes, in their order.
        vnodes: Vec<VnodeName>,
        /// Where to go on; `None` when all were looked at.
        next: Option<VnodeName>,
    },
    /// [`VerificationAction::Compare`]: a part is done, or could not be.
    Compared {
        /// Whether the vnode goes on.
        more: bool,
    },
    /// Time has passed: [`Verification::next_wakeup`] is due. Too early does no harm.
    TimePassed,
}

/// What is to be done: each answered by its event before the next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VerificationAction {
    /// Find vnodes that this node leads.
    Find {
        /// Those behind this one; `None` begins a round.
        after: Option<VnodeName>,
        /// At most so many.
        limit: usize,
    },
    /// Compare a part of a vnode; the first one, or where the part before ended.
    Compare {
        /// The vnode.
        vnode: VnodeName,
        /// Whether this begins the vnode.
        first: bool,
    },
    /// A round is over. Not answered.
    EndRound,
}

/// Decides which vnode is compared, and when.
///
/// INVARIANT: one part is under way at a time, so a round never costs more than its share.
#[derive(Clone, Debug)]
pub struct Verification {
    options: VerificationOptions,
    /// When the round began.
    began: Millis,
    /// How old the round was then, if an earlier process had begun it.
    age_ms: u64,
    /// Where the next vnodes are found.
    cursor: Option<VnodeName>,
    queue: VecDeque<VnodeName>,
    state: State,
    jitter: Jitter,
}

#[derive(Clone, Copy, Debug)]
enum State {
    Resting { until: Millis },
    Finding,
    Comparing { vnode: VnodeName },
    Pausing { until: Millis, vnode: VnodeName, first: bool },
}

impl Verification {
    /// Begins after a short rest: a node that is started often must verify as well.
    #[must_use]
    pub fn new(options: VerificationOptions, now: Millis) -> Self {
        let mut jitter = Jitter::new(options.seed);
        let rest = options.interval_ms.min(VERIFICATION_FIRST_MS);
        let state = State::Resting { until: now.plus(jitter.around(rest)) };
        Self { options, began: now, age_ms: 0, cursor: None, queue: VecDeque::new(), state, jitter }
    }

    /// Takes over a round that an earlier process began `age_ms` ago. It continues within `vnode`,
    /// or has ended if there is none. Call it before the first event.
    pub fn resume(&mut self, age_ms: u64, vnode: Option<VnodeName>) {
        (self.age_ms, self.cursor) = (age_ms, vnode);
        if let Some(vnode) = vnode {
            let until = self.began.plus(self.options.interval_ms.min(VERIFICATION_RESUME_MS));
            self.state = State::Pausing { until, vnode, first: false };
        } else if let Some(soonest) = self.next_wakeup() {
            self.rest(soonest);
        }
    }

    /// Takes note of an event, and says what is to be done.
    pub fn step(
        &mut self,
        event: VerificationEvent,
        now: Millis,
        out: &mut Vec<VerificationAction>,
    ) {
        match (event, self.state) {
            (VerificationEvent::TimePassed, State::Resting { until }) if until <= now => {
                (self.began, self.age_ms, self.cursor) = (now, 0, None);
                self.find(out);
            }
            (VerificationEvent::TimePassed, State::Pausing { until, vnode, first })
                if until <= now =>
            {
                self.state = State::Comparing { vnode };
                out.push(VerificationAction::Compare { vnode, first });
            }
            (VerificationEvent::Found { vnodes, next }, State::Finding) => {
                self.cursor = next;
                self.queue.extend(vnodes);
                self.next_vnode(now, out);
            }
            (VerificationEvent::Compared { more }, State::Comparing { vnode }) => {
                if more {
                    self.pause((vnode, false), now);
                } else {
                    self.next_vnode(now, out);
                }
            }
            _ => {}
        }
    }

    /// When [`VerificationEvent::TimePassed`] is due; `None` while an answer is waited for.
    #[must_use]
    pub fn next_wakeup(&self) -> Option<Millis> {
        match self.state {
            State::Resting { until } | State::Pausing { until, .. } => Some(until),
            State::Finding | State::Comparing { .. } => None,
        }
    }

    fn find(&mut self, out: &mut Vec<VerificationAction>) {
        self.state = State::Finding;
        out.push(VerificationAction::Find { after: self.cursor, limit: VERIFICATION_ROUND });
    }

    fn pause(&mut self, (vnode, first): (VnodeName, bool), now: Millis) {
        let until = now.plus(VERIFICATION_PAUSE_MS);
        self.state = State::Pausing { until, vnode, first };
    }

    fn next_vnode(&mut self, now: Millis, out: &mut Vec<VerificationAction>) {
        if let Some(vnode) = self.queue.pop_front() {
            return self.pause((vnode, true), now);
        }
        if self.cursor.is_some() {
            return self.find(out);
        }
        out.push(VerificationAction::EndRound);
        self.rest(now.plus(VERIFICATION_PAUSE_MS));
    }

    fn rest(&mut self, soonest: Millis) {
        let interval = self.jitter.around(self.options.interval_ms);
        let next = self.began.plus(interval.saturating_sub(self.age_ms));
        self.state = State::Resting { until: next.max(soonest) };
    }
}

#[cfg(test)]
mod tests;
