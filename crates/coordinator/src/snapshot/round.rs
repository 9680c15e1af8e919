//! One round of a snapshot or page read: collects the answers of as many replicas as the level requires.

use meridian_types::{ConsistencyLevel, Epoch, Millis, NodeId};
use smallvec::SmallVec;

use super::KeySnapshot;
use crate::failure::{Failure, Refusals};
use crate::message::{ReadKind, Refusal};
use crate::page::PageTiming;
use crate::plan::ReadPlan;
use crate::read_set::ReadSet;
use crate::tally::Verdict;

/// The replicas to ask now, and what to ask each for.
pub type SnapshotAsks = SmallVec<(NodeId, ReadKind), 4>;

/// An input of a [`SnapshotRound`].
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum SnapshotEvent<T = KeySnapshot> {
    /// A replica answered.
    Answered(NodeId, T),
    /// A replica refused.
    Refused(NodeId, Refusal),
    /// A replica became unreachable.
    Down(NodeId),
    /// [`SnapshotRound::next_wakeup`] is due.
    TimePassed,
}

/// The end of a round.
#[derive(Clone, Debug, PartialEq)]
pub struct RoundResult<T = KeySnapshot> {
    /// The answers, in order of arrival.
    pub snapshots: Vec<(NodeId, T)>,
    /// Why the answers do not meet the level, if they do not.
    pub failure: Option<Failure>,
}

/// Asks replicas, replaces those that fail, and hedges once.
#[derive(Clone, Debug)]
pub struct SnapshotRound<T = KeySnapshot> {
    level: ConsistencyLevel,
    timing: PageTiming,
    pub(crate) readers: ReadSet,
    snapshots: Vec<(NodeId, T)>,
    refusals: Refusals,
    done: bool,
}

impl<T> SnapshotRound<T> {
    /// Asks the nearest replica for the outcome and the plan's other contacts for digests.
    pub fn start(plan: &ReadPlan, timing: PageTiming, asks: &mut SnapshotAsks) -> Self {
        Self {
            level: plan.level,
            timing,
            readers: ReadSet::start(plan, asks),
            snapshots: Vec::with_capacity(plan.contacts),
            refusals: Refusals::default(),
            done: false,
        }
    }

    /// Asks every replica that the level allows, so that a lagging one does not delay the round.
    pub fn start_with_all(plan: &ReadPlan, deadline: Millis, asks: &mut SnapshotAsks) -> Self {
        let mut round = Self::start(plan, PageTiming { deadline, hedge_at: None }, asks);
        while round.readers.ask_another(asks) {}
        round
    }

    /// Handles an event. Returns the result once, when the round ends.
    pub fn step(
        &mut self,
        event: SnapshotEvent<T>,
        now: Millis,
        asks: &mut SnapshotAsks,
    ) -> Option<RoundResult<T>> {
        if self.done {
            return None;
        }
        match event {
            SnapshotEvent::Answered(from, snapshot) => {
                if let Some(kind) = self.readers.asked_for(from) {
                    self.readers.answered(from, kind);
                    self.snapshots.push((from, snapshot));
                }
            }
            SnapshotEvent::Refused(from, refusal) => {
                match refusal {
                    Refusal::Behind => drop(self.refusals.note_behind(from)),
                    refusal => self.refusals.note(from, refusal),
                }
                self.replace(from, asks);
            }
            SnapshotEvent::Down(node) => self.replace(node, asks),
            SnapshotEvent::TimePassed => {}
        }
        let failure = match self.readers.tally.verdict() {
            Verdict::Met => None,
            Verdict::Pending if now < self.timing.deadline => {
                if self.timing.hedge_at.take_if(|at| now >= *at).is_some() {
                    self.readers.hedge(asks);
                }
                return None;
            }
            Verdict::Pending | Verdict::Unreachable => {
                let (cause, tally) = (self.refusals.take_cause(), self.readers.tally.clone());
                Some(Failure { level: self.level, write: false, cause, tally })
            }
        };
        self.done = true;
        Some(RoundResult { snapshots: std::mem::take(&mut self.snapshots), failure })
    }

    fn replace(&mut self, node: NodeId, asks: &mut SnapshotAsks) {
        if self.readers.failed(node) {
            self.readers.top_up(asks);
        }
    }

    /// The epoch that a request to this replica carries.
    #[must_use]
    pub fn epoch_for(&self, node: NodeId) -> Epoch {
        self.readers.epoch_for(node)
    }

    /// When [`SnapshotEvent::TimePassed`] is due.
    #[must_use]
    pub fn next_wakeup(&self) -> Option<Millis> {
        let hedge = self.timing.hedge_at.unwrap_or(self.timing.deadline);
        (!self.done).then(|| self.timing.deadline.min(hedge))
    }

    /// Whether the round has ended.
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.done
    }

    /// Whether the next step hedges, unless it ends the round.
    #[must_use]
    pub fn hedge_is_due(&self, now: Millis) -> bool {
        self.timing.hedge_at.is_some_and(|at| now >= at)
    }

    /// The replicas that were asked and have not answered.
    pub fn awaited(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.readers.awaited()
    }

    /// Postpones the hedge, because the budget is spent.
    pub fn postpone_hedge(&mut self, until: Option<Millis>) {
        self.timing.hedge_at = until;
    }
}
