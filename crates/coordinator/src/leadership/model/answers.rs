//! Explores every sequence of answers, lost links and timeouts on one real [`VoteRound`].
//!
//! Any answer that a voter could have given may arrive at any time, and any number of times.

use meridian_types::{Millis, NodeId};

use super::{Hashed, id, reachable};
use crate::leadership::{
    Electorate, Standing, Term, VoteAction, VoteActions, VoteRound, VoterAnswer,
};
use crate::message::Refusal;

const LEADER: NodeId = NodeId(0);
const RIVAL: Term = Term { number: 2, leader: NodeId(1) };
const NOW: Millis = Millis(0);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Decision {
    Committed,
    Applied,
    GivenUp,
}

#[derive(Clone, Hash)]
struct World {
    round: Hashed<VoteRound>,
    decision: Option<Decision>,
    /// The nodes whose votes have arrived, until the decision.
    voted: u8,
    /// The voters that were asked and have not been reported.
    unreported: u8,
    /// Those of them that were allowed to apply the proposal, and those that said they had.
    may_apply: u8,
    applied: u8,
}

impl World {
    fn start(electorate: &Electorate, others: &[NodeId]) -> Self {
        let mut actions = VoteActions::new();
        let round =
            VoteRound::start((LEADER, electorate.clone()), others, (NOW, 1_000), &mut actions);
        let (round, unreported) = (Hashed::new(round), others.iter().map(|it| 1 << it.0).sum());
        let world = Self {
            round,
            decision: None,
            voted: 1 << LEADER.0,
            unreported,
            may_apply: 0,
            applied: 0,
        };
        world.check(electorate, actions)
    }

    fn step(
        mut self,
        electorate: &Electorate,
        event: impl FnOnce(&mut VoteRound, &mut VoteActions),
    ) -> Self {
        let mut actions = VoteActions::new();
        self.round.update(|round| event(round, &mut actions));
        self.check(electorate, actions)
    }

    fn check(mut self, electorate: &Electorate, actions: VoteActions) -> Self {
        for action in actions {
            match action {
                VoteAction::Ask(_, Standing::Open) => assert_eq!(self.decision, None),
                VoteAction::Ask(node, Standing::Decisive) => {
                    assert!(electorate.is_majority(|it| it == LEADER || it == node));
                    self.may_apply |= 1 << node.0;
                }
                VoteAction::Ask(node, Standing::Committed) => {
                    assert_eq!(self.decision, Some(Decision::Applied));
                    self.may_apply |= 1 << node.0;
                }
                VoteAction::Yield(term) => assert_eq!(term, RIVAL),
                VoteAction::Commit => {
                    assert!(electorate.is_majority(|it| self.voted >> it.0 & 1 == 1));
                    assert_eq!(self.decision.replace(Decision::Committed), None);
                    self.voted = 0;
                }
                VoteAction::GiveUp(_) => {
                    assert_eq!(self.decision.replace(Decision::GivenUp), None);
                    (self.voted, self.unreported) = (0, 0);
                }
                VoteAction::Report(node, answer) => {
                    assert_eq!(self.decision, Some(Decision::Applied));
                    assert!(self.unreported >> node.0 & 1 == 1, "{node:?} is reported twice");
                    assert!(answer != VoterAnswer::Applied || self.applied >> node.0 & 1 == 1);
                    self.unreported &= !(1 << node.0);
                }
            }
        }
        self.may_apply &= self.unreported;
        self.applied &= self.unreported;
        let (round, is_applying) = (&self.round.value, self.decision == Some(Decision::Committed));
        assert_eq!(
            round.is_done(),
            self.decision.is_some() && !is_applying && self.unreported == 0
        );
        assert_eq!(round.next_wakeup().is_none(), round.is_done() || is_applying);
        self
    }

    fn answer(
        mut self,
        electorate: &Electorate,
        node: NodeId,
        answer: VoterAnswer,
    ) -> Option<Self> {
        let voter = self.unreported & 1 << node.0;
        if answer == VoterAnswer::Applied {
            (self.may_apply & voter == voter).then_some(())?;
            self.applied |= voter;
        }
        if self.decision.is_none() && matches!(answer, VoterAnswer::Voted | VoterAnswer::Applied) {
            self.voted |= voter;
        }
        Some(self.step(electorate, |round, out| round.answered(node, answer, NOW, out)))
    }

    fn successors(&self, electorate: &Electorate) -> Vec<Option<Self>> {
        let due = self.round.value.next_wakeup().unwrap_or(Millis(u64::MAX));
        let mut late = self.clone().step(electorate, |round, out| round.advance(due, out));
        if late.decision == Some(Decision::Committed) {
            late.decision = Some(Decision::Applied);
            late = late.step(electorate, |round, out| round.applied(NOW, out));
        } else {
            assert!(late.round.value.is_done(), "a round ends at its deadline");
        }
        let mut next = vec![Some(late)];
        for node in electorate.nodes() {
            let refused = VoterAnswer::Refused(Refusal::LaterTerm(RIVAL));
            let answers = [VoterAnswer::Voted, VoterAnswer::Applied, refused, VoterAnswer::Lost];
            next.extend(answers.map(|answer| self.clone().answer(electorate, node, answer)));
        }
        next
    }
}

#[test]
fn a_round_decides_once_and_reports_each_voter_once() {
    // The owners, the next owners of a moving vnode, and the other voters that are up.
    for (owners, target, others) in [
        (0..1, 0..0, 0..0),
        (0..3, 0..0, 0..0),
        (0..3, 0..0, 1..3),
        (0..3, 1..4, 1..4),
        (0..5, 0..0, 1..3),
        (0..5, 0..0, 1..5),
    ] {
        let electorate =
            Electorate { owners: owners.map(id).collect(), target: target.map(id).collect() };
        let others = Vec::from_iter(others.map(id));
        let worlds = reachable(World::start(&electorate, &others), |it| it.successors(&electorate));
        let commits = worlds.filter(|it| it.decision == Some(Decision::Applied)).count();
        assert_eq!(commits > 0, electorate.is_majority(|it| it == LEADER || others.contains(&it)));
    }
}
