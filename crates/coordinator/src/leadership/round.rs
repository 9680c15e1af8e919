//! A leader's side of one proposal: from its own stored vote to the last voter's answer.

use meridian_types::{Millis, NodeId};
use smallvec::SmallVec;

use super::{Electorate, Standing, Term};
use crate::message::Refusal;

/// How long a leader waits for the other votes once a replica has reported a later term.
const DEPOSED_WAIT_MS: u64 = 50;

/// What a voter has done with a proposal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VoterAnswer {
    /// It has stored its vote.
    Voted,
    /// It has applied the groups.
    Applied,
    /// It has refused.
    Refused(Refusal),
    /// Its link has failed or its time has passed. It may have done any of the above.
    Lost,
}

/// What the caller of a [`VoteRound`] must do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VoteAction {
    /// Send the proposal to a voter.
    Ask(NodeId, Standing),
    /// Promise this later term.
    Yield(Term),
    /// A majority has voted: apply the groups, and then call [`VoteRound::applied`].
    Commit,
    /// No majority is known. The proposal stays pending, since it may have one.
    GiveUp(Option<(NodeId, Refusal)>),
    /// A voter's last answer, which counts for the levels of the groups.
    Report(NodeId, VoterAnswer),
}

/// The actions of one event.
pub type VoteActions = SmallVec<VoteAction, 4>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Collecting,
    Committing,
    Applied,
    GivenUp,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Voter {
    node: NodeId,
    asked: Standing,
    answer: Option<VoterAnswer>,
}

/// Collects a majority for a proposal, and then has every voter apply it.
///
/// INVARIANT: it commits or gives up exactly once. After a commit it reports each voter exactly once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VoteRound {
    leader: NodeId,
    electorate: Electorate,
    /// The voters that have not been reported.
    voters: SmallVec<Voter, 2>,
    phase: Phase,
    timeout_ms: u64,
    deadline: Millis,
}

impl VoteRound {
    /// Asks `others`. The leader's own vote must be in its WAL, because they may apply at once.
    ///
    /// # Panics
    /// The leader is among `others`.
    pub fn start(
        (leader, electorate): (NodeId, Electorate),
        others: &[NodeId],
        (now, timeout_ms): (Millis, u64),
        out: &mut VoteActions,
    ) -> Self {
        assert!(!others.contains(&leader), "the leader has voted already");
        let ask = |&node: &NodeId| {
            let decides = electorate.is_majority(|it| it == leader || it == node);
            let asked = if decides { Standing::Decisive } else { Standing::Open };
            out.push(VoteAction::Ask(node, asked));
            Voter { node, asked, answer: None }
        };
        let (voters, phase, deadline) =
            (others.iter().map(ask).collect(), Phase::Collecting, now.plus(timeout_ms));
        let mut round = Self { leader, electorate, voters, phase, timeout_ms, deadline };
        round.advance(now, out);
        round
    }

    /// Records an answer. Repeated ones and those of other nodes are ignored.
    pub fn answered(
        &mut self,
        from: NodeId,
        answer: VoterAnswer,
        now: Millis,
        out: &mut VoteActions,
    ) {
        let waiting = self.voters.iter_mut().find(|it| it.node == from && it.answer.is_none());
        let Some(voter) = waiting else { return };
        match answer {
            VoterAnswer::Voted if voter.asked == Standing::Committed => return,
            VoterAnswer::Refused(Refusal::LaterTerm(term)) => {
                out.push(VoteAction::Yield(term));
                if self.phase == Phase::Collecting {
                    self.deadline = self.deadline.min(now.plus(DEPOSED_WAIT_MS));
                }
            }
            _ => {}
        }
        voter.answer = Some(answer);
        self.advance(now, out);
    }

    /// Notes that the leader has applied the groups.
    ///
    /// # Panics
    /// The round has not just asked for that.
    pub fn applied(&mut self, now: Millis, out: &mut VoteActions) {
        assert_eq!(self.phase, Phase::Committing, "only a proposal with a majority is applied");
        (self.phase, self.deadline) = (Phase::Applied, now.plus(self.timeout_ms));
        self.advance(now, out);
    }

    /// Acts on the answers so far, and on the time.
    pub fn advance(&mut self, now: Millis, out: &mut VoteActions) {
        let is_late = now >= self.deadline;
        match self.phase {
            Phase::Collecting if self.has_majority() => {
                self.phase = Phase::Committing;
                out.push(VoteAction::Commit);
            }
            Phase::Collecting if is_late || self.voters.iter().all(|it| it.answer.is_some()) => {
                self.phase = Phase::GivenUp;
                let refusal = self.voters.drain(..).find_map(|voter| match voter.answer {
                    Some(VoterAnswer::Refused(refusal)) => Some((voter.node, refusal)),
                    _ => None,
                });
                out.push(VoteAction::GiveUp(refusal));
            }
            Phase::Applied => self.voters.retain_mut(|voter| voter.follow_up(is_late, out)),
            Phase::Collecting | Phase::Committing | Phase::GivenUp => {}
        }
    }

    /// When [`Self::advance`] is due.
    #[must_use]
    pub fn next_wakeup(&self) -> Option<Millis> {
        (self.phase != Phase::Committing && !self.is_done()).then_some(self.deadline)
    }

    /// Whether nothing more will happen.
    #[must_use]
    pub fn is_done(&self) -> bool {
        matches!(self.phase, Phase::Applied | Phase::GivenUp) && self.voters.is_empty()
    }

    fn has_majority(&self) -> bool {
        let is_for =
            |it: &Voter| matches!(it.answer, Some(VoterAnswer::Voted | VoterAnswer::Applied));
        self.electorate.is_majority(|node| {
            node == self.leader || self.voters.iter().any(|it| it.node == node && is_for(it))
        })
    }
}

impl Voter {
    /// Tells the voter of the commit, or reports it. Returns whether it still owes an answer.
    fn follow_up(&mut self, is_late: bool, out: &mut VoteActions) -> bool {
        match self.answer.take() {
            None if !is_late => true,
            Some(VoterAnswer::Voted | VoterAnswer::Refused(_))
                if self.asked != Standing::Committed =>
            {
                self.asked = Standing::Committed;
                out.push(VoteAction::Ask(self.node, self.asked));
                true
            }
            answer => {
                assert_ne!(answer, Some(VoterAnswer::Voted), "a vote alone counts for no level");
                out.push(VoteAction::Report(self.node, answer.unwrap_or(VoterAnswer::Lost)));
                false
            }
        }
    }
}
