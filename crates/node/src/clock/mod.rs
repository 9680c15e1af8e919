//! Decides what time it is on a node whose system clock may be wrong (ADR 0035).
//!
//! The node's time follows the system clock while that agrees with the monotonic clock and with
//! the peers. Otherwise it continues on the monotonic clock, and only a majority moves it.
//!
//! Every clock is given as an [`Offset`], so readings taken at different moments are comparable.

#[cfg(test)]
mod tests;

use meridian_types::{HlcClock, Millis};

/// A wall clock minus this node's monotonic clock, in milliseconds.
pub type Offset = i64;

/// Clocks that differ by at most this agree. It covers a leap second and a slow round trip.
pub const TOLERANCE_MS: u64 = 2_000;

/// How long a step of the system clock must last before the node votes for it.
pub const STEP_HOLD_MS: u64 = 60_000;

/// Smaller corrections are measurement noise.
const NOISE_MS: u64 = 100;

/// A node's answer to a clock poll.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reading {
    /// Its system clock, without a step of the last [`STEP_HOLD_MS`].
    pub vote: Offset,
    /// The time that it uses, if that has been confirmed.
    pub confirmed: Option<Offset>,
}

/// What a node knows about its time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trust {
    /// No peer has answered since the node started.
    Unchecked,
    /// The peers that answered contradict this node, and none of them can settle the question.
    Disputed,
    /// Peers have confirmed or corrected the time. The monotonic clock keeps it so.
    Confirmed,
}

/// The state of one node's clock check.
#[derive(Clone, Copy, Debug)]
pub struct ClockCheck {
    system: Offset,
    /// When the system clock last stepped.
    stepped: Millis,
    vote: Offset,
    time: Offset,
    follows_system: bool,
    trust: Trust,
}

/// Whether two clocks are within [`TOLERANCE_MS`].
#[must_use]
pub fn agree(one: Offset, other: Offset) -> bool {
    one.abs_diff(other) <= TOLERANCE_MS
}

/// The time on which more than half of the clocks agree.
fn majority(clocks: impl Iterator<Item = Offset>) -> Option<Offset> {
    let mut clocks: Vec<Offset> = clocks.collect();
    clocks.sort_unstable();
    let median = *clocks.get(clocks.len() / 2)?;
    let agreeing = clocks.iter().filter(|clock| agree(**clock, median)).count();
    (2 * agreeing > clocks.len()).then_some(median)
}

impl ClockCheck {
    /// Starts from the system clock.
    #[must_use]
    pub fn new(system: Offset) -> Self {
        let (stepped, trust) = (Millis(0), Trust::Unchecked);
        Self { system, stepped, vote: system, time: system, follows_system: true, trust }
    }

    /// The node's time.
    #[must_use]
    pub fn time(&self) -> Offset {
        self.time
    }

    /// Whether the system clock was right at the last sample.
    #[must_use]
    pub fn follows_system(&self) -> bool {
        self.follows_system
    }

    /// What the node knows about its time.
    #[must_use]
    pub fn trust(&self) -> Trust {
        self.trust
    }

    /// This node's answer to a poll.
    #[must_use]
    pub fn reading(&self) -> Reading {
        Reading {
            vote: self.vote,
            confirmed: (self.trust == Trust::Confirmed).then_some(self.time),
        }
    }

    /// Takes a sample of the system clock at the monotonic time `now`.
    pub fn sample(&mut self, system: Offset, now: Millis) {
        if !agree(system, self.system) {
            self.stepped = now;
        }
        self.system = system;
        if agree(system, self.vote) || now.since(self.stepped) >= STEP_HOLD_MS {
            self.vote = system;
        }
        self.follow_system();
    }

    /// The poll of a cluster of one node, whose own vote is the majority.
    pub fn polled_alone(&mut self) {
        self.confirm(self.vote);
    }

    /// The time that these answers of peers establish, if any.
    #[must_use]
    pub fn verdict(&self, peers: &[Reading]) -> Option<Offset> {
        if peers.is_empty() {
            return None;
        }
        // A node that has just started has no history, so it relies on peers that have one.
        let inherited = majority(peers.iter().filter_map(|peer| peer.confirmed));
        let inherited = inherited.filter(|_| self.trust != Trust::Confirmed);
        // Using the unfiltered system clock accepts a step towards the peers at once.
        inherited.or_else(|| majority(peers.iter().map(|peer| peer.vote).chain([self.system])))
    }

    /// Takes the answers of all reachable peers.
    pub fn polled(&mut self, peers: &[Reading]) {
        if let Some(time) = self.verdict(peers) {
            self.confirm(time);
        } else if self.trust != Trust::Confirmed && !peers.is_empty() {
            // Replicas tolerate this much skew, so it is no reason to refuse requests.
            let near = |it: &Reading| it.vote.abs_diff(self.time) <= HlcClock::DEFAULT_MAX_AHEAD_MS;
            self.trust = if peers.iter().all(near) { Trust::Confirmed } else { Trust::Disputed };
        }
    }

    fn confirm(&mut self, time: Offset) {
        self.trust = Trust::Confirmed;
        if time.abs_diff(self.time) > NOISE_MS {
            self.time = time;
        }
        self.follow_system();
    }

    fn follow_system(&mut self) {
        // The lower limit for returning keeps a clock near the tolerance from flapping.
        let limit = if self.follows_system { TOLERANCE_MS } else { TOLERANCE_MS / 2 };
        self.follows_system = self.system.abs_diff(self.time) <= limit;
        if self.follows_system {
            (self.time, self.vote) = (self.system, self.system);
        }
    }
}
